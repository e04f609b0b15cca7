//! Link passwords: hashing, with a limit on guesses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_accounts::hasher::{self, Hasher};
use seawall_net::host::Host;
use seawall_net::layer::rate::client_key;
use seawall_policy::Clock;
use seawall_policy::placement::hash;
use seawall_policy::rate::{Keyed, Per, Policy, Rate};

use crate::link::LinkId;
use crate::service::LinkError;
use crate::storage::StorageError;

/// Wrong passwords per minute for one client and link, which is also the burst.
const ATTEMPTS_PER_MINUTE: u32 = 10;

pub struct Passwords {
    hasher: Hasher,
    attempts: Arc<Keyed>,
    clock: Arc<dyn Clock>,
}

impl Passwords {
    #[must_use]
    pub fn new(host: &Host) -> Passwords {
        let rate = Rate::new(ATTEMPTS_PER_MINUTE, Per::Minute);
        let policy = Policy { rate, burst: ATTEMPTS_PER_MINUTE, ..Policy::create_link() };
        Passwords {
            hasher: Hasher::new(host.tasks.clone()),
            attempts: Arc::new(Keyed::new(&policy, host.seed)),
            clock: host.clock.clone(),
        }
    }

    pub(crate) async fn hash(&self, password: String) -> Result<String, LinkError> {
        self.hasher.hash(password).await.map_err(internal)
    }

    /// Checks a visitor's password. Only wrong ones count as attempts, so that many people can share one address.
    pub(crate) async fn verify(
        &self,
        password: String,
        hash: String,
        id: &LinkId,
        client: IpAddr,
    ) -> Result<bool, LinkError> {
        let key = hash::hk(id.to_string().as_bytes()).cast_unsigned() ^ client_key(client).unwrap_or(0);
        let (attempts, clock) = (self.attempts.clone(), self.clock.clone());
        let has_attempts = move || match attempts.remaining(key, clock.now()) {
            0 => Err(LinkError::TooManyAttempts(Duration::from_secs(60) / ATTEMPTS_PER_MINUTE)),
            _ => Ok(()),
        };
        has_attempts()?;
        let (attempts, clock) = (self.attempts.clone(), self.clock.clone());
        let verify = move || {
            // Again, because the client may have queued many guesses at once.
            has_attempts()?;
            let is_right = hasher::verify(&password, Some(&hash));
            if !is_right {
                let _ = attempts.check(key, clock.now());
            }
            Ok(is_right)
        };
        self.hasher.run(verify).await.map_err(internal)?
    }
}

fn internal(error: impl std::fmt::Display) -> LinkError {
    LinkError::Store(StorageError::Failed(error.to_string()))
}
