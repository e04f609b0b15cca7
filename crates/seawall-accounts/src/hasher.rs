//! Argon2id, with a limit on concurrent hashing.

use std::sync::Arc;

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use seawall_net::host::Fault;
use seawall_net::tasks::Tasks;
use tokio::sync::Semaphore;

/// A hash takes 19 MiB and a core for about 30 ms. Further requests wait until their deadline.
const CONCURRENT_HASHES_MAX: usize = 2;

/// Runs password hashes on blocking threads.
pub struct Hasher {
    permits: Arc<Semaphore>,
    tasks: Tasks,
}

impl Hasher {
    #[must_use]
    pub fn new(tasks: Tasks) -> Hasher {
        Hasher { permits: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)), tasks }
    }

    /// Hashes a password with a new salt. The result includes the salt and the parameters.
    ///
    /// # Errors
    /// The operating system provides no random bytes, or the system is stopping.
    pub async fn hash(&self, password: String) -> Result<String, Fault> {
        let salt = seawall_net::random::bytes::<16>()?;
        let hash = move || {
            Argon2::default().hash_password_with_salt(password.as_bytes(), &salt).map(|hash| hash.to_string())
        };
        self.run(hash).await?.map_err(fault)
    }

    /// Runs `work`, which calls [`verify`], once a permit is free.
    ///
    /// # Errors
    /// The system is stopping.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Fault> {
        let permit = self.permits.clone().acquire_owned().await.map_err(fault)?;
        // The thread holds the permit, because it goes on when the request is cancelled.
        let work = move || {
            let _permit = permit;
            work()
        };
        self.tasks.blocking(work).await.map_err(fault)
    }
}

/// Whether a password has this hash. Without one it does the same work, so that the time taken does not reveal
/// which accounts exist. Call it within [`Hasher::run`].
#[must_use]
pub fn verify(password: &str, hash: Option<&str>) -> bool {
    let Some(hash) = hash else {
        std::hint::black_box(
            Argon2::default().hash_password_with_salt(password.as_bytes(), &[0; 16]).is_ok(),
        );
        return false;
    };
    Argon2::default().verify_password(password.as_bytes(), hash).is_ok()
}

fn fault(error: impl std::fmt::Display) -> Fault {
    Fault::new(format!("cannot hash a password: {error}"))
}
