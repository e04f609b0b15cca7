//! Leader election by a lease row: the loop that acquires, renews and releases it.
//!
//! [`crate::lease`] decides when a lease has expired. Each system keeps the row in its own table and implements
//! [`Candidate`] to reach it and to react to changes of leadership.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_policy::{Clock, Wall};

use crate::lease::{Core, POLL_INTERVAL, RENEW, Row, Step};

/// How long before the end of the shutdown grace period a leader that is still draining releases its lease.
const RELEASE_MARGIN: Duration = Duration::from_millis(500);

/// The contents of a lease row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lease {
    /// Identifies the holding process; different for every start.
    pub holder: String,
    /// The address that the holder listens on.
    pub address: String,
    /// The secret that other processes present to the holder. Empty if the system's table has none.
    pub key: String,
    /// The last renewal, by the holder's clock. Other processes time on their own clocks how long it stays unchanged.
    pub renewed_at: Wall,
}

impl Lease {
    /// A lease for this process, with a random holder id and no key.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn new(address: String) -> Result<Lease, Fault> {
        Ok(Lease { holder: seawall_net::random::hex_id()?, address, ..Lease::default() })
    }

    fn row(&self) -> Row<'_> {
        Row { holder: &self.holder, address: &self.address, renewed_at: self.renewed_at }
    }
}

/// A system's side of an election.
pub trait Candidate: Send + Sync {
    /// State that exists while this process leads.
    type Term: Send + Sync;
    /// A storage error.
    type Error: Debug + Send;

    /// Reads the lease row.
    fn read(&self) -> impl Future<Output = Result<Option<Lease>, Self::Error>> + Send;

    /// Writes `new` if the row still equals `seen`, and returns whether it did.
    fn swap(
        &self,
        new: &Lease,
        seen: Option<&Lease>,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Deletes the row if `holder` still holds it.
    fn delete(&self, holder: &str) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Fences the previous leader and starts a term. After `None`, the next poll tries again.
    fn begin_term(&self) -> impl Future<Output = Option<Self::Term>> + Send;

    /// Completes when the system finds out by itself, for example from a fenced write, that `term` is over.
    fn fenced(&self, _term: &Self::Term) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Stops acting as the leader. `is_lost` is false if the lease is about to be released voluntarily.
    fn end_term(&self, term: Self::Term, is_lost: bool);

    /// Reports on every poll that another process leads, or that none does and this one has resigned.
    fn follow(&self, _leader: Option<Lease>) {}

    /// Completes when this process should release the lease and stop competing for it. Called again on every turn of
    /// the loop.
    fn resign(&self, term: Option<&Self::Term>) -> impl Future<Output = ()> + Send;
}

/// Competes for a lease on behalf of a [`Candidate`].
pub struct Election<C: Candidate> {
    system: &'static str,
    candidate: C,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    core: Core,
    ours: Lease,
    term: Option<C::Term>,
    /// The holder id of the other leader that was logged last.
    followed: Option<String>,
    has_resigned: bool,
}

impl<C: Candidate> Election<C> {
    /// Prepares to compete with the lease `ours`. `system` appears in log lines.
    pub fn new(system: &'static str, candidate: C, ours: Lease, host: &Host) -> Election<C> {
        let core = Core::new(ours.holder.clone(), ours.address.clone());
        let (clock, tasks) = (host.clock.clone(), host.tasks.clone());
        Self { system, candidate, clock, tasks, core, ours, term: None, followed: None, has_resigned: false }
    }

    /// Acquires and renews the lease until [`Candidate::resign`] completes or the shutdown grace period is nearly
    /// over, then releases it.
    pub async fn run(&mut self) {
        let tasks = self.tasks.clone();
        let mut grace_ends = std::pin::pin!(async {
            let grace = tasks.stopping().await;
            tokio::time::sleep(grace.saturating_sub(RELEASE_MARGIN)).await;
        });
        loop {
            let fenced = async {
                match &self.term {
                    Some(term) => self.candidate.fenced(term).await,
                    None => std::future::pending().await,
                }
            };
            let is_leader = self.term.is_some();
            tokio::select! {
                () = fenced => {
                    self.lose();
                    self.poll().await;
                }
                () = self.candidate.resign(self.term.as_ref()) => return self.release().await,
                () = &mut grace_ends => return self.release().await,
                () = tokio::time::sleep(RENEW), if is_leader => self.renew().await,
                () = tokio::time::sleep(POLL_INTERVAL), if !is_leader => self.poll().await,
            }
        }
    }

    /// After [`Election::run`], keeps reporting the leader to the candidate. Never returns.
    pub async fn watch(&mut self) {
        loop {
            self.poll().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the row once and takes the lease if it is free or expired. Call it before [`Election::run`] to know
    /// the leader at start-up.
    pub async fn poll(&mut self) {
        let system = self.system;
        let row = match self.candidate.read().await {
            Ok(row) => row,
            Err(error) => return tracing::debug!(system, ?error, "cannot read the lease"),
        };
        match (self.core.observe(row.as_ref().map(Lease::row), self.clock.now(), self.clock.wall()), row) {
            (Step::Follow, Some(row)) => {
                if self.followed.replace(row.holder.clone()).as_ref() != Some(&row.holder) {
                    tracing::info!(system, leader = row.address, "another process holds the lease");
                }
                self.candidate.follow(Some(row));
            }
            _ if self.has_resigned => self.candidate.follow(None),
            // An earlier write landed although it reported an error, or the term could not begin.
            (Step::Ours, Some(row)) => {
                self.ours = row;
                self.begin().await;
            }
            (_, seen) => {
                self.advance();
                match self.candidate.swap(&self.ours, seen.as_ref()).await {
                    Ok(true) => self.begin().await,
                    Ok(false) => {}
                    Err(error) => tracing::debug!(system, ?error, "cannot acquire the lease"),
                }
            }
        }
    }

    async fn begin(&mut self) {
        self.term = self.candidate.begin_term().await;
        self.followed = None;
    }

    async fn renew(&mut self) {
        let previous = self.ours.clone();
        self.advance();
        match self.candidate.swap(&self.ours, Some(&previous)).await {
            Ok(true) => {}
            Ok(false) => {
                self.lose();
                self.poll().await;
            }
            // While the store takes no writes, no other process can acquire the lease either.
            Err(error) => {
                tracing::warn!(system = self.system, ?error, "cannot renew the lease; still serving");
                match self.candidate.read().await {
                    Ok(Some(row)) if row.holder == self.ours.holder => self.ours = row,
                    Ok(Some(_)) => self.lose(),
                    _ => self.ours = previous,
                }
            }
        }
    }

    /// The renewal time must change even if the clock stands still, or other processes would not see the renewal.
    fn advance(&mut self) {
        self.ours.renewed_at = Wall(self.clock.wall().0.max(self.ours.renewed_at.0 + 1));
    }

    fn lose(&mut self) {
        if let Some(term) = self.term.take() {
            tracing::warn!(system = self.system, "lease lost to another process");
            self.candidate.end_term(term, true);
        }
    }

    async fn release(&mut self) {
        self.has_resigned = true;
        let Some(term) = self.term.take() else { return };
        // End the term first: no write of ours may follow one of the next leader.
        self.candidate.end_term(term, false);
        match self.candidate.delete(&self.ours.holder).await {
            Ok(()) => tracing::info!(system = self.system, "lease released"),
            Err(error) => {
                tracing::warn!(system = self.system, ?error, "cannot release the lease; it will expire")
            }
        }
        self.candidate.follow(None);
    }
}
