//! What the outbox exchanges with a system.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use seawall_policy::{Outcome, Wall};

use crate::options::DELAY_MAX;

/// A failure's reason is stored with every message.
const REASON_CHARS_MAX: usize = 300;

/// One attempt to deliver a message. It is dropped at [`Options::timeout`](crate::Options::timeout).
pub type Attempt<'a> = Pin<Box<dyn Future<Output = Result<(), Failure>> + Send + 'a>>;

/// Delivers a system's messages. Rows hold only the names of destinations, so addresses and secrets stay here.
pub trait Sender: Send + Sync + 'static {
    /// Whether this process can deliver to the destination. If not, its messages wait for one that can.
    fn knows(&self, destination: &str) -> bool;

    /// Makes one attempt.
    fn send<'a>(&'a self, message: &'a Message) -> Attempt<'a>;

    /// How many messages one attempt may carry to the destination. If more than one, each shard collects them for up
    /// to a second after an attempt.
    fn batch_max(&self, _destination: &str) -> usize {
        1
    }

    /// Makes one attempt for several messages of one destination. They succeed or fail together.
    fn send_batch<'a>(&'a self, _destination: &'a str, messages: &'a [Message]) -> Attempt<'a> {
        Box::pin(async move {
            for message in messages {
                self.send(message).await?;
            }
            Ok(())
        })
    }
}

/// A stored message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// `msg_` and hexadecimal digits. It is the same in every attempt, and sorts by the time of creation.
    pub id: String,
    /// The destination's name.
    pub destination: String,
    /// What was enqueued.
    pub body: Bytes,
    /// When it was enqueued.
    pub created_at: Wall,
    /// Attempts so far, including the one in progress.
    pub attempts: u32,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

impl Message {
    /// For a [`Table`](crate::Table), which reads the fields from a row.
    #[doc(hidden)]
    #[must_use]
    pub fn stored(
        id: String,
        destination: String,
        body: Bytes,
        created_at: Wall,
        attempts: u32,
        error: Option<String>,
    ) -> Message {
        Message { id, destination, body, created_at, attempts, error }
    }
}

/// The messages of one destination.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Backlog {
    /// Messages that will be attempted.
    pub pending: u64,
    /// Messages that wait for a retry by an operator.
    pub failed: u64,
    /// When the oldest pending message was enqueued or retried.
    pub pending_since: Option<Wall>,
    /// This process's last failure since the destination last had no messages.
    pub last_error: Option<String>,
}

/// Why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Failure {
    pub(crate) reason: String,
    pub(crate) outcome: Outcome,
    pub(crate) retry_after: Duration,
    pub(crate) is_permanent: bool,
}

impl Failure {
    /// A failure that a later attempt may not meet. The breaker is told `outcome`, so use [`Outcome::Success`] if
    /// the receiver works and rejected this message. `reason` is stored and logged, and must hold no secret.
    #[must_use]
    pub fn new(outcome: Outcome, reason: &str) -> Failure {
        let reason = reason.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
        Failure { reason, outcome, retry_after: Duration::ZERO, is_permanent: false }
    }

    /// A failure that ends the message's attempts.
    #[must_use]
    pub fn permanent(reason: &str) -> Failure {
        Failure { is_permanent: true, ..Failure::new(Outcome::Success, reason) }
    }

    /// Succeeds for a 2xx status. 410 is permanent. Other 4xx statuses are retried, because a wrong secret or path
    /// can be corrected. `Retry-After` pauses the whole destination.
    pub fn check_status<B>(response: &Response<B>, now: Wall) -> Result<(), Failure> {
        let reason = format!("status {}", response.status().as_u16());
        let failure = match response.status().as_u16() {
            200..300 => return Ok(()),
            410 => return Err(Failure::permanent(&reason)),
            300..400 => Failure::new(Outcome::Failed, &format!("{reason}; redirects are not followed")),
            429 => Failure::new(Outcome::Overloaded, &reason),
            400..500 => Failure::new(Outcome::Success, &reason),
            _ => Failure::new(Outcome::Failed, &reason),
        };
        let retry_after = seawall_net::endpoint::retry_after(response.headers(), now).unwrap_or_default();
        Err(Failure { retry_after: retry_after.min(DELAY_MAX), ..failure })
    }
}

#[cfg(test)]
mod tests {
    use http::header::RETRY_AFTER;

    use super::*;

    #[test]
    fn retry_after_takes_seconds_or_a_date_up_to_a_limit() {
        for (text, seconds) in [
            ("120", 120),
            ("18446744073709551615", 3600),
            ("Thu, 01 Jan 1970 00:02:00 GMT", 60),
            ("Thu, 01 Jan 1970 00:00:30 GMT", 0),
            ("-1", 0),
            ("soon", 0),
        ] {
            let response = Response::builder().status(503).header(RETRY_AFTER, text).body(()).unwrap();
            let failure = Failure::check_status(&response, Wall(60_000)).unwrap_err();
            assert_eq!(failure.retry_after, Duration::from_secs(seconds), "{text}");
        }
    }
}
