//! Spreads a system's keys over its processes: each of 256 hash [ranges](Range) has one owner at a time.
//!
//! ```text
//!  store: layout and leases ◄── membership ──► view ◄── terms: claim, prepare, drain, end
//!                                               ▲
//!                              requests: route, call, forward
//! ```
//!
//! Each process holds one [lease](crate::lease) in each database. The live processes are placed on a ring with bounded
//! load, and a join, a drain or a failure moves only the share that must move (`layout`). The lease decides who owns a
//! range. An epoch, which each [`Term`] claims on the storage shards, decides whose writes commit.
//!
//! The registry takes no part: ownership needs only the store, without which an owner could not work anyway. So
//! the processes of all regions share one layout, in which a range prefers those in the home of its shard.

mod call;
mod clock;
mod databases;
mod expiry;
pub mod forward;
mod layout;
mod links;
mod membership;
mod merge;
mod packet_loss;
mod range;
mod read_lease;
mod readiness;
mod start;
mod table;
mod term;
mod terms;
mod view;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use seawall_net::access::Tokens;
use seawall_net::client::Client;
use seawall_net::host::{Fault, Host};
use seawall_net::ops::Condition;
use seawall_policy::placement::hash;
use seawall_policy::{Clock, Mono};
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::call::CallError;
use self::clock::ClusterClock;
use self::databases::Databases;
pub use self::layout::{Member, NUMBERS_DISTINCT};
use self::links::Links;
pub use self::range::{RANGES, Range};
pub use self::start::{Hooks, Settings};
pub use self::table::Statements;
use self::term::OwnLease;
pub use self::term::{Permit, Term};
pub use self::view::View;

/// The name of a response header with the [hash](hash::of) of an owner's address, in decimal.
pub const OWNER_HINT: &str = "seawall-owner";

/// Pause before a request is routed again, unless the view changes earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a request from another member waits for this process to learn that the range is its own.
const ARRIVAL_WAIT: Duration = Duration::from_millis(100);

/// Where a request for a range goes.
pub enum Route {
    /// This process serves it.
    Local(Permit),
    /// Another process does, as far as this one knows.
    Remote(Arc<Member>),
}

/// A handle to one system's ownership in this process. Cheap to clone.
#[derive(Clone)]
pub struct Ownership(Arc<Shared>);

struct Shared {
    /// In the first database.
    lease: Arc<OwnLease>,
    /// Set at the start.
    databases: OnceLock<Arc<Databases>>,
    /// Set at the start.
    region: OnceLock<Option<String>>,
    cluster_clock: Arc<ClusterClock>,
    tokens: Arc<Tokens>,
    key: String,
    client: Client,
    view: watch::Sender<View>,
    /// Never held while `view` is being locked.
    health: Mutex<Health>,
    links: Links,
    /// Wakes the membership loops.
    refresh: watch::Sender<()>,
    resignation: watch::Sender<Resignation>,
}

#[derive(Default)]
struct Health {
    /// What the system reports.
    is_healthy: bool,
    is_lossy: bool,
    has_seen_peers: bool,
    /// The databases whose last poll failed.
    failing_in: BTreeSet<usize>,
    /// The databases in which this process has left the ring for a healthier one.
    stepped_down_in: BTreeSet<usize>,
    cannot_claim: bool,
    /// The shard set is outdated, so this incarnation learns of no further owner.
    is_retired: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Resignation {
    None,
    Requested,
    Done,
}

impl Shared {
    fn lease_in(&self, database: usize) -> &Arc<OwnLease> {
        self.databases.get().map_or(&self.lease, |databases| &databases.all[database].lease)
    }

    fn leases(&self) -> impl Iterator<Item = &Arc<OwnLease>> {
        self.databases.get().into_iter().flat_map(|databases| &databases.all).map(|database| &database.lease)
    }

    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ownership {
    /// A handle that knows no owner until [`Ownership::start`].
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn new(host: &Host) -> Result<Ownership, Fault> {
        Ok(Ownership(Arc::new(Shared {
            lease: Arc::new(OwnLease::new(host.clock.clone())),
            databases: OnceLock::new(),
            region: OnceLock::new(),
            cluster_clock: Arc::new(ClusterClock::new(host.clock.clone())),
            tokens: host.node().tokens.clone(),
            key: seawall_net::random::hex_id()?,
            client: Client::for_peers(host),
            view: watch::Sender::new(View::new()),
            health: Mutex::new(Health { is_healthy: true, ..Health::default() }),
            links: Links::default(),
            refresh: watch::Sender::new(()),
            resignation: watch::Sender::new(Resignation::None),
        })))
    }

    /// The current view. It holds a lock, so drop it before an `.await` or another call to this handle.
    #[must_use]
    pub fn view(&self) -> watch::Ref<'_, View> {
        self.0.view.borrow()
    }

    /// Notifies of changes to the view and to [`Ownership::problem`]. The problem is sampled, so a brief one can begin
    /// and end without a notification: a subscriber that keeps it must also read it periodically.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<View> {
        self.0.view.subscribe()
    }

    /// Whether this process holds an unexpired lease in every database. Cheap enough for every cache hit.
    #[inline]
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.databases.get().is_some_and(|databases| databases.all.iter().all(|it| it.lease.is_held()))
    }

    /// Whether it holds one in any database.
    #[must_use]
    pub fn is_held_anywhere(&self) -> bool {
        self.0.leases().any(|lease| lease.is_held())
    }

    /// The host's clock, except that a wall time more than 5 s from that of most members is replaced by theirs.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.0.cluster_clock.clone()
    }

    /// When this process's lease in the first database ends or ended; `None` while it has none.
    #[must_use]
    pub fn held_until(&self) -> Option<Mono> {
        self.0.lease.until()
    }

    /// Where a request goes now. `None` while the range is changing hands here, or this process's lease has lapsed.
    #[must_use]
    pub fn route(&self, range: Range) -> Option<Route> {
        let view = self.view();
        match view.term(range) {
            Some(term) => term.admit().map(Route::Local),
            None => view.remote_owner(range).cloned().map(Route::Remote),
        }
    }

    /// If another process owns `range`, adds the header from which Seawall's balancer learns to send it the client's
    /// next request for the same path.
    pub fn add_hint(&self, range: Range, headers: &mut HeaderMap) {
        let view = self.view();
        let owner = view.remote_owner(range).and_then(|owner| owner.addr(0));
        if let Some(owner) = owner {
            headers.insert(OWNER_HINT, HeaderValue::from(hash::of(owner.to_string().as_bytes())));
        }
    }

    /// Like [`Ownership::route`], but waits for an owner until `deadline`.
    pub async fn locate(&self, range: Range, deadline: Mono) -> Option<Route> {
        loop {
            let route = self.route(range);
            if route.is_some() || self.is_unavailable(range) || !self.before_retry(deadline).await {
                return route;
            }
        }
    }

    /// Admits a request that another member has sent here. The sender may be the first to know of a move, so this
    /// waits briefly for the range. After `None`, refuse the request: it is never passed on.
    pub async fn admit_forwarded(&self, range: Range) -> Option<Permit> {
        let admit = || self.view().term(range).and_then(Term::admit);
        let (mut permit, mut deadline) = (admit(), None);
        while permit.is_none()
            && self.before_retry(*deadline.get_or_insert(self.0.lease.clock.now() + ARRIVAL_WAIT)).await
        {
            permit = admit();
        }
        permit
    }

    /// Call it after an owner has refused a request or was not reached. Reads the layout again and pauses briefly.
    /// Returns false if a retry is pointless: `deadline` has passed, or the shards are being reopened.
    pub async fn before_retry(&self, deadline: Mono) -> bool {
        let remaining = deadline.since(self.0.lease.clock.now());
        if remaining.is_zero() || self.0.health().is_retired {
            return false;
        }
        self.refresh();
        drop(timeout(remaining.min(RETRY_INTERVAL), self.subscribe().changed()).await);
        true
    }

    /// Reads the layout now instead of at the next interval.
    pub fn refresh(&self) {
        self.0.refresh.send_replace(());
    }

    /// Reports whether this process could do an owner's work. If not, it hands its ranges to members that could, and
    /// keeps them if there are none.
    pub fn set_healthy(&self, is_healthy: bool) {
        if std::mem::replace(&mut self.0.health().is_healthy, is_healthy) != is_healthy {
            self.refresh();
        }
    }

    /// [`Ownership::problem`], for `/-/ready`.
    #[must_use]
    pub fn condition(&self) -> Option<Condition> {
        self.problem().map(|problem| Condition::NotReady(problem.to_owned()))
    }

    /// Leaves for good, so that no successor need wait for the lease to expire. Call it after draining. The ranges have
    /// moved by then if there is another member: that begins when the system starts to stop.
    pub async fn resign(&self) {
        self.advance(Resignation::Requested);
        self.refresh();
        drop(self.0.resignation.subscribe().wait_for(|step| *step == Resignation::Done).await);
    }

    fn has_resigned(&self) -> bool {
        *self.0.resignation.borrow() >= Resignation::Requested
    }

    fn advance(&self, to: Resignation) {
        self.0.resignation.send_modify(|step| *step = to.max(*step));
    }
}
