//! Elections on a row in memory, with clocks that the test moves.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use seawall_cluster::election::{Candidate, Election, Lease};
use seawall_cluster::leadership::{Leadership, Role};
use seawall_cluster::lease::{RENEW, TTL, VALIDITY};
use seawall_net::host::Host;
use seawall_net::ops::Condition;
use seawall_policy::Wall;
use seawall_store::Position;
use seawall_testkit::clock::ManualClock;
use seawall_testkit::wait::{HANG, eventually};
use tokio::sync::watch;

const TICK: Duration = Duration::from_millis(1);

#[derive(Clone)]
pub(crate) struct Store {
    row: Arc<Mutex<Option<Lease>>>,
    pub(crate) clock: Arc<ManualClock>,
    is_local: bool,
}

/// One process's route to the store.
#[derive(Default)]
pub(crate) struct Route {
    pub(crate) is_cut: AtomicBool,
    /// Writes are applied, but reported as failed.
    loses_replies: AtomicBool,
    is_read_only: AtomicBool,
    is_ineligible: AtomicBool,
    write_time: Mutex<Duration>,
    terms: AtomicU32,
}

pub(crate) struct Fake(Store, Arc<Route>);

impl Fake {
    fn reach(&self) -> Result<std::sync::MutexGuard<'_, Option<Lease>>, &'static str> {
        if self.1.is_cut.load(Ordering::SeqCst) { Err("cut") } else { Ok(self.0.row.lock().unwrap()) }
    }
}

impl Candidate for Fake {
    type Term = ();
    type Error = &'static str;

    async fn read(&self) -> Result<Option<Lease>, &'static str> {
        Ok(self.reach()?.clone())
    }

    fn changes(&self) -> watch::Receiver<Position> {
        watch::channel(Position(0)).1
    }

    async fn swap(&self, new: &Lease, seen: Option<&Lease>) -> Result<bool, &'static str> {
        let mut row = self.reach()?;
        if self.1.is_read_only.load(Ordering::SeqCst) {
            return Err("read-only");
        }
        let is_unchanged = row.as_ref() == seen;
        if is_unchanged {
            *row = Some(new.clone());
        }
        self.0.clock.advance(*self.1.write_time.lock().unwrap());
        if self.1.loses_replies.load(Ordering::SeqCst) { Err("no reply") } else { Ok(is_unchanged) }
    }

    async fn delete(&self, holder: &str) -> Result<(), &'static str> {
        self.reach()?.take_if(|row| row.holder == holder);
        Ok(())
    }

    fn is_local(&self) -> bool {
        self.0.is_local
    }

    fn is_eligible(&self) -> bool {
        !self.1.is_ineligible.load(Ordering::SeqCst)
    }

    async fn begin_term(&self) -> Option<()> {
        self.1.terms.fetch_add(1, Ordering::SeqCst);
        Some(())
    }

    fn end_term(&self, (): (), _: bool) {}
}

pub(crate) struct Member {
    pub(crate) leadership: Leadership,
    pub(crate) route: Arc<Route>,
    pub(crate) host: Host,
}

impl Member {
    pub(crate) fn role(&self) -> Role {
        self.leadership.status().role
    }

    fn is_ready(&self) -> bool {
        !matches!(self.leadership.status().condition(), Some(Condition::NotReady(_)))
    }
}

impl Store {
    pub(crate) fn new() -> Store {
        Store { row: Arc::default(), clock: ManualClock::new(), is_local: false }
    }

    /// Adds a process that has polled once.
    pub(crate) async fn join(&self, address: &str) -> (Member, Election<Fake>) {
        let host = Host { clock: self.clock.clone(), ..seawall_testkit::host("test") };
        let (leadership, route) = (Leadership::new(host.clock.clone()), Arc::<Route>::default());
        let (fake, lease) = (Fake(self.clone(), route.clone()), Lease::new(address.to_owned()).unwrap());
        let mut election = Election::new("test", fake, lease, leadership.clone(), &host);
        election.poll().await;
        (Member { leadership, route, host }, election)
    }

    pub(crate) fn set_row(&self, holder: &str, address: &str, renewed_at: Wall) {
        let (holder, address) = (holder.to_owned(), address.to_owned());
        *self.row.lock().unwrap() = Some(Lease { holder, address, key: String::new(), renewed_at });
    }
}

#[tokio::test]
async fn leader_stops_without_a_timer_and_before_its_successor_begins() {
    let store = Store::new();
    let (a, mut a_election) = store.join("a").await;
    let (b, mut b_election) = store.join("b").await;
    store.clock.advance(VALIDITY - TICK);
    assert!(a.leadership.admit().is_some() && a.is_ready());
    store.clock.advance(TICK);
    assert!(a.leadership.admit().is_none() && !a.is_ready());
    b_election.poll().await;
    assert_eq!((a.role(), b.role()), (Role::Lapsed, Role::Standby("a".into())));
    store.clock.advance(TTL - VALIDITY);
    b_election.poll().await;
    a_election.poll().await;
    assert_eq!((a.role(), b.role()), (Role::Standby("b".into()), Role::Leader));
    assert!(a.is_ready());
}

#[tokio::test]
async fn slow_renewal_counts_from_before_it_was_sent() {
    let store = Store::new();
    let (a, mut election) = store.join("a").await;
    *a.route.write_time.lock().unwrap() = VALIDITY;
    election.poll().await;
    assert_eq!(a.role(), Role::Lapsed);
}

#[tokio::test]
async fn term_resumes_if_no_other_process_took_the_lease() {
    let store = Store::new();
    let (a, mut election) = store.join("a").await;
    for fault in [&a.route.is_cut, &a.route.loses_replies] {
        fault.store(true, Ordering::SeqCst);
        store.clock.advance(TTL * 10);
        election.poll().await;
        assert_eq!(a.role(), Role::Lapsed);
        fault.store(false, Ordering::SeqCst);
        election.poll().await;
        assert_eq!((a.role(), a.route.terms.load(Ordering::SeqCst)), (Role::Leader, 1));
    }
}

#[tokio::test]
async fn neither_an_old_timestamp_nor_another_machines_equal_address_ends_a_lease() {
    let store = Store::new();
    store.set_row("other@elsewhere", "127.0.0.1:7030", Wall(-3_600_000));
    let (b, _) = store.join("127.0.0.1:7030").await;
    assert!(matches!(b.role(), Role::Standby(_)));
}

#[tokio::test]
async fn restart_on_the_same_port_leads_at_once() {
    let store = Store::new();
    drop(store.join("a").await);
    assert_eq!(store.join("a").await.0.role(), Role::Leader);
}

#[tokio::test]
async fn standby_is_ready_only_with_a_live_leader_and_a_store() {
    let store = Store::new();
    let (_a, mut a_election) = store.join("a").await;
    let (b, mut b_election) = store.join("b").await;
    assert!(!b.is_ready(), "the holder may be dead");
    a_election.poll().await;
    b_election.poll().await;
    assert!(matches!(b.leadership.status().condition(), Some(Condition::Standby(_))));
    b.route.is_cut.store(true, Ordering::SeqCst);
    store.clock.advance(TTL);
    assert!(!b.is_ready());
    b.route.is_cut.store(false, Ordering::SeqCst);
    a_election.poll().await;
    b_election.poll().await;
    assert!(b.is_ready() && b.role() != Role::Leader);
}

#[tokio::test]
async fn stopping_leader_hands_over_and_leads_again_if_no_standby_does() {
    let store = Store::new();
    let (a, election) = store.join("a").await;
    a.host.tasks.critical("election", election.run());
    a.leadership.set_has_standby(true);
    a.host.tasks.stop(HANG);
    eventually("the lease is released", async || store.row.lock().unwrap().is_none()).await;
    assert!(a.leadership.admit().is_none());
    eventually("it leads again", async || {
        store.clock.advance(Duration::from_millis(100));
        a.role() == Role::Leader
    })
    .await;
    a.leadership.resign().await;
    assert!(store.row.lock().unwrap().is_none() && !a.leadership.is_held());
}

#[tokio::test]
async fn leader_that_can_only_read_a_local_store_serves_until_it_is_replaced() {
    let store = Store { is_local: true, ..Store::new() };
    let (a, election) = store.join("a").await;
    let (b, mut b_election) = store.join("b").await;
    a.route.is_read_only.store(true, Ordering::SeqCst);
    a.host.tasks.critical("election", election.run());
    store.clock.advance(TTL * 10);
    eventually("a read extends the lease", async || a.role() == Role::Leader).await;

    let mut takeover = Box::pin(b_election.poll());
    assert!((&mut takeover).now_or_never().is_none(), "the successor waits for the read lease to end");
    assert_eq!(store.row.lock().unwrap().as_ref().unwrap().address, "b");
    assert!(!b.leadership.is_held() && b.route.terms.load(Ordering::SeqCst) == 0);
    store.clock.advance(Duration::from_secs(1));
    assert!(!a.leadership.is_held());
    takeover.await;
    assert_eq!(b.role(), Role::Leader);
    eventually("the former leader follows", async || a.role() == Role::Standby("b".into())).await;
}

#[tokio::test]
async fn ineligible_leader_hands_over_only_to_an_eligible_standby() {
    let store = Store::new();
    let (mut members, mut elections) = (Vec::new(), Vec::new());
    for name in ["a", "b", "c"] {
        let (member, election) = store.join(name).await;
        member.route.is_ineligible.store(true, Ordering::SeqCst);
        members.push(member);
        elections.push(election);
    }
    let mut roles_after_polls = async || {
        for _ in 0..10 {
            store.clock.advance(RENEW);
            for election in &mut elections {
                election.poll().await;
            }
        }
        let terms = |member: &Member| member.route.terms.load(Ordering::SeqCst);
        members.iter().map(|member| (member.role(), terms(member))).collect::<Vec<_>>()
    };
    let follows = |leader: &str| Role::Standby(leader.into());
    assert_eq!(roles_after_polls().await, [(Role::Leader, 1), (follows("a"), 0), (follows("a"), 0)]);
    members[2].route.is_ineligible.store(false, Ordering::SeqCst);
    assert_eq!(roles_after_polls().await, [(follows("c"), 1), (follows("c"), 0), (Role::Leader, 1)]);
}
