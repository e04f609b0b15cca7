//! Each process's copy of who is suspended and who is a moderator, because every page needs it.
//!
//! A change is committed and then broadcast. A process that misses the broadcast catches up at its next reload. A
//! moderator's actions are authorised by the store, not by this copy.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use quick_cache::DefaultHashBuilder;
use seawall_net::host::{Fault, Host};
use seawall_policy::retry::{ATTEMPTS_MAX, Next, Policy};
use seawall_policy::{Outcome, Rng};

use crate::id::Id;
use crate::storage::{Storage, StorageError, UserFlag};

/// As long as a token's lookup is cached.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
const USERS_PER_READ: usize = 5_000;

type Flagged = HashSet<(UserFlag, Id), DefaultHashBuilder>;

#[derive(Default)]
pub struct UserFlags(RwLock<State>);

#[derive(Default)]
struct State {
    flagged: Flagged,
    generation: u64,
}

impl UserFlags {
    pub(crate) fn has(&self, flag: UserFlag, user: Id) -> bool {
        self.0.read().flagged.contains(&(flag, user))
    }

    pub(crate) fn is_suspended(&self, user: Id) -> bool {
        self.has(UserFlag::Suspended, user)
    }

    pub(crate) fn users(&self, flag: UserFlag) -> Vec<Id> {
        self.0.read().flagged.iter().filter(|(other, _)| *other == flag).map(|(_, user)| *user).collect()
    }

    /// Increases with every change.
    pub(crate) fn generation(&self) -> u64 {
        self.0.read().generation
    }

    pub(crate) fn set(&self, flag: UserFlag, user: Id, is_set: bool) {
        let mut state = self.0.write();
        state.generation += 1;
        if is_set {
            state.flagged.insert((flag, user));
        } else {
            state.flagged.remove(&(flag, user));
        }
    }

    /// Loads the flags, and keeps reloading them. Call it before the process serves requests.
    pub(crate) async fn start(self: Arc<Self>, storage: Storage, host: &Host) -> Result<(), Fault> {
        self.load(&storage, host)
            .await
            .map_err(|error| Fault::because("cannot read the feed's suspensions", error))?;

        let tasks = host.tasks.clone();
        host.tasks.critical("feed-user-flags", async move {
            while tasks.sleep(RELOAD_INTERVAL).await {
                if let Err(error) = self.reload(&storage).await {
                    tracing::debug!(%error, "cannot reload suspensions; keeping the known ones");
                }
            }
        });
        Ok(())
    }

    /// The first load, without which the process does not start. Its retries wait about 10 s in all.
    async fn load(&self, storage: &Storage, host: &Host) -> Result<(), StorageError> {
        let policy = Policy { attempts: ATTEMPTS_MAX, ..Policy::default() };
        let mut rng = Rng::new(host.seed);

        let mut attempt = 0;
        while let Err(error) = self.reload(storage).await {
            attempt += 1;
            let next =
                policy.next(attempt, Outcome::Unreachable, true, Duration::ZERO, Duration::MAX, &mut rng);
            let (Next::Again { after, .. } | Next::Elsewhere { after, .. }) = next else { return Err(error) };
            if !host.tasks.sleep(after).await {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn reload(&self, storage: &Storage) -> Result<(), StorageError> {
        let generation = self.generation();
        let mut flagged = Flagged::default();
        for flag in [UserFlag::Suspended, UserFlag::Moderator] {
            let mut after = None;
            loop {
                let page = storage.flagged_users(flag, after, USERS_PER_READ).await?;
                after = page.get(USERS_PER_READ - 1).copied();
                flagged.extend(page.into_iter().map(|user| (flag, user)));
                if after.is_none() {
                    break;
                }
            }
        }

        // A broadcast that arrived meanwhile may be newer than what was read.
        let mut state = self.0.write();
        if state.generation != generation {
            return Err(StorageError::Busy);
        }
        if state.flagged != flagged {
            *state = State { flagged, generation: generation + 1 };
        }
        Ok(())
    }
}
