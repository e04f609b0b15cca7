//! Keeps a restore from making revoked API tokens valid again.
//!
//! A failure only warns: damage to the later state is a common reason for the restore.

use std::path::Path;

use seawall_backup::restore::Finished;
use seawall_backup::{Repository, STATE_DIR};
use seawall_net::host::chain;
use seawall_registry::recovery::repeat_revocations;

use crate::cmd::terminal::escape;

const REGISTRY_DIR: &str = "registry/";
const SCRATCH_DIR: &str = "newest.tmp";

/// Repeats in the directory `restored` the revocations of the newest backup.
pub(super) fn repeat_from_backups(restored: &Path, repository: &Repository) {
    if !restored.join(REGISTRY_DIR).exists() {
        return;
    }
    let read = |newest: &Path, _: &str| {
        repeat_revocations(restored, newest).map(|()| Finished::default()).map_err(|error| chain(&error))
    };
    if let Err(error) =
        repository.read_newest(REGISTRY_DIR, &restored.join(STATE_DIR).join(SCRATCH_DIR), &read)
    {
        warn("the newest backup", &chain(&error));
    }
}

/// Repeats those of the stopped directory `replaced`, which may be ahead of its backups.
pub(super) fn repeat_from_directory(restored: &Path, replaced: &Path) {
    if restored.join(REGISTRY_DIR).exists()
        && let Err(error) = repeat_revocations(restored, replaced)
    {
        warn("the replaced registry", &chain(&error));
    }
}

fn warn(source: &str, cause: &str) {
    eprintln!(
        "warning: revoked tokens may be valid again, so check `seawall token list`: cannot read {source}: {}",
        escape(cause)
    );
}
