//! Keeps a restore from making revoked API tokens, and users' revoked credentials, valid again.
//!
//! A failure only warns: damage to the later state is a common reason for the restore.

use std::path::Path;
use std::sync::Arc;

use seawall_backup::finish::shard_files;
use seawall_backup::restore::Finished;
use seawall_backup::revocations::{Credentials, repeat, unavailable};
use seawall_backup::{Repository, STATE_DIR};
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_policy::Clock;
use seawall_registry::recovery::repeat_revocations;
use seawall_store::uploads::Shards;

use crate::cmd::terminal::escape;
use crate::config::sharded::CREDENTIALS;

const REGISTRY_DIR: &str = "registry/";
const SCRATCH_DIR: &str = "newest.tmp";

/// Repeats in the directory `restored` the revocations of the newest backup.
pub(super) fn repeat_from_backups(restored: &Path, repository: &Repository) {
    const SOURCE: &str = "the newest backup";
    let mut prefixes: Vec<String> = sets_in(restored).iter().map(|(set, _)| format!("{set}-")).collect();
    if restored.join(REGISTRY_DIR).exists() {
        prefixes.push(REGISTRY_DIR.to_owned());
    }
    if prefixes.is_empty() {
        return;
    }

    let read = |newest: &Path, _: &str| {
        repeat_in_registry(restored, newest, SOURCE);
        repeat_in_shards(restored, newest, SOURCE);
        Ok(Finished::default())
    };
    if let Err(error) = repository.read_newest(prefixes, &restored.join(STATE_DIR).join(SCRATCH_DIR), &read) {
        print(&[unavailable(SOURCE, &chain(&error))]);
    }
}

/// Repeats those of the stopped directory `replaced`, which may be ahead of its backups.
pub(super) fn repeat_from_directory(restored: &Path, replaced: &Path, repository: &Repository) {
    const SOURCE: &str = "the replaced data";
    repeat_in_registry(restored, replaced, SOURCE);

    // A system that an earlier restore has left out has revoked nothing since.
    if sets_in(restored).iter().any(|(set, _)| has_shards(replaced, set)) {
        // A stale clone would bring older passwords back.
        match repository.require_current(replaced) {
            Ok(()) => repeat_in_shards(restored, replaced, SOURCE),
            Err(error) => print(&[unavailable(SOURCE, &chain(&error))]),
        }
    }
}

pub(crate) fn print(lines: &[String]) {
    lines.iter().for_each(|line| eprintln!("{}", escape(line)));
}

fn repeat_in_registry(restored: &Path, later: &Path, source: &str) {
    if restored.join(REGISTRY_DIR).exists()
        && let Err(error) = repeat_revocations(restored, later)
    {
        print(&[unavailable(&format!("the registry in {source}"), &chain(&error))]);
    }
}

fn repeat_in_shards(restored: &Path, later: &Path, source: &str) {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let shards = |dir: &Path| Shards::Restored(dir.to_owned());
    print(&repeat(&sets_in(restored), &shards(restored), &shards(later), source, &clock));
}

fn sets_in(dir: &Path) -> Vec<Credentials> {
    CREDENTIALS.iter().copied().filter(|(set, _)| has_shards(dir, set)).collect()
}

/// True also if `dir` is unreadable, which the comparison then reports.
fn has_shards(dir: &Path, set: &str) -> bool {
    !shard_files(dir, set).is_ok_and(|files| files.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::sharded::SETS;

    /// A restore takes a table that it does not find for one that the backup predates.
    #[test]
    fn every_named_table_and_column_is_in_the_schema() {
        for (set, credentials) in CREDENTIALS.iter() {
            let (_, migrations) = SETS.iter().find(|(name, _)| name == set).unwrap();
            let schema: String = migrations.iter().map(|migration| migration.sql).collect();
            let check = |table: &str, columns: &[&str]| {
                let (_, rest) = schema.split_once(&format!("CREATE TABLE {table} (")).expect(table);
                let words = Vec::from_iter(rest.split(';').next().unwrap().split_whitespace());
                assert!(columns.iter().all(|column| words.contains(column)), "{table}: {columns:?}");
            };

            for credential in *credentials {
                check(credential.table, &[credential.key, credential.replaced].concat());
                credential.tombstones.iter().for_each(|table| check(table, &credential.key[..2]));
                if let Some(owner) = credential.owner {
                    check(credential.table, &[owner.column]);
                    check(owner.table, owner.key);
                    owner.deletions.iter().for_each(|table| check(table, &["hk", owner.column]));
                }
            }
        }
    }
}
