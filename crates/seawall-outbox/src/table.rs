//! What delivery needs from storage.

use std::fmt::Display;
use std::time::Duration;

use seawall_policy::Wall;
use tokio::sync::watch;

use crate::Message;

type NextDue = Vec<(String, Option<Duration>)>;

/// One shard's messages. Several processes use it at once.
pub trait Table: Send + Sync + 'static {
    /// The shard could not be read or written.
    type Error: Display + Send;
    /// What changes with each commit.
    type Position: Send + Sync;

    /// The name of the shard's set.
    fn set(&self) -> &str;

    /// Signals commits that may have added messages.
    fn commits(&self) -> watch::Receiver<Self::Position>;

    /// Completes when the shard has moved or split.
    fn outdated(&self) -> impl Future<Output = ()> + Send;

    /// For each destination that has rows, the time until the first is due; `None` if all have failed.
    fn next_due(&self) -> impl Future<Output = Result<NextDue, Self::Error>> + Send;

    /// Leases up to `max` due messages. Two processes never get the same.
    fn lease(
        &self,
        destination: &str,
        max: usize,
        time: Duration,
    ) -> impl Future<Output = Result<Vec<Leased>, Self::Error>> + Send;

    /// Deletes a delivered message.
    fn delete(&self, leased: &Leased) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Makes the message due after `delay`, or failed without one.
    fn reschedule(
        &self,
        leased: &Leased,
        delay: Option<Duration>,
        reason: &str,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// The counts of each destination that has rows.
    fn counts(&self) -> impl Future<Output = Result<Vec<(String, Counts)>, Self::Error>> + Send;

    /// Up to `max` failed messages, oldest first, from after the id `after`.
    fn failed(
        &self,
        destination: &str,
        after: &str,
        max: u32,
    ) -> impl Future<Output = Result<Vec<Message>, Self::Error>> + Send;

    /// Makes the messages that have had a failure due now. Returns their number, as do the following.
    fn retry(&self, destination: &str) -> impl Future<Output = Result<u64, Self::Error>> + Send;

    /// Fails the messages that have been pending since before `cutoff`.
    fn expire(
        &self,
        destination: &str,
        cutoff: Wall,
    ) -> impl Future<Output = Result<u64, Self::Error>> + Send;

    /// Makes the pending messages that are due after `horizon` due now, except those that only wait for the delay
    /// that their sender chose.
    fn bring_forward(
        &self,
        destination: &str,
        horizon: Wall,
    ) -> impl Future<Output = Result<u64, Self::Error>> + Send;

    /// Deletes the messages that failed before `cutoff`.
    fn delete_failed(
        &self,
        destination: &str,
        cutoff: Wall,
    ) -> impl Future<Output = Result<u64, Self::Error>> + Send;

    /// Deletes all but the newest `count` messages.
    fn keep_newest(
        &self,
        destination: &str,
        count: u32,
    ) -> impl Future<Output = Result<u64, Self::Error>> + Send;
}

/// A message that no other attempt takes for now.
#[derive(Clone)]
pub struct Leased {
    /// The row's contents.
    pub message: Message,
    /// The row's shard-key hash.
    pub hk: i64,
    /// The end of the lease, in Unix milliseconds.
    pub until: i64,
}

/// One destination's messages on one shard.
pub struct Counts {
    /// Messages that will be attempted.
    pub pending: u64,
    /// Messages that wait for a retry by an operator.
    pub failed: u64,
    /// When the oldest pending message was enqueued or retried.
    pub pending_since: Option<Wall>,
    /// When the oldest failed message failed.
    pub failed_since: Option<Wall>,
    /// When the last pending message is due.
    pub last_due: Option<Wall>,
}
