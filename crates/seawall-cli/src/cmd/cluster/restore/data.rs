//! A Seawall host's part: its data directory, which holds its copy of the registry.

use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::sync::Arc;
use std::{io, panic, thread};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use seawall_backup::catalog::{Plan, Target};
use seawall_backup::{Error, Repository};
use seawall_deploy::{directory, host, patroni};
use seawall_net::clock::SystemClock;
use seawall_operator::regions::topology::PATRONI_NAMESPACE;
use seawall_policy::Clock;
use seawall_registry::recovery::delete_restored_keys;
use seawall_store::claim::request_take_over;
use seawall_store::installation::Installation;

use super::destination::Destination;
use super::roles::{Role, host_of};
use super::{RestoreArgs, failed, say};
use crate::cmd::backup::restore::{Request, into_empty};
use crate::config::Config;
use crate::exit::Failure;

/// The keys of Patroni that still hold: its settings, and the database's id, without which a member with an empty
/// directory would create a new database. The others name the old primary, its standby and its WAL position, and would
/// keep the restored server from being promoted.
const PATRONI_KEYS_KEPT: [&str; 2] = ["config", "initialize"];

pub(super) struct DataPart<'a> {
    config: &'a Config,
    request: Request,
    destination: Destination,
    /// Under root, a file of the user that Seawall runs as.
    owner: Option<Metadata>,
    starts_empty: bool,
    clock: Arc<dyn Clock>,
}

impl<'a> DataPart<'a> {
    /// Prints the plan.
    pub(super) fn plan(role: &'a Role, args: &RestoreArgs) -> Result<DataPart<'a>, Failure> {
        let mut owners = [&args.data, &role.file].into_iter().flat_map(fs::metadata);
        let target = Target { until: args.until, snapshot: None };
        let mut part = DataPart {
            config: &role.config,
            request: Request {
                target,
                only: Vec::new(),
                takes_over: args.take_over,
                undoes_revocations: args.undo_revocations,
            },
            destination: Destination { dir: args.data.clone(), moment: args.moment() },
            owner: owners.find(|file| geteuid().is_root() && file.uid() != 0),
            starts_empty: false,
            clock: Arc::new(SystemClock::new()),
        };

        let action = if part.destination.is_restored()? {
            "is already restored".to_owned()
        } else {
            match part.as_owner(|| part.plan_of(&role.config.backup.host))? {
                Ok(plan) => format!("goes to {}, from snapshot {}", plan.time, plan.snapshot.id),
                // The host may have been added after the moment, or lost before it.
                Err(Error::Refused(cause)) => {
                    let Some(peer) = part.as_owner(|| part.peer_with_backup())? else {
                        return Err(failed(Error::Refused(cause)));
                    };
                    part.starts_empty = true;
                    format!(
                        "stays empty ({cause}); the registry comes from the backup of {peer} or a newer one"
                    )
                }
                Err(error) => return Err(failed(error)),
            }
        };
        say(&format!("Seawall: {} {action}", args.data.display()))?;
        Ok(part)
    }

    pub(super) fn restore(&self, may_use_database: bool) -> Result<(), Failure> {
        let data = &self.destination.dir;
        let cannot_write = |error| Failure::cannot_write(data, error);
        directory::create(data)?;
        if let Some(owner) = &self.owner {
            chown(data, Some(owner.uid()), Some(owner.gid())).map_err(cannot_write)?;
        }

        let _lock = self.destination.lock()?;
        self.as_owner(|| {
            self.destination.fill(|staging| self.rebuild(staging))?;
            if may_use_database
                && let Some(restored) = Installation::find(data, &self.clock).map_err(failed)?
            {
                restored.rejoin().map_err(failed)?;
            }
            if self.request.takes_over {
                request_take_over(data).map_err(cannot_write)?;
            }
            Ok(())
        })?
    }

    fn rebuild(&self, staging: &Path) -> Result<(), Failure> {
        if self.starts_empty {
            return Ok(directory::create(staging)?);
        }

        let problems = into_empty(self.config, &self.request, staging)?.finished.problems;
        if !problems.is_empty() {
            return Err(failed(Error::Refused(format!(
                "{}; if another host's restore succeeds, empty {} and start this one with the others",
                problems.join("; "),
                self.destination.dir.display()
            ))));
        }

        if !self.config.store.region.is_empty() {
            // Each database starts in its first home again, wherever a failover had moved it.
            delete_restored_keys(staging, &format!("{PATRONI_NAMESPACE}/"), &[]).map_err(failed)?;
            return delete_restored_keys(staging, &seawall_operator::regions::record_key(), &[])
                .map_err(failed);
        }
        let prefix = format!("{PATRONI_NAMESPACE}/{}/", patroni::SCOPE);
        delete_restored_keys(staging, &prefix, &PATRONI_KEYS_KEPT).map_err(failed)
    }

    fn plan_of(&self, host: &str) -> Result<Plan, Error> {
        let mut config = self.config.backup.clone();
        host.clone_into(&mut config.host);
        Repository::open(&config, self.clock.clone())?.catalog()?.plan(&self.request.target)
    }

    fn peer_with_backup(&self) -> Option<&'a str> {
        let mut peers = self.config.registry.cluster.join.iter().map(|address| host_of(address));
        peers.find(|peer| self.plan_of(&host::plain_name(peer)).is_ok())
    }

    /// Runs `work` as Seawall's user. Only its thread, and those that it starts, give up root: the database's part
    /// needs another user.
    fn as_owner<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, Failure> {
        let Some(owner) = &self.owner else { return Ok(work()) };
        let run = || -> io::Result<T> {
            set_thread_groups(&[])?;
            set_thread_gid(Gid::from_raw(owner.gid()))?;
            set_thread_uid(Uid::from_raw(owner.uid()))?;
            Ok(work())
        };

        let result =
            thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|it| panic::resume_unwind(it));
        result.map_err(|error| Failure::Failed(format!("cannot change to user {}: {error}", owner.uid())))
    }
}
