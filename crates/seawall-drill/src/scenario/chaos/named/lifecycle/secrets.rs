//! Presents secrets to the hosts before and after they are withdrawn. A refusal counts only if the same attempt succeeded before.

use std::path::{Path, PathBuf};

use super::{ACCEPTED_SECRETS, REFUSED_SECRETS};
use crate::scenario::chaos::round::Player;
use crate::scenario::{DrillError, Repeat, Value};

pub(super) const HOST_TOKEN: &str = "host-token";
/// The cases of `try_secret.sh`.
pub(super) const ALL: &[&str] = &[
    HOST_TOKEN,
    "patroni-token",
    "patroni-password",
    "database-password",
    "replication-password",
    "rewind-password",
    "certificate",
    "session-ticket",
    "raft-key",
];

const ACCEPTED: &str = "accepted";
const REFUSED: &str = "refused";

/// The outcomes of presenting old secrets.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) accepted: u32,
    refused: u32,
    /// Attempts that prove nothing, and copies that have not been presented.
    unknown: u32,
}

impl Tally {
    pub(super) fn record(&self, repeat: &mut Repeat) {
        let accepted = if self.accepted == 0 && (self.unknown > 0 || self.refused == 0) {
            Value::NotMeasured("not every old secret could be tried".to_owned())
        } else {
            Value::Measured(self.accepted.into())
        };
        repeat.record(ACCEPTED_SECRETS, accepted);
        repeat.record(REFUSED_SECRETS, Value::Measured(self.refused.into()));
    }
}

/// Secrets of one host, in a copy of the cluster's directory.
pub(super) struct OldSecrets {
    copy: PathBuf,
    owner: String,
    /// Those that worked when they were copied.
    secrets: Vec<&'static str>,
}

impl OldSecrets {
    pub(super) async fn copy(
        player: &Player<'_>,
        tally: &mut Tally,
        owner: &str,
        secrets: &[&'static str],
    ) -> Result<OldSecrets, DrillError> {
        tally.unknown += 1;
        let copy = player.site.dir.with_file_name(format!("old-{owner}"));
        let args = ["-aT", &player.site.dir.to_string_lossy(), &copy.to_string_lossy()];
        player.site.run("copy", Path::new("cp"), &args).await?;

        let mut old = OldSecrets { copy, owner: owner.to_owned(), secrets: Vec::new() };
        for secret in secrets {
            let outcome = old.attempt(player, secret, &player.site.members()[0]).await?;
            if outcome == ACCEPTED {
                old.secrets.push(secret);
            } else {
                tally.unknown += 1;
                player.note(&format!("the current {secret} of {owner} does not work: {outcome}"));
            }
        }
        Ok(old)
    }

    /// Presents each secret to every member.
    pub(super) async fn present(self, player: &Player<'_>, tally: &mut Tally) -> Result<(), DrillError> {
        for secret in &self.secrets {
            for target in &player.site.members() {
                let outcome = self.attempt(player, secret, target).await?;
                match outcome.as_str() {
                    REFUSED => tally.refused += 1,
                    ACCEPTED => tally.accepted += 1,
                    _ => tally.unknown += 1,
                }
                if outcome != REFUSED {
                    player.note(&format!("the old {secret} of {} at {target}: {outcome}", self.owner));
                }
            }
        }
        tally.unknown -= 1;
        Ok(())
    }

    async fn attempt(&self, player: &Player<'_>, secret: &str, target: &str) -> Result<String, DrillError> {
        let ca_file = player.site.dir.join("ca.pem");
        let [copy, ca_file, binary] =
            [&self.copy, &ca_file, &player.ctx.options.binary].map(|path| path.to_string_lossy());
        let args = [secret, &copy, &self.owner, target, &ca_file, &binary];
        Ok(player.site.script("secrets", include_str!("try_secret.sh"), &args).await?.trim().to_owned())
    }
}
