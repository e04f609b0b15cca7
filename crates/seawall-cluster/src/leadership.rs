//! The outcome of an [`election`](crate::election), as the request path sees it.
//!
//! Every method compares the lease with the clock when it is called. A timer is not enough: after SIGSTOP, a waiting
//! request may run before it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use seawall_net::host::State;
use seawall_net::ops::Condition;
use seawall_policy::{Clock, Mono};
use tokio::sync::{Notify, watch};

/// How often subscribers are told of a status that changed only because time passed.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_POLL: Duration = Duration::from_millis(5);
const LAPSED: &str = "cannot renew the lease in the store";

/// This process's part in an election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// No leader is known, or this process is handing over.
    Vacant,
    /// This process leads.
    Leader,
    /// This process led and could not renew its lease in time. Another one may lead by now.
    Lapsed,
    /// Another process leads, at this [`Lease::address`](crate::election::Lease::address).
    Standby(Arc<str>),
}

impl Role {
    /// The `index`-th port of the other process that leads; 0 is its HTTP port.
    #[must_use]
    pub fn leader_addr(&self, index: usize) -> Option<SocketAddr> {
        let Role::Standby(address) = self else { return None };
        address.split(' ').nth(index)?.parse().ok()
    }
}

/// A role, and whether the store has confirmed it recently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The last known role.
    pub role: Role,
    /// Why the role cannot be relied on. The process is not ready while this is set.
    pub problem: Option<&'static str>,
}

impl Status {
    /// What `/-/ready` reports; `None` for the leader, which reports its own state.
    #[must_use]
    pub fn condition(&self) -> Option<Condition> {
        Some(match (self.problem, &self.role, self.role.leader_addr(0)) {
            (Some(problem), ..) => Condition::NotReady(problem.to_owned()),
            (None, Role::Leader, _) => return None,
            (None, _, Some(leader)) => Condition::Standby(format!("forwarding to the leader at {leader}")),
            (None, _, None) => Condition::Standby("waiting for a leader".to_owned()),
        })
    }

    /// The [`State`] that is closest to [`Status::condition`].
    #[must_use]
    pub fn state(&self) -> Option<State> {
        match self.problem {
            Some(problem) => Some(State::Starting(problem)),
            None => (self.role != Role::Leader).then(|| State::Degraded("standby".into())),
        }
    }
}

/// A handle to an election. Cheap to clone.
#[derive(Clone)]
pub struct Leadership(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    /// When this process's lease ends; 0 outside a term.
    held_until: AtomicU64,
    confirmed: watch::Sender<Confirmed>,
    published: watch::Sender<Status>,
    in_flight: AtomicUsize,
    has_standby: AtomicBool,
    is_retired: AtomicBool,
    refresh: Notify,
    resignation: watch::Sender<Resignation>,
}

/// What the election last learned from the store.
struct Confirmed {
    role: Role,
    until: Mono,
    /// The problem to report after `until`.
    problem: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Resignation {
    None,
    Requested,
    Done,
}

/// Permission to serve one request as the leader. A hand-over waits until it is dropped.
#[must_use = "hold it until the response is ready"]
pub struct LeaderPermit<'a>(&'a Leadership);

impl Drop for LeaderPermit<'_> {
    fn drop(&mut self) {
        self.0.0.in_flight.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Leadership {
    /// A handle for an election that has not begun.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Leadership {
        let problem = "the lease has not been read yet";
        Leadership(Arc::new(Shared {
            clock,
            held_until: AtomicU64::new(0),
            confirmed: watch::Sender::new(Confirmed { role: Role::Vacant, until: Mono(0), problem }),
            published: watch::Sender::new(Status { role: Role::Vacant, problem: Some(problem) }),
            in_flight: AtomicUsize::new(0),
            has_standby: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            refresh: Notify::new(),
            resignation: watch::Sender::new(Resignation::None),
        }))
    }

    /// Whether this process holds an unexpired lease, so that no other one leads. Cheap enough for every cache hit.
    #[inline]
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.clock.coarse().0 < self.0.held_until.load(Ordering::Acquire)
    }

    /// The status at this instant.
    #[must_use]
    pub fn status(&self) -> Status {
        let confirmed = self.0.confirmed.borrow();
        if confirmed.role == Role::Leader && !self.is_held() {
            self.refresh();
            return Status { role: Role::Lapsed, problem: Some(LAPSED) };
        }
        let is_current = confirmed.role == Role::Leader || self.0.clock.coarse() < confirmed.until;
        Status { role: confirmed.role.clone(), problem: (!is_current).then_some(confirmed.problem) }
    }

    /// Notifies of changes. The value may lag: decide on a request by [`Leadership::status`].
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Status> {
        self.0.published.subscribe()
    }

    /// Admits a request if this process leads and is not handing over.
    #[must_use]
    pub fn admit(&self) -> Option<LeaderPermit<'_>> {
        // Counted first, so that a hand-over either sees the request or is seen by it.
        self.0.in_flight.fetch_add(1, Ordering::SeqCst);
        let permit = LeaderPermit(self);
        (self.status().role == Role::Leader).then_some(permit)
    }

    /// Makes the election go to the store now instead of at its next interval.
    pub fn refresh(&self) {
        self.0.refresh.notify_one();
    }

    /// Records whether another process could take over. If so, a leader hands over before it drains.
    pub fn set_has_standby(&self, has_standby: bool) {
        self.0.has_standby.store(has_standby, Ordering::Relaxed);
    }

    /// Releases the lease for good, so that the next leader need not wait for it to expire. Call it after draining.
    pub async fn resign(&self) {
        self.advance(Resignation::Requested);
        self.reached(Resignation::Done).await;
    }

    pub(crate) fn has_standby(&self) -> bool {
        self.0.has_standby.load(Ordering::Relaxed)
    }

    /// Records that the election has ended for good, so that no leader is worth waiting for.
    pub(crate) fn retire(&self) {
        self.0.is_retired.store(true, Ordering::Release);
        self.set_role(Role::Vacant, None);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.0.is_retired.load(Ordering::Acquire)
    }

    pub(crate) fn hold_until(&self, until: Mono) {
        self.0.held_until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// When the lease ends or ended; `None` outside a term.
    pub(crate) fn held_until(&self) -> Option<Mono> {
        Some(Mono(self.0.held_until.load(Ordering::Acquire))).filter(|until| until.0 != 0)
    }

    /// Like [`Leadership::hold_until`], but does nothing outside a term.
    pub(crate) fn extend_term(&self, until: Mono) {
        let extend = |held: u64| (held != 0).then_some(held.max(until.0));
        _ = self.0.held_until.fetch_update(Ordering::AcqRel, Ordering::Acquire, extend);
        self.publish();
    }

    pub(crate) fn end_term(&self) {
        self.0.held_until.store(0, Ordering::Release);
    }

    /// Sets the role. With `until`, the store has confirmed it.
    pub(crate) fn set_role(&self, role: Role, until: Option<Mono>) {
        self.0.confirmed.send_modify(|confirmed| {
            confirmed.role = role;
            confirmed.until = until.unwrap_or(confirmed.until);
        });
        self.publish();
    }

    pub(crate) fn set_problem(&self, problem: &'static str) {
        self.0.confirmed.send_modify(|confirmed| confirmed.problem = problem);
        self.publish();
    }

    fn publish(&self) {
        let status = self.status();
        self.0.published.send_if_modified(|old| std::mem::replace(old, status.clone()) != status);
    }

    /// Publishes expiries, also while the election waits for a silent store. Never returns.
    pub(crate) async fn publish_expiries(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            self.publish();
        }
    }

    /// Waits until no [`LeaderPermit`] is left.
    pub(crate) async fn idle(&self) {
        while self.0.in_flight.load(Ordering::SeqCst) > 0 {
            tokio::time::sleep(IDLE_POLL).await;
        }
    }

    pub(crate) async fn refresh_requested(&self) {
        self.0.refresh.notified().await;
    }

    pub(crate) async fn resignation_requested(&self) {
        self.reached(Resignation::Requested).await;
    }

    pub(crate) fn finish_resignation(&self) {
        self.advance(Resignation::Done);
    }

    fn advance(&self, to: Resignation) {
        self.0.resignation.send_modify(|resignation| *resignation = to.max(*resignation));
    }

    async fn reached(&self, step: Resignation) {
        drop(self.0.resignation.subscribe().wait_for(|resignation| *resignation >= step).await);
    }
}
