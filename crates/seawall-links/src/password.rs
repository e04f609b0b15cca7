//! Link passwords: Argon2id, with limits on concurrent hashing and on guesses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use seawall_net::host::Host;
use seawall_net::layer::rate::client_key;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_policy::placement::hash;
use seawall_policy::rate::{Keyed, Per, Policy, Rate};
use tokio::sync::Semaphore;

use crate::link::LinkId;
use crate::service::LinkError;
use crate::storage::StorageError;

/// A hash takes 19 MiB and a core for about 30 ms. Further requests wait until their deadline.
const CONCURRENT_HASHES_MAX: usize = 2;
/// Wrong passwords per minute for one client and link, which is also the burst.
const ATTEMPTS_PER_MINUTE: u32 = 10;

pub struct Passwords {
    permits: Arc<Semaphore>,
    attempts: Arc<Keyed>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
}

impl Passwords {
    #[must_use]
    pub fn new(host: &Host) -> Passwords {
        let rate = Rate::new(ATTEMPTS_PER_MINUTE, Per::Minute);
        let policy = Policy { rate, burst: ATTEMPTS_PER_MINUTE, ..Policy::create_link() };
        Passwords {
            permits: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)),
            attempts: Arc::new(Keyed::new(&policy, host.seed)),
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
        }
    }

    pub(crate) async fn hash(&self, password: String) -> Result<String, LinkError> {
        let salt = seawall_net::random::bytes::<16>().map_err(internal)?;
        let hash = move || {
            Argon2::default().hash_password_with_salt(password.as_bytes(), &salt).map(|hash| hash.to_string())
        };
        self.run(hash).await?.map_err(internal)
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
            let is_right = Argon2::default().verify_password(password.as_bytes(), hash.as_str()).is_ok();
            if !is_right {
                let _ = attempts.check(key, clock.now());
            }
            Ok(is_right)
        };
        self.run(verify).await?
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, LinkError> {
        let permit = self.permits.clone().acquire_owned().await.map_err(internal)?;
        // The thread holds the permit, because it goes on when the request is cancelled.
        let work = move || {
            let _permit = permit;
            work()
        };
        self.tasks.blocking(work).await.map_err(internal)
    }
}

fn internal(error: impl std::fmt::Display) -> LinkError {
    LinkError::Store(StorageError::Internal(format!("cannot hash a password: {error}")))
}
