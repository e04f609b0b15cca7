//! Decides whether this process may change a file store outside the data directory.
//!
//! A restored copy has the original's configuration and marker, and other rows: its clean-up would delete files that
//! the original still serves. So only the generation that holds the store's [`Claim`] writes and deletes there.
//! A clone of a directory with SQLite shards has the same generation, so only one directory deletes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::chain;
use seawall_net::telemetry::Gauge;
use seawall_policy::{Clock, Mono};
use seawall_store::claim::{self, Claim, ClaimError, RENEW_INTERVAL};
use seawall_store::installation::{Engine, Record};
use tokio::sync::Mutex;

use crate::Error;

const UNCLAIMED: &str = "this is a restored copy, and release 0.2.0 may still be using the file store; once that has \
                         stopped, run `seawall installation take-over`";
const PROVISIONAL: &str = "this is a restored copy, and its original on another machine may only be stopped; if that \
                           is lost or retired, run `seawall installation take-over`";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Permission {
    Full,
    /// For a clone, or beside an original that makes no claim or is only silent, with the cause. New files have random
    /// names, and harm no other copy.
    AddOnly(String),
    /// With the cause.
    ReadOnly(String),
}

/// The shard set that has the files' rows.
pub(crate) struct Rows {
    pub(crate) data: PathBuf,
    pub(crate) set: &'static str,
}

impl Rows {
    /// Reads the record each time, because a move changes the engine of an open set.
    fn access(&self) -> claim::Access {
        let set = Record::read(&self.data).ok().flatten().and_then(|mut record| record.sets.remove(self.set));
        let is_shared = set.is_some_and(|set| set.engine == Engine::Postgres);
        if is_shared { claim::Access::Shared } else { claim::Access::Directory }
    }
}

pub(crate) struct Access {
    rows: Rows,
    /// Locked during a request, so that one renewal serves all who wait.
    claim: Mutex<Claim>,
    poll_interval: Duration,
    /// Whether a store without a claim may still be in use.
    distrusts_absence: bool,
    last: parking_lot::Mutex<Option<(Permission, Mono)>>,
    blocked: Gauge,
    clock: Arc<dyn Clock>,
}

impl Access {
    pub(crate) fn new(
        claim: Claim,
        rows: Rows,
        distrusts_absence: bool,
        blocked: Gauge,
        clock: Arc<dyn Clock>,
    ) -> Access {
        let poll_interval = claim.poll_interval();
        Access {
            rows,
            claim: Mutex::new(claim),
            poll_interval,
            distrusts_absence,
            last: None.into(),
            blocked,
            clock,
        }
    }

    /// As of the last renewal; `None` before the first.
    pub(crate) fn last(&self) -> Option<Permission> {
        self.last.lock().clone().map(|(permission, _)| permission)
    }

    /// Renews the claim if it is older than `age_max`. After a refusal, asks again only at the claim's poll interval.
    pub(crate) async fn check(&self, age_max: Duration) -> Result<Permission, Error> {
        if let Some(permission) = self.recent(age_max) {
            return Ok(permission);
        }
        let mut claim = self.claim.lock().await;
        if let Some(permission) = self.recent(age_max) {
            return Ok(permission);
        }

        let permission = match self.renew(&mut claim).await {
            Ok(permission) => permission,
            Err(error) if error.is_refusal() && claim.check(claim::Access::Shared).is_ok() => {
                Permission::AddOnly(chain(&error))
            }
            Err(error) if error.is_refusal() => Permission::ReadOnly(chain(&error)),
            Err(error) => return Err(Error::Storage(chain(&error))),
        };

        if self.last().unwrap_or(Permission::Full) != permission {
            match &permission {
                Permission::Full => tracing::info!("file store claimed"),
                Permission::AddOnly(cause) => {
                    tracing::warn!(cause, "deleted files stay in the file store")
                }
                Permission::ReadOnly(cause) => tracing::warn!(cause, "files are neither stored nor deleted"),
            }
        }
        self.blocked.set(i64::from(permission != Permission::Full));
        *self.last.lock() = Some((permission.clone(), self.clock.now()));
        Ok(permission)
    }

    pub(crate) async fn check_upload(&self) -> Result<(), Error> {
        match self.check(RENEW_INTERVAL).await? {
            Permission::ReadOnly(_) => Err(Error::NotClaimed),
            Permission::Full | Permission::AddOnly(_) => Ok(()),
        }
    }

    pub(crate) async fn release(&self) -> Result<(), ClaimError> {
        self.claim.lock().await.release().await
    }

    fn recent(&self, age_max: Duration) -> Option<Permission> {
        let (permission, at) = self.last.lock().clone()?;
        let age_max = if permission == Permission::Full { age_max } else { self.poll_interval };
        (self.clock.now().since(at) < age_max).then_some(permission)
    }

    async fn renew(&self, claim: &mut Claim) -> Result<Permission, ClaimError> {
        if self.distrusts_absence && claim.identity().is_none() {
            claim.read().await?;
            if claim.identity().is_none() && !claim.is_take_over_requested() {
                return Ok(Permission::AddOnly(UNCLAIMED.to_owned()));
            }
        }
        claim.renew(self.rows.access()).await?;
        Ok(if claim.is_provisional() {
            Permission::AddOnly(PROVISIONAL.to_owned())
        } else {
            Permission::Full
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use seawall_net::tasks::Tasks;
    use seawall_store::claim::{KEY, request_take_over};
    use seawall_store::installation::{Identity, InstallationId};
    use seawall_store::objects::{Location, S3Settings};
    use seawall_testkit::clock::ManualClock;

    use super::*;

    fn access(dir: &Path, distrusts_absence: bool, clock: Arc<ManualClock>) -> Access {
        let tasks = Tasks::new(tokio::runtime::Handle::current());
        let objects = Location::Directory(dir.to_owned()).open(&S3Settings::default(), clock.clone(), tasks);
        let identity = Identity::first(InstallationId::random().unwrap());
        let claim = Claim::new(objects.unwrap(), identity, dir, clock.clone()).unwrap();
        Access::new(
            claim,
            Rows { data: dir.to_owned(), set: "chat" },
            distrusts_absence,
            Gauge::default(),
            clock,
        )
    }

    #[tokio::test]
    async fn the_claim_is_written_eight_times_an_hour() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::new();
        let access = access(dir.path(), false, clock.clone());
        for _ in 0..3600 {
            access.check_upload().await.unwrap();
            clock.advance(Duration::from_secs(1));
        }
        let claim: serde_json::Value =
            serde_json::from_slice(&std::fs::read(dir.path().join(KEY)).unwrap()).unwrap();
        assert_eq!(claim["revision"], 8);
    }

    #[tokio::test]
    async fn a_provisional_claim_deletes_nothing_and_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::new();
        let access = access(dir.path(), false, clock.clone());
        access.check_upload().await.unwrap();

        let file = dir.path().join(KEY);
        let mut claim: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        claim["is_provisional"] = true.into();
        std::fs::write(file, claim.to_string()).unwrap();
        assert_eq!(access.check(Duration::ZERO).await, Ok(Permission::AddOnly(PROVISIONAL.to_owned())));
        assert_eq!(access.blocked.get(), 1);

        request_take_over(dir.path()).unwrap();
        clock.advance(Duration::from_secs(1));
        assert_eq!(access.check(RENEW_INTERVAL).await, Ok(Permission::Full));
    }

    #[tokio::test]
    async fn a_copy_takes_a_store_from_before_claims_only_when_told_to() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::new();
        let access = access(dir.path(), true, clock.clone());
        assert_eq!(access.check(RENEW_INTERVAL).await, Ok(Permission::AddOnly(UNCLAIMED.to_owned())));
        assert!(!dir.path().join(KEY).exists());

        request_take_over(dir.path()).unwrap();
        clock.advance(Duration::from_secs(1));
        assert_eq!(access.check(RENEW_INTERVAL).await, Ok(Permission::Full));
    }
}
