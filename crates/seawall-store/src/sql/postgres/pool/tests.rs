//! Tests of the pool: probes, logins, idle connections and holds.

use std::collections::BTreeSet;
use std::net::TcpListener;

use rustix::process::{Pid, Signal, kill_process};
use seawall_net::clock::SystemClock;
use seawall_testkit::clock::TestClock;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::wait::eventually_blocking;

use super::*;

#[test]
fn timeout_spares_connections_that_respond() {
    needs!(POSTGRES);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let server = Server::parse(&format!("{}?connect_timeout=60", cluster.url()), None).unwrap();
    let stopped = TestClock::with_speed(0);
    let clock: Arc<dyn Clock> = stopped.clone();
    let pool = Arc::new(Pool::new(&server, 32, None, &clock, &Metrics::new()));
    let [mut silent, quiet, mut recent, busy] =
        [(); 4].map(|()| pool.checkout(("test", Access::Read), clock.now()).ok().unwrap());
    let spared = [&quiet, &recent, &busy].map(|lease| lease.driver.link.pid);

    let wait = async |_: &tokio_postgres::Client| {
        stopped.advance(limits::POLL_TIME_MAX);
        std::future::pending::<()>().await;
    };
    silent.with_client(wait, clock.now() + limits::POLL_TIME_MAX).unwrap_err();
    recent.execute("SELECT").unwrap();
    recent.release();
    quiet.release();
    silent.release();
    busy.release();

    assert_eq!(idle_after_probes(&pool), BTreeSet::from(spared));
}

/// A pool on a clock that stands still. Only a URL with several hosts holds calls, so it names `cluster` twice.
fn pool_that_holds(cluster: &Cluster) -> Arc<Pool> {
    let address = cluster.address();
    let url = format!("postgres://{USER}@{address},{address}/postgres?connect_timeout=60");
    let clock: Arc<dyn Clock> = TestClock::with_speed(0);
    Arc::new(Pool::new(&Server::parse(&url, None).unwrap(), 32, None, &clock, &Metrics::new()))
}

#[test]
fn shutdown_error_in_response_to_a_plain_statement_starts_a_hold() {
    needs!(POSTGRES);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let pool = pool_that_holds(&cluster);
    let mut session = pool.connect().unwrap();

    session.execute("SELECT 1 / 0").unwrap_err();
    assert!(pool.hold_left().is_zero());

    // The backend ends with the same error as in a shutdown.
    session.execute("SELECT pg_terminate_backend(pg_backend_pid())").unwrap_err();
    assert!(!pool.hold_left().is_zero());
}

#[test]
fn shutdown_error_on_a_discarded_connection_starts_a_hold() {
    needs!(POSTGRES);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let pool = pool_that_holds(&cluster);
    let checkout = || pool.checkout(("test", Access::Read), pool.clock.now()).ok().unwrap();

    checkout().release();
    pool.discard_all();
    assert!(pool.hold_left().is_zero());

    checkout().release();
    runtime.block_on(cluster.stop()).unwrap();
    pool.discard_all();
    assert!(!pool.hold_left().is_zero());
}

#[test]
fn shutdown_error_in_response_to_a_probe_starts_a_hold() {
    needs!(POSTGRES);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let pool = pool_that_holds(&cluster);
    let lease = pool.checkout(("test", Access::Read), pool.clock.now()).ok().unwrap();
    let backend = Pid::from_raw(lease.driver.link.pid.unwrap()).unwrap();

    // The stopped backend gets the probe, and handles the termination before it can respond.
    kill_process(backend, Signal::STOP).unwrap();
    eventually_blocking("the backend has stopped", || {
        std::fs::read_to_string(format!("/proc/{}/stat", backend.as_raw_pid())).unwrap().contains(") T ")
    });
    lease.release_after_timeout();
    kill_process(backend, Signal::TERM).unwrap();
    kill_process(backend, Signal::CONT).unwrap();

    assert!(idle_after_probes(&pool).is_empty());
    assert!(!pool.hold_left().is_zero());
}

fn idle_after_probes(pool: &Pool) -> BTreeSet<Option<i32>> {
    eventually_blocking("the probes have ended", || {
        pool.close_idle();
        pool.lock().probes.is_empty()
    });
    pool.lock().idle.iter().map(|(session, _)| session.driver.link.pid).collect()
}

#[test]
fn late_connection_is_reused_only_if_it_responds_soon() {
    needs!(POSTGRES);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let server = Server::parse(&format!("{}?connect_timeout=60", cluster.url()), None).unwrap();
    let stopped = TestClock::with_speed(0);
    let clock: Arc<dyn Clock> = stopped.clone();
    let pool = Arc::new(Pool::new(&server, 32, None, &clock, &Metrics::new()));
    let checkout = || pool.checkout(("test", Access::Read), clock.now()).ok().unwrap();
    let time_out = || {
        let mut lease = checkout();
        let pid = lease.driver.link.pid;
        lease.execute("SET statement_timeout = 0").unwrap();
        lease.execute_by("SELECT pg_advisory_xact_lock(1)", clock.now()).unwrap_err();
        lease.release_after_timeout();
        assert_eq!(pool.lock().probes.len(), 1);
        pid
    };
    let mut blocker = checkout();
    blocker.execute("SELECT pg_advisory_lock(1)").unwrap();

    let overtaken = time_out();
    assert_ne!(checkout().driver.link.pid, overtaken);
    assert!(idle_after_probes(&pool).is_empty());

    time_out();
    stopped.advance(limits::STATEMENT_TIME_MAX);
    assert!(idle_after_probes(&pool).is_empty());

    let slow = time_out();
    blocker.execute("SELECT pg_advisory_unlock(1)").unwrap();
    assert_eq!(idle_after_probes(&pool), BTreeSet::from([slow]));
    checkout().execute("SELECT").unwrap();
}

#[test]
fn surplus_connections_to_another_region_outlast_a_pause() {
    needs!(POSTGRES);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let server = Server::parse(&format!("{}?connect_timeout=60", cluster.url()), None).unwrap();
    let hosts = [("east".to_owned(), vec![cluster.address().to_string()])].into();
    let server = server.with_regions("west", &hosts, Some("east")).unwrap();
    let stopped = TestClock::with_speed(0);
    let clock: Arc<dyn Clock> = stopped.clone();
    let pool = Arc::new(Pool::new(&server, 32, None, &clock, &Metrics::new()));
    let burst = [(); limits::IDLE_CONNECTIONS_KEPT + 1]
        .map(|()| pool.checkout(("test", Access::Read), clock.now()).ok().unwrap());
    burst.into_iter().for_each(Lease::release);

    for (pause, surplus) in [(limits::SURPLUS_IDLE_MAX, 1), (limits::CONNECTION_IDLE_MAX, 0)] {
        stopped.advance(pause);
        pool.close_idle();
        assert_eq!(pool.lock().idle.len(), limits::IDLE_CONNECTIONS_KEPT + surplus);
    }
}

#[test]
fn surplus_connections_stay_only_under_load() {
    needs!(POSTGRES);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let server = Server::parse(&format!("{}?connect_timeout=60", cluster.url()), None).unwrap();
    let stopped = TestClock::with_speed(0);
    let clock: Arc<dyn Clock> = stopped.clone();
    let pool = Arc::new(Pool::new(&server, 32, None, &clock, &Metrics::new()));
    let checkout = || pool.checkout(("test", Access::Read), clock.now()).ok().unwrap();
    let idle_after = |pause, transactions| {
        stopped.advance(pause);
        (0..transactions).for_each(|_| checkout().release());
        pool.close_idle();
        pool.lock().idle.len()
    };
    const BURST: usize = limits::IDLE_CONNECTIONS_KEPT + 2;
    let burst = || [(); BURST].map(|()| checkout()).into_iter().for_each(Lease::release);

    burst();
    assert_eq!(idle_after(limits::SURPLUS_IDLE_MAX, usage::BUSY_MIN), BURST);
    assert_eq!(idle_after(limits::SURPLUS_IDLE_MAX, usage::BUSY_MIN - 1), limits::IDLE_CONNECTIONS_KEPT);

    burst();
    assert_eq!(idle_after(limits::CONNECTION_IDLE_MAX, usage::BUSY_MIN), 1);
}

#[test]
fn checkout_starts_no_login_beyond_the_limit() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url =
        format!("postgres://app@{}/app?sslmode=disable&connect_timeout=60", listener.local_addr().unwrap());
    let server = Server::parse(&url, None).unwrap();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let pool = Arc::new(Pool::new(&server, 16, None, &clock, &Metrics::new()));
    let checkout = || pool.checkout(("test", Access::Read), clock.now()).err();

    // The second round needs the turns that the failed logins of the first gave back.
    for _ in 0..2 {
        thread::scope(|scope| {
            let _unanswered = [(); LOGINS_MAX].map(|()| {
                scope.spawn(checkout);
                listener.accept().unwrap()
            });
            assert!(matches!(checkout(), Some(CheckoutError::Busy)));
        });
    }
}
