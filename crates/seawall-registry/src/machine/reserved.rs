//! The directories that hold Seawall's own records, which are outside the user's key space.
//!
//! A list, a watch or a recursive delete reaches such a directory only by naming it, never through a parent. The
//! records are stored beside the user's keys, so servers of release 0.2.0 can read the same log and snapshots.

use serde::Deserialize;

use super::effects::Effects;
use super::kv::Kv;
use super::{Command, Machine};

/// One token per key. Every process that accepts shared tokens watches it.
pub const TOKENS: &str = seawall_cluster::tokens::PREFIX;
/// The records that only `/v1/acl` shows.
pub const ACL: &str = "seawall/tokens/acl/";
const ACL_REVISION: &str = "seawall/tokens/acl/revision";
/// The balancers' shared certificates.
pub(crate) const ACME: &str = "seawall/acme/";
/// A new one changes what commands do, so it needs a feature level.
const DIRECTORIES: [&str; 4] = [TOKENS, seawall_cluster::shards::PREFIX, "seawall/operator/", ACME];

/// The directory of the tombstones of removed hosts.
pub(crate) const REMOVED: &str = "seawall/tokens/removed/";

/// Whether `key` is one of Seawall's own records.
#[must_use]
pub fn contains(key: &str) -> bool {
    DIRECTORIES.iter().any(|directory| key.starts_with(directory))
}

/// Whether `prefix` is inside `directory`, or is its name without the slash.
pub(crate) fn names(prefix: &str, directory: &str) -> bool {
    prefix.starts_with(directory) || directory.strip_suffix('/') == Some(prefix)
}

pub(crate) fn names_any(prefix: &str) -> bool {
    !root_of(prefix).is_empty()
}

/// The widest prefix whose tree includes that of `prefix`: a directory's name, or the empty prefix.
pub(crate) fn root_of(prefix: &str) -> &'static str {
    let named = DIRECTORIES.into_iter().find(|directory| names(prefix, directory));
    named.unwrap_or_default().trim_end_matches('/')
}

/// The directories that start with `prefix`, but are not part of its tree.
pub(crate) fn below(prefix: &str) -> impl Iterator<Item = &'static str> {
    DIRECTORIES
        .into_iter()
        .filter(move |directory| directory.starts_with(prefix) && !names(prefix, directory))
}

/// Whether `key`, which starts with `prefix`, is part of that prefix's tree.
pub(crate) fn is_in_tree(prefix: &str, key: &str) -> bool {
    !contains(key) || names_any(prefix)
}

/// Whether a list of `prefix` shows `key`.
pub(crate) fn is_listed(prefix: &str, key: &str) -> bool {
    is_in_tree(prefix, key) && !key.starts_with(ACL)
}

/// What a value under [`TOKENS`] holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenRecord {
    /// A valid token from `seawall token`, which revokes it by replacing the record.
    Scoped,
    /// A valid token from `/v1/acl`, which revokes it by deleting the record.
    Acl,
    Revoked,
    /// No process accepts it as a token.
    Other,
}

impl TokenRecord {
    /// Leaves the scopes unparsed, so that all builds agree.
    pub(crate) fn of(value: &[u8]) -> TokenRecord {
        #[derive(Deserialize)]
        struct Fields {
            name: String,
            #[serde(default)]
            revoked: bool,
        }

        let Ok(token) = serde_json::from_slice::<Fields>(value) else { return TokenRecord::Other };
        if token.revoked {
            return TokenRecord::Revoked;
        }

        // `seawall token` writes a whole line, whatever the name.
        let is_accessor = token.name.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        if is_accessor && !value.ends_with(b"\n") { TokenRecord::Acl } else { TokenRecord::Scoped }
    }
}

impl Machine {
    /// Carries the tokens and policies of `current` into this state, which is a backup that replaces it.
    ///
    /// A revocation in either state holds. A deleted ACL token leaves no record, so the ACL tokens and policies all
    /// come from one of the two states.
    pub(super) fn keep_tokens_of(&mut self, current: &Machine) {
        let keeps_acls = !self.has_later_acls_than(current);
        let is_acl =
            |key: &str, value: &[u8]| key.starts_with(ACL) || TokenRecord::of(value) == TokenRecord::Acl;
        let backup = self.kv.clone();

        for (key, entry) in backup.under(TOKENS) {
            if keeps_acls && is_acl(key, &entry.value) {
                self.kv.delete(self.index, key, None, &mut Effects::default());
            }
        }

        for (key, entry) in current.kv.under(TOKENS) {
            if (keeps_acls || !is_acl(key, &entry.value)) && !is_revoked(&backup, key) {
                self.kv.copy_unlocked(key, entry);
            }
        }
    }

    /// The commands that revoke what `later`, a later state of this registry, has revoked, and that keep out
    /// the hosts that it has removed. They add no access.
    pub(crate) fn revocations_in(&self, later: &Machine) -> Vec<Command> {
        let mut commands = Vec::new();
        for (key, entry) in later.kv.under(TOKENS) {
            let is_new_tombstone = key.starts_with(REMOVED) && self.kv.get(key).is_none();
            if is_new_tombstone || (is_revoked(&later.kv, key) && !is_revoked(&self.kv, key)) {
                commands.push(Command::Put {
                    key: key.to_string(),
                    value: entry.value.to_vec(),
                    flags: 0,
                    cas: None,
                });
            }
        }

        // A registry that was emptied in between lacks the ACL tokens too.
        let began = |machine: &Machine| machine.kv.get(ACL_REVISION).map(|entry| entry.created);
        if began(self) == began(later) {
            for (key, entry) in self.kv.under(TOKENS).filter(|(key, _)| !key.starts_with(ACL)) {
                if TokenRecord::of(&entry.value) == TokenRecord::Acl && later.kv.get(key).is_none() {
                    let info = format!("{ACL}token/{}", &key[TOKENS.len()..]);
                    commands.extend([key.to_string(), info].map(|key| Command::Delete { key, cas: None }));
                }
            }
        }
        commands
    }

    /// Whether `current` never had ACLs, or has only restored them from an earlier backup of the same registry.
    fn has_later_acls_than(&self, current: &Machine) -> bool {
        let Some(theirs) = current.kv.get(ACL_REVISION) else { return true };
        let is_unchanged_since_restore = theirs.modified < current.floor;
        let own = self.kv.get(ACL_REVISION);
        is_unchanged_since_restore
            && own.is_some_and(|own| own.created == theirs.created && own.modified > theirs.modified)
    }
}

fn is_revoked(kv: &Kv, key: &str) -> bool {
    kv.get(key).is_some_and(|entry| TokenRecord::of(&entry.value) == TokenRecord::Revoked)
}
