//! Basic authentication (RFC 7617). Passwords are hashed on at most half of the cores, and never on an event loop, so
//! that wrong guesses delay only first logins.

mod hash;
mod passwords;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use seawall_net::tasks::Tasks;
use seawall_proxy::Fields;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::passwords::Passwords;
pub(crate) use self::passwords::{PasswordFiles, paths};

/// `htpasswd` takes no longer ones, and SHA-crypt's time grows with the square of the length.
const PASSWORD_BYTES_MAX: usize = 256;
const QUEUE_MAX: usize = 256;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Credentials {
    pub(crate) user: String,
    password: Vec<u8>,
}

impl Credentials {
    /// `None` unless there is exactly one `Authorization`, since a backend might take the user from another.
    pub(crate) fn of(fields: &Fields) -> Option<Credentials> {
        let mut values = fields.get_all("authorization");
        let (scheme, encoded) = str::from_utf8(values.next()?).ok()?.split_once(' ')?;
        if values.next().is_some() || !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }

        let decoded = STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).ok()?;
        let mut parts = decoded.splitn(2, |byte| *byte == b':');
        let user = str::from_utf8(parts.next()?).ok()?;
        let password = parts.next().filter(|password| password.len() <= PASSWORD_BYTES_MAX)?;
        Some(Credentials { user: user.to_owned(), password: password.to_vec() })
    }
}

/// Too many passwords are waiting to be hashed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overloaded;

pub(crate) struct Verifier {
    queue: Semaphore,
    threads: Arc<Semaphore>,
}

impl Default for Verifier {
    fn default() -> Verifier {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Verifier { queue: Semaphore::new(QUEUE_MAX), threads: Arc::new(Semaphore::new((cores / 2).max(1))) }
    }
}

impl Verifier {
    pub(crate) async fn verify(
        &self,
        passwords: &Arc<Passwords>,
        credentials: Credentials,
        tasks: &Tasks,
    ) -> Result<bool, Overloaded> {
        if passwords.was_verified(&credentials) {
            return Ok(true);
        }

        let _queued = self.queue.try_acquire().map_err(|_| Overloaded)?;
        let Ok(Ok(permit)) = timeout(QUEUE_TIMEOUT, self.threads.clone().acquire_owned()).await else {
            return Err(Overloaded);
        };

        let passwords = passwords.clone();
        let verify = move || {
            // Held here, because hashing goes on if the client disconnects.
            let _permit = permit;
            passwords.verify(&credentials)
        };
        tasks.blocking(verify).await.map_err(|_| Overloaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_queue_refuses_new_passwords_but_not_verified_ones() {
        let passwords = Arc::new(Passwords::parse("ann:{SHA}26TJqOq6YuT3IgJ50VlL5IN53RM=").unwrap());
        let tasks = Tasks::new(tokio::runtime::Handle::current());
        let verifier = Verifier::default();
        let verify = |password: &str| {
            verifier.verify(
                &passwords,
                Credentials { user: "ann".to_owned(), password: password.into() },
                &tasks,
            )
        };
        assert_eq!(verify("open: sesame, please").await, Ok(true));
        assert_eq!(verify("wrong").await, Ok(false));

        verifier.queue.forget_permits(QUEUE_MAX);
        assert_eq!(verify("open: sesame, please").await, Ok(true));
        assert_eq!(verify("wrong").await, Err(Overloaded));
    }

    #[test]
    fn an_invalid_line_is_reported_by_number_and_not_quoted() {
        let error = Passwords::parse("# users\n\nann:hunter2").err().unwrap().to_string();
        assert!(error.starts_with("line 3 ") && !error.contains("hunter2"), "{error}");
    }
}
