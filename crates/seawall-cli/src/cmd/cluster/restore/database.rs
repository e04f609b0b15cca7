//! A database host's part: PostgreSQL's data directory on the primary, and pgBackRest's configuration on all.

use std::fs;
use std::path::Path;

use seawall_backup::pgbackrest::{Error, PgBackRest, Target};

use super::destination::{Destination, POSTGRES_STARTED};
use super::roles::{Role, Roles};
use super::{RestoreArgs, failed, original, say};
use crate::cmd::backup::postgres::{open, with_spinner};
use crate::cmd::backup::revocations;
use crate::config::sharded::{CREDENTIALS, SETS};
use crate::exit::Failure;

pub(super) struct DatabasePart {
    backups: PgBackRest,
    target: Target,
    destination: Destination,
    is_primary: bool,
    has_regions: bool,
}

impl DatabasePart {
    /// Prints the plan.
    pub(super) fn plan(role: &Role, roles: &Roles, args: &RestoreArgs) -> Result<DatabasePart, Failure> {
        let destination =
            Destination { dir: role.config.backup.postgres.data_dir.clone(), moment: args.moment() };
        let target = args.until.map_or(Target::Latest, Target::Time);

        // On a standby too, which proves that it will be able to read the repository.
        let mut backups = open(&role.config)?.along(args.timeline);
        if !args.undo_revocations {
            backups = backups.keeping_revocations(&CREDENTIALS);
        }
        let base = backups.base_of(&target).map_err(failed)?;

        let members = if role.home().is_some() { role.listed_members()? } else { roles.patroni.clone() };
        let other_primary = members.first().filter(|primary| !role.is_member(primary));
        let action = if let Some(primary) = other_primary {
            // Patroni could promote any data that it finds here.
            destination.require_only(&["lost+found"])?;
            format!("stays empty; Patroni copies it from {primary}")
        } else if destination.is_restored()? {
            "is already restored".to_owned()
        } else {
            format!("goes to {}, from backup {}", destination.moment, base.label)
        };
        say(&format!("PostgreSQL: {} {action}", destination.dir.display()))?;
        Ok(DatabasePart {
            backups,
            target,
            destination,
            is_primary: other_primary.is_none(),
            has_regions: role.home().is_some(),
        })
    }

    /// Finds an old primary that this host cannot reach, as when its name already points here.
    pub(super) fn require_no_primary(&self) -> Result<(), Failure> {
        if !self.is_primary || self.destination.is_restored()? {
            return Ok(());
        }
        match with_spinner("reading the repository", |report| Ok(self.backups.require_no_primary(report)))? {
            Err(Error::OriginalRuns(evidence)) => Err(original::refusal(&evidence)),
            result => result.map_err(failed),
        }
    }

    pub(super) fn restore(&self) -> Result<(), Failure> {
        if self.is_primary {
            self.backups.create_data_dir().map_err(failed)?;
            let _lock = self.destination.lock()?;
            PgBackRest::stop_abandoned_restore(&self.destination.staging()).map_err(failed)?;
            self.destination.fill(|staging| self.recover(staging))?;
        }
        self.backups.install_config().map_err(failed)
    }

    fn recover(&self, staging: &Path) -> Result<(), Failure> {
        let restored = with_spinner("reading the repository", |report| {
            self.backups.restore(staging, &self.target, &SETS, report)
        })?;
        revocations::print(&restored.revocations);

        // The private server's start does not count.
        let started = staging.join(POSTGRES_STARTED);
        fs::remove_file(&started).map_err(|error| Failure::cannot_write(&started, error))?;

        // Patroni's saved settings may be those of another region.
        let saved = staging.join("patroni.dynamic.json");
        if self.has_regions && saved.exists() {
            fs::remove_file(&saved).map_err(|error| Failure::cannot_write(&saved, error))?;
        }

        restored.last_commit.map_or(Ok(()), |time| say(&format!("PostgreSQL's last commit is from {time}")))
    }
}
