//! Presents secrets to the hosts before and after they are withdrawn. A refusal counts only if the same attempt succeeded before.

use std::path::{Path, PathBuf};

use super::{ACCEPTED_SECRETS, Lifecycle, REFUSED_SECRETS};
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
    accepted: u32,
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
        run: &mut Lifecycle<'_>,
        owner: &str,
        secrets: &[&'static str],
    ) -> Result<OldSecrets, DrillError> {
        run.old_secrets.unknown += 1;
        let copy = run.site.dir.with_file_name(format!("old-{owner}"));
        let args = ["-aT", &run.site.dir.to_string_lossy(), &copy.to_string_lossy()];
        run.site.run("copy", Path::new("cp"), &args).await?;

        let mut old = OldSecrets { copy, owner: owner.to_owned(), secrets: Vec::new() };
        for secret in secrets {
            let outcome = old.attempt(run, secret, &run.site.members()[0]).await?;
            if outcome == ACCEPTED {
                old.secrets.push(secret);
            } else {
                run.old_secrets.unknown += 1;
                run.note(format!("  the current {secret} of {owner} does not work: {outcome}"));
            }
        }
        Ok(old)
    }

    /// Presents each secret to every member.
    pub(super) async fn present(self, run: &mut Lifecycle<'_>) -> Result<(), DrillError> {
        for secret in &self.secrets {
            for target in &run.site.members() {
                let outcome = self.attempt(run, secret, target).await?;
                match outcome.as_str() {
                    REFUSED => run.old_secrets.refused += 1,
                    ACCEPTED => run.old_secrets.accepted += 1,
                    _ => run.old_secrets.unknown += 1,
                }
                if outcome != REFUSED {
                    run.note(format!("  the old {secret} of {} at {target}: {outcome}", self.owner));
                }
            }
        }
        run.old_secrets.unknown -= 1;
        Ok(())
    }

    async fn attempt(&self, run: &Lifecycle<'_>, secret: &str, target: &str) -> Result<String, DrillError> {
        let ca_file = run.site.dir.join("ca.pem");
        let [copy, ca_file, binary] =
            [&self.copy, &ca_file, &run.ctx.options.binary].map(|path| path.to_string_lossy());
        let args = [secret, &copy, &self.owner, target, &ca_file, &binary];
        Ok(run.site.script("secrets", include_str!("try_secret.sh"), &args).await?.trim().to_owned())
    }
}
