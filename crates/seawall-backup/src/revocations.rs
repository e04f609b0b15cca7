//! Repeats the later revocations of users' credentials in restored shards, and words the result.
//!
//! A failure only warns: damage to the later state is a common reason for the restore.

use std::sync::Arc;

use seawall_net::host::chain;
use seawall_policy::Clock;
use seawall_store::credentials::{Comparison, Credential, Outcome};
use seawall_store::uploads::Shards;

/// A shard set's name, and its tables that grant access.
pub type Credentials = (&'static str, &'static [Credential]);

/// Returns lines for the user, in which `source` names the `later` state. Blocks.
pub fn repeat(
    sets: &[Credentials],
    restored: &Shards,
    later: &Shards,
    source: &str,
    clock: &Arc<dyn Clock>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (set, credentials) in sets {
        match (Comparison { set, restored, later, clock }).repeat_revocations(credentials) {
            Ok(outcome) => lines.extend(describe(set, outcome, source)),
            Err(error) => lines.push(unavailable(&format!("{set} in {source}"), &chain(&error))),
        }
    }
    lines
}

/// The warning that the later state in `source` cannot be used.
#[must_use]
pub fn unavailable(source: &str, cause: &str) -> String {
    format!(
        "warning: revoked tokens, keys and passwords may be valid again, so repeat the later revocations: \
         cannot use {source}: {cause}"
    )
}

fn describe(set: &str, Outcome { revoked, unknown }: Outcome, source: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if revoked > 0 {
        lines.push(format!("{set}: credentials that stay revoked or replaced, as in {source}: {revoked} (see --undo-revocations)"));
    }
    if unknown > 0 {
        lines.push(format!(
            "warning: {set}: credentials that are valid again even if they were revoked, because {source} lacks their \
             account, channel or shard: {unknown}"
        ));
    }
    lines
}
