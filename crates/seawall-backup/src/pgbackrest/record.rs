//! Records the state of the backups in the database, where the operator's `health/database.rs` reads it.
//!
//! Seawall's hosts cannot read the repository, and a database host has no port of Seawall's. The record is JSON in the
//! comment of a role that cannot log in: every user of every database can read that, only a superuser or a manager of
//! roles can change it, and it follows a failover.

use seawall_net::host::chain;
use serde_json::{Value, json};

use super::{Error, Info, PgBackRest};

/// What an operation has learnt that the repository does not show.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Archiving,
    /// Changes have not reached the repository for minutes.
    Stalled,
    Verified {
        has_failed: bool,
        /// The checksums showed the failure, so a quick verification might miss it.
        has_damage: bool,
    },
}

impl PgBackRest {
    /// Does nothing unless the primary runs on this host. A failure leaves the operation's own result as it is.
    pub(super) fn record(&self, outcome: Outcome, info: Option<&Info>) {
        let Ok(server) = self.server() else { return };
        let mut fields = info.map_or_else(|| json!({}), |info| self.describe(info));
        fields["disk"] = json!(self.disk());
        match outcome {
            Outcome::Archiving => fields["is_stalled"] = json!(false),
            Outcome::Stalled => fields["is_stalled"] = json!(true),
            Outcome::Verified { has_failed, has_damage } => {
                fields["has_verify_failed"] = json!(has_failed);
                fields["needs_verify_retry"] = json!(has_failed && !has_damage);
            }
        }

        // The fields are numbers and booleans, so they need no quoting.
        let sql = include_str!("record.sql").replace("{fields}", &fields.to_string());
        match server.execute("postgres", &[sql]) {
            Ok(_) | Err(Error::Stopped) => {}
            Err(error) => {
                tracing::warn!(error = chain(&error), "cannot record the state of the backups in PostgreSQL")
            }
        }
    }

    /// Records a test restore, unless it was of another repository than the one that this host's server archives to.
    pub(super) fn record_verification(&self, has_failed: bool, has_damage: bool) {
        let state = self.server().and_then(|server| super::State::read(&server));
        if state.and_then(|state| self.require_setup(&state)).is_ok() {
            self.record(Outcome::Verified { has_failed, has_damage }, self.info().ok().as_ref());
        }
    }

    fn describe(&self, info: &Info) -> Value {
        json!({
            "first_backup": info.backups.first().map(|backup| backup.time.0),
            "last_backup": info.backups.last().map(|backup| backup.time.0),
            "verified": info.verified().map(|time| time.0),
            "backup_every": self.config.snapshot_every.as_millis() as u64,
            "verify_every": self.config.verify_every.as_millis() as u64,
        })
    }

    /// Rounded down by up to 3 %, because each change of the record makes an idle server archive a WAL segment.
    fn disk(&self) -> Option<Value> {
        let disk = rustix::fs::statvfs(&self.config.postgres.data_dir).ok()?;
        let round = |blocks: u64| {
            let bytes = blocks.saturating_mul(disk.f_frsize);
            let shift = bytes.max(1).ilog2().saturating_sub(5);
            bytes >> shift << shift
        };
        Some(json!({ "free_bytes": round(disk.f_bavail), "total_bytes": round(disk.f_blocks) }))
    }
}
