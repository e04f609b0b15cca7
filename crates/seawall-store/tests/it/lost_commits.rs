//! Promotions and restores on real servers, as an ordinary database user: when a new history starts, and when not.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use seawall_policy::Clock;
use seawall_store::{Freshness, Outdated, ReadError, Server, ShardSet, WriteOutcome, adopt};
use seawall_testkit::needs;
use seawall_testkit::servers::pgbouncer::PgBouncer;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually};
use tokio::time::timeout;

use crate::databases::{FakeRegistry, open, open_error};
use crate::support::{Client, Engine, ITEMS, TABLES, TestClock, increment, insert, items};

/// A primary with the database `app`, and its asynchronous standby `s1`.
async fn pair() -> (Cluster, Cluster) {
    let primary = Cluster::start_new(&[]).await.unwrap();
    primary.psql(b"CREATE ROLE app LOGIN; CREATE DATABASE app OWNER app;").unwrap();
    let standby = primary.start_standby("s1", &["seawall.standby_name=s1"]).await.unwrap();
    (primary, standby)
}

fn url(hosts: &[SocketAddr]) -> String {
    let hosts: Vec<String> = hosts.iter().map(SocketAddr::to_string).collect();
    format!("postgres://app@{}/app", hosts.join(","))
}

/// A process whose URL lists these servers.
fn process(servers: &[&Cluster]) -> Engine {
    Engine::on(Some(url(&servers.iter().map(|server| server.address()).collect::<Vec<_>>())), 1)
}

async fn until_replicated(primary: &Cluster, standby: &Cluster) {
    let (primary, standby) = (Client::new(&primary.url()), Client::new(&standby.url()));
    // A commit, which also writes out the asynchronous ones before it.
    primary.run("SELECT pg_logical_emit_message(true, '', '')").unwrap();
    let end = primary.number("SELECT (pg_current_wal_flush_lsn() - '0/0')::int8");
    let replayed = "SELECT (pg_last_wal_replay_lsn() - '0/0')::int8";
    eventually("the standby has caught up", async || standby.number(replayed) >= end).await;
}

/// Stops the standby once it has everything so far.
async fn detach(primary: &Cluster, standby: &mut Cluster) {
    until_replicated(primary, standby).await;
    standby.crash().await.unwrap();
}

async fn fail_over_to_detached(primary: &mut Cluster, standby: &mut Cluster) {
    primary.crash().await.unwrap();
    standby.start().await.unwrap();
    standby.promote();
}

/// Waits until the process has noticed a loss, and opens its set again.
async fn reopen(e: &Engine) -> ShardSet {
    assert_eq!(timeout(HANG, e.files.outdated("test")).await, Ok(Outdated::Diverged));
    e.files.open("test", 1, TABLES).unwrap()
}

/// Writes with an idempotency key until the write commits or the set is outdated. Returns whether it committed.
async fn try_commit(e: &Engine, key: u64) -> bool {
    let mut is_committed = false;
    eventually("the write is settled", async || {
        is_committed = matches!(e.write(increment(key)).await, WriteOutcome::Committed { .. });
        is_committed || e.set.outdated().is_some()
    })
    .await;
    is_committed
}

/// One address that leads to changing servers, like a virtual IP.
struct VirtualAddress {
    address: SocketAddr,
    route: Arc<Mutex<Route>>,
}

#[derive(Default)]
struct Route {
    target: Option<SocketAddr>,
    open: Vec<TcpStream>,
}

impl VirtualAddress {
    fn to(server: &Cluster) -> VirtualAddress {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let this = VirtualAddress { address: listener.local_addr().unwrap(), route: Arc::default() };
        this.switch(Some(server));
        let route = Arc::downgrade(&this.route);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(route) = route.upgrade() else { return };
                let mut route = route.lock().unwrap();
                let Some(Ok(server)) = route.target.map(TcpStream::connect) else { continue };
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    to.set_nodelay(true).unwrap();
                    thread::spawn(move || drop((io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both))));
                }
                route.open.push(client);
            }
        });
        this
    }

    fn switch(&self, server: Option<&Cluster>) {
        let mut route = self.route.lock().unwrap();
        route.target = server.map(Cluster::address);
        route.open.drain(..).for_each(|client| drop(client.shutdown(Shutdown::Both)));
    }

    fn url(&self) -> String {
        url(&[self.address])
    }
}

#[tokio::test]
async fn lost_write_starts_one_new_history_before_anything_is_served() {
    needs!(POSTGRES);
    let (mut primary, mut standby) = pair().await;
    let [writer, other] = [(); 2].map(|()| process(&[&primary, &standby]));
    writer.commit(insert(1)).await;
    detach(&primary, &mut standby).await;
    writer.commit(insert(2)).await;
    fail_over_to_detached(&mut primary, &mut standby).await;

    // This one may have seen nothing that was lost.
    assert!(other.shard().read(Freshness::Primary, &ITEMS, vec![]).await.is_err());
    assert!(!try_commit(&other, 1).await && !try_commit(&writer, 2).await);
    let sets = [reopen(&writer).await, reopen(&other).await, writer.other_process()];
    let history = sets[0].get(0).history();
    assert_ne!(history, 0);
    for set in &sets {
        assert_eq!((items(set.get(0)).await, set.get(0).history()), (vec![1], history));
        assert!(set.get(0).epoch() > writer.shard().epoch(), "older builds are fenced");
    }
    assert_eq!(writer.metric("seawall_store_history_changes_total"), 1.0);
    assert_eq!(
        Client::new(&url(&[standby.address()])).number("SELECT count(*) FROM test_0.counter"),
        Some(0)
    );
}

#[tokio::test]
async fn lost_claim_is_noticed_although_it_took_no_position() {
    needs!(POSTGRES);
    let (mut primary, mut standby) = pair().await;
    let e = process(&[&primary, &standby]);
    detach(&primary, &mut standby).await;
    e.shard().claim("guild").await.unwrap();
    fail_over_to_detached(&mut primary, &mut standby).await;
    assert_ne!(reopen(&e).await.get(0).history(), 0);
}

#[tokio::test]
async fn asynchronous_promotions_that_lose_nothing_keep_the_history() {
    needs!(POSTGRES);
    let (mut first, mut second) = pair().await;
    let third = second.start_standby("s2", &[]).await.unwrap();
    let [writer, bystander, stopped] = [(); 3].map(|()| process(&[&first, &second, &third]));
    stopped.commit(increment(1)).await;
    drop(stopped);
    let admin = Client::new(&url(&[first.address()]));
    let registered = "SELECT count(*) FROM test_0.sw_meta WHERE starts_with(name, 'server_process_')";
    eventually("the stopped process has left", async || admin.number(registered) == Some(2)).await;

    until_replicated(&first, &second).await;
    first.crash().await.unwrap();
    second.promote();
    assert!(try_commit(&writer, 2).await);
    until_replicated(&second, &third).await;
    second.crash().await.unwrap();
    third.promote();
    assert!(try_commit(&writer, 3).await && try_commit(&bystander, 4).await);
    assert_eq!((bystander.counter().await, writer.other_process().get(0).history()), (4, 0));
    assert_eq!(writer.metric("seawall_store_history_changes_total"), 0.0);
}

/// Whether a process can go on after a promotion during which the other one, which knows only the old primary, went
/// missing.
async fn survives_a_missing_process(synchronous_standby_names: &str) -> bool {
    let (mut primary, standby) = pair().await;
    let setting = format!("ALTER SYSTEM SET synchronous_standby_names = '{synchronous_standby_names}';");
    primary.psql(setting.as_bytes()).unwrap();
    primary.crash().await.unwrap();
    primary.start().await.unwrap();
    let (survivor, missing) = (process(&[&primary, &standby]), process(&[&primary]));
    missing.commit(increment(1)).await;
    until_replicated(&primary, &standby).await;
    primary.crash().await.unwrap();
    standby.promote();
    try_commit(&survivor, 2).await
}

#[tokio::test]
async fn missing_process_forces_a_new_history_after_an_asynchronous_promotion() {
    needs!(POSTGRES);
    assert!(!survives_a_missing_process("").await);
}

#[tokio::test]
async fn missing_process_does_not_matter_after_a_synchronous_promotion() {
    needs!(POSTGRES);
    assert!(survives_a_missing_process("s1").await);
}

async fn named_server() -> Cluster {
    let server = Cluster::start_new(&[]).await.unwrap();
    server.psql(b"CREATE ROLE app LOGIN; CREATE DATABASE app OWNER app;").unwrap();
    server.psql(b"ALTER ROLE app SET seawall.standby_name = 'db1'").unwrap();
    server
}

/// A server with a name, and a process that has saved what it has seen there and has then lost it.
async fn with_saved_evidence() -> (Cluster, Engine) {
    let server = named_server().await;
    let address = VirtualAddress::to(&server);
    let e = Engine::on(Some(address.url()), 1);
    e.commit(increment(1)).await;
    eventually("the evidence is saved", async || e.data().join("witness/test_0").exists()).await;
    address.switch(None);
    (server, e)
}

fn history_after_restart(e: &Engine, server: &Cluster) -> u64 {
    e.open(Some(&url(&[server.address()])), TABLES).unwrap().get(0).history()
}

#[tokio::test]
async fn power_cut_keeps_the_history_although_the_timeline_rises() {
    needs!(POSTGRES);
    let (mut server, e) = with_saved_evidence().await;

    // Patroni starts it as a standby, and promotes it.
    let data = server.psql(b"SHOW data_directory").unwrap();
    std::fs::write(format!("{}/standby.signal", data.trim()), "").unwrap();
    server.crash().await.unwrap();
    server.start().await.unwrap();
    server.promote();
    assert_eq!(history_after_restart(&e, &server), 0);
}

#[tokio::test]
async fn recovery_to_a_point_in_time_is_not_taken_for_a_power_cut() {
    needs!(POSTGRES);
    let (server, e) = with_saved_evidence().await;

    let target = ["recovery_target_name=earlier", "recovery_target_action=promote"];
    let copy = server.start_standby("copy", &target).await.unwrap();
    server.psql(b"SELECT pg_create_restore_point('earlier'); CREATE TABLE later ();").unwrap();
    eventually("the copy is promoted", async || {
        copy.psql(b"SELECT pg_is_in_recovery()").is_ok_and(|output| output == "f\n")
    })
    .await;
    assert_ne!(history_after_restart(&e, &copy), 0);
}

#[tokio::test]
async fn restore_after_a_clean_stop_is_noticed_although_it_loses_only_the_last_commit() {
    needs!(POSTGRES);
    let server = named_server().await;
    let mut e = Engine::on(Some(url(&[server.address()])), 1);
    e.commit(increment(1)).await;
    let copy = server.start_standby("copy", &[]).await.unwrap();
    copy.promote();
    eventually("the evidence is saved", async || e.data().join("witness/test_0").exists()).await;

    e.commit(increment(1)).await;
    // Closes the shard, and keeps the data directory.
    let other = Engine::new(1);
    e.set = other.set;
    e.files = other.files;
    assert_ne!(history_after_restart(&e, &copy), 0);
}

#[tokio::test]
async fn late_process_behind_a_pooler_finds_its_loss_under_reused_positions() {
    needs!(PGBOUNCER);
    let (mut primary, mut standby) = pair().await;
    let [near, far] = [(); 2].map(|()| VirtualAddress::to(&primary));
    let database = format!("[databases]\napp = host=127.0.0.1 port={} user=app", far.address.port());
    let pooler = PgBouncer::start(&primary, &["server_login_retry = 0", &database]).await.unwrap();
    let early = Engine::on(Some(near.url()), 1);
    detach(&primary, &mut standby).await;
    near.switch(None);
    // Neither the standby nor the other process ever hears of this one.
    let late = Engine::on(Some(pooler.url("app")), 1);
    late.commit(insert(1)).await;
    fail_over_to_detached(&mut primary, &mut standby).await;
    near.switch(Some(&standby));
    for key in 0..3 {
        assert!(try_commit(&early, key).await);
    }

    far.switch(Some(&standby));
    assert!(!try_commit(&late, 9).await);
    let history = reopen(&late).await.get(0).history();
    assert_ne!(history, 0);
    assert_eq!(reopen(&early).await.get(0).history(), history);
}

#[tokio::test]
async fn former_primary_at_the_same_address_is_never_used() {
    needs!(POSTGRES);
    let (mut primary, standby) = pair().await;
    let address = VirtualAddress::to(&primary);
    let e = Engine::on(Some(address.url()), 1);
    until_replicated(&primary, &standby).await;
    primary.crash().await.unwrap();
    standby.promote();
    address.switch(Some(&standby));
    assert!(try_commit(&e, 1).await);

    primary.start().await.unwrap();
    address.switch(Some(&primary));
    eventually("the refusal names the cause", async || {
        let error = e.shard().read(Freshness::Primary, &ITEMS, vec![]).await.unwrap_err();
        matches!(error, ReadError::Engine(text) if text.contains("former primary"))
    })
    .await;
    assert!(!matches!(e.write_within(insert(1), 300).await, WriteOutcome::Committed { .. }));
    assert_eq!(Client::new(&url(&[primary.address()])).number("SELECT count(*) FROM test_0.item"), Some(0));
    address.switch(Some(&standby));
    assert!(try_commit(&e, 2).await);
}

#[tokio::test]
async fn restore_while_stopped_passes_the_shard_map_and_a_wrong_copy_needs_adoption() {
    needs!(POSTGRES);
    let (primary, mut in_place) = pair().await;
    let (address, registry) = (VirtualAddress::to(&primary), FakeRegistry::default());
    let history_at = |url: &str| open(&[url], registry.maps(), 1).unwrap().get(0).history();
    assert_eq!(history_at(&address.url()), 0);
    let elsewhere = primary.start_standby("s2", &[]).await.unwrap();
    detach(&primary, &mut in_place).await;
    elsewhere.promote();
    let clock: Arc<dyn Clock> = TestClock::new();
    let adopt = |url: &str| {
        let server = Server::parse(url, None).unwrap();
        let adopted = thread::scope(|scope| scope.spawn(|| adopt(&server, &["test"], &clock)).join());
        assert_eq!(adopted.unwrap().unwrap(), ["test_0"]);
    };
    // Both copies are now older than an epoch in the map.
    adopt(&address.url());
    let first = history_at(&address.url());

    in_place.start().await.unwrap();
    in_place.promote();
    address.switch(Some(&in_place));
    let second = history_at(&address.url());
    assert_eq!(history_at(&address.url()), second);
    address.switch(Some(&primary));
    assert!(open_error(&[&address.url()], registry.maps(), 1).contains("is an old copy"));

    let copy = url(&[elsewhere.address()]);
    assert!(open_error(&[&copy], registry.maps(), 1).contains("seawall store adopt"));
    adopt(&copy);
    let third = history_at(&copy);
    assert!(0 < first && first < second && second < third, "{first} {second} {third}");
}

#[tokio::test]
async fn copy_in_another_database_has_a_new_history_and_a_restart_has_not() {
    needs!(POSTGRES);
    let mut server = Cluster::start_new(&[]).await.unwrap();
    server.psql(b"CREATE ROLE app LOGIN; CREATE DATABASE app OWNER app;").unwrap();
    // As on some managed servers.
    server
        .psql(b"\\connect app\nREVOKE ALL ON FUNCTION pg_control_system, pg_walfile_name FROM PUBLIC")
        .unwrap();
    let e = process(&[&server]);
    e.commit(increment(1)).await;
    let id = e.shard().database_id(HANG).await.unwrap().unwrap();
    server.crash().await.unwrap();
    server.start().await.unwrap();
    assert!(try_commit(&e, 2).await);
    drop(e);
    eventually("it is copied", async || server.psql(b"CREATE DATABASE copy TEMPLATE app OWNER app").is_ok())
        .await;
    assert_eq!(process(&[&server]).shard().history(), 0);
    let copy = Engine::on(Some(format!("postgres://app@{}/copy", server.address())), 1);
    assert_ne!(copy.shard().history(), 0);
    assert_ne!(copy.shard().database_id(HANG).await.unwrap().unwrap(), id);
    assert_eq!(process(&[&server]).shard().database_id(HANG).await.unwrap(), Some(id));
    assert_eq!(copy.counter().await, 2);
}
