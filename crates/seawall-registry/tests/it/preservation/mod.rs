//! Self-preservation on real servers. Each case runs with a protection and without it.

mod fleet;

use std::time::Duration;

use futures_util::future::join_all;
use seawall_registry::preservation::{Config, Mode};
use seawall_testkit::wait::eventually;
use serde_json::json;

use fleet::{Fleet, INTERVAL, SIZE, STATUS, TTL, ZONE};

const PASSING: &str = "?passing";

/// What counts as an eviction.
#[derive(Clone, Copy)]
struct Eviction {
    /// The query that no longer lists an evicted instance.
    query: &'static str,
    /// Seconds from the last heartbeat until it has happened.
    after: u64,
}

const CRITICAL: Eviction = Eviction { query: PASSING, after: TTL + INTERVAL };
/// After a minute in critical state, at the next round of 30 s.
const DEREGISTERED: Eviction = Eviction { query: "", after: TTL + 91 };

#[derive(Debug, Clone, Copy)]
enum OwnFault {
    Pause,
    Restart,
    LeaderChange,
}

fn config(mode: Mode) -> Config {
    Config { mode, ..Config::default() }
}

async fn silent_zone_and_one_dead_instance(mode: Mode, Eviction { query, after }: Eviction) -> Fleet {
    let mut fleet = Fleet::start(config(mode), 1).await;
    fleet.silent.extend(ZONE.chain([20]));
    fleet.run(after).await;
    fleet.expect_missing(query, ZONE.filter(|_| mode == Mode::Off).chain([20])).await;
    fleet
}

async fn killed_zone(mode: Mode, Eviction { query, after }: Eviction) {
    // The maximum hold never ends, so only probes can release them: one per window.
    let (window, hold_max) = (Duration::from_secs(1), Duration::from_secs(86_400));
    let mut fleet = Fleet::start(Config { window, hold_max, ..config(mode) }, 1).await;
    fleet.kill_zone();
    fleet.run(after).await;
    eventually("the zone is evicted", async || {
        fleet.run(1).await;
        fleet.missing(query).await.into_iter().eq(ZONE)
    })
    .await;
    assert_eq!(fleet.server().metric("self_preservation_entries_total"), 1);
}

async fn scale_in(mode: Mode, Eviction { query, after }: Eviction) {
    let mut fleet = Fleet::start(config(mode), 1).await;
    for number in 0..SIZE / 2 {
        fleet.server().put_ok(&format!("/v1/agent/service/deregister/{number}"), "").await;
    }
    fleet.silent.extend(0..=SIZE / 2);
    fleet.run(after).await;
    fleet.expect_missing(query, 0..=SIZE / 2).await;
    assert_eq!(fleet.server().metric("self_preservation_entries_total"), 0);
}

/// A zone is silent since before the fault, and two other clients are slow to come back after it.
async fn own_fault(fault: OwnFault, mode: Mode, Eviction { query, after }: Eviction) {
    let servers = if matches!(fault, OwnFault::LeaderChange) { 3 } else { 1 };
    let mut fleet = Fleet::start(config(mode), servers).await;
    fleet.silent.extend(ZONE);
    fleet.run(TTL + 1).await;
    let before = fleet.list(PASSING).await;
    match fault {
        OwnFault::Pause => fleet.pause(Duration::from_secs(120)).await,
        OwnFault::Restart => fleet.restart().await,
        OwnFault::LeaderChange => fleet.change_leader().await,
    }
    assert_eq!(fleet.list(PASSING).await, before, "{fault:?} changes no status and no mark");
    fleet.silent.extend([20, 21]);
    fleet.run(after + INTERVAL).await;
    if mode == Mode::Off {
        return fleet.expect_missing(query, ZONE.chain([20, 21])).await;
    }
    assert_eq!(fleet.missing(query).await, [0; 0], "{fault:?}");
    for server in &fleet.servers {
        assert_eq!(server.get(STATUS).await.json()["Held"], 14, "{fault:?}");
    }
    fleet.silent.clear();
    fleet.run(INTERVAL).await;
    assert_eq!(fleet.list(PASSING).await.iter().filter(|(_, is_stale)| !is_stale).count(), SIZE);
}

async fn own_faults(mode: Mode, eviction: Eviction) {
    let faults = [OwnFault::Pause, OwnFault::Restart, OwnFault::LeaderChange];
    join_all(
        faults.into_iter().flat_map(|fault| [mode, Mode::Off].map(|mode| own_fault(fault, mode, eviction))),
    )
    .await;
}

async fn total_loss(mode: Mode, Eviction { query, after }: Eviction) -> Fleet {
    let mut fleet = Fleet::start(config(mode), 1).await;
    fleet.silent.extend(0..SIZE);
    fleet.run(after).await;
    fleet.expect_missing(query, (0..SIZE).filter(|_| mode == Mode::Off)).await;
    fleet
}

#[tokio::test]
async fn full_mode_keeps_a_silent_zone_marked_and_listed_last() {
    let case = |mode| silent_zone_and_one_dead_instance(mode, CRITICAL);
    let (fleet, _) = tokio::join!(case(Mode::Full), case(Mode::Off));
    let (server, listed) = (fleet.server(), fleet.list(PASSING).await);
    assert!(listed.iter().all(|(number, is_stale)| ZONE.contains(number) == *is_stale), "{listed:?}");
    assert!(listed.is_sorted_by_key(|(_, is_stale)| is_stale), "{listed:?}");
    let group = &server.get(STATUS).await.json()["Groups"][0];
    assert_eq!(json!([group["Kind"], group["Name"], group["Held"]]), json!(["zone", "a", 12]));
    let metrics =
        [r#"self_preservation_groups{kind="zone"}"#, "self_preservation_held", "checks_expired_total"];
    assert_eq!(metrics.map(|name| server.metric(name)), [1, 12, 1]);

    // What a client says takes effect at once.
    server.put_ok("/v1/agent/check/fail/service:0", "").await;
    server.put_ok("/v1/agent/service/deregister/1", "").await;
    server.put_ok("/v1/agent/check/pass/service:2", "").await;
    assert_eq!(fleet.missing(PASSING).await, [0, 1, 20]);
    assert!(fleet.list(PASSING).await.contains(&(2, false)));
}

#[tokio::test]
async fn full_mode_evicts_a_killed_zone_and_ignores_a_scale_in() {
    tokio::join!(killed_zone(Mode::Full, CRITICAL), scale_in(Mode::Full, CRITICAL));
}

#[tokio::test]
async fn full_mode_evicts_nothing_after_a_pause_a_restart_or_a_leader_change() {
    own_faults(Mode::Full, CRITICAL).await;
}

#[tokio::test]
async fn full_mode_keeps_the_whole_list_after_a_total_loss_until_it_is_released() {
    let (mut fleet, _) = tokio::join!(total_loss(Mode::Full, CRITICAL), total_loss(Mode::Off, CRITICAL));
    assert!(fleet.list(PASSING).await.iter().all(|(_, is_stale)| *is_stale));
    assert_eq!(fleet.server().put(&format!("{STATUS}/release"), "").await.json()["Active"], false);
    fleet.run(3).await;
    assert_eq!(fleet.missing(PASSING).await.len(), SIZE * 15 / 100);
    assert_eq!(fleet.server().metric(r#"self_preservation_exits_total{reason="operator"}"#), 1);
}

#[tokio::test]
async fn sessions_end_on_time_although_their_check_is_held() {
    let mut fleet = Fleet::start(config(Mode::Full), 1).await;
    let bound_to = |number: usize| json!({ "Checks": [format!("service:{number}")] }).to_string();
    fleet.server().session(&bound_to(0)).await;
    let alive = fleet.server().session(&bound_to(20)).await;
    fleet.silent.extend(ZONE);
    fleet.run(TTL).await;
    fleet.server().session(&bound_to(1)).await;
    fleet.run(1).await;
    assert_eq!(fleet.missing(PASSING).await, [0; 0]);
    let sessions = fleet.server().get("/v1/session/list").await.json();
    assert_eq!((sessions.as_array().unwrap().len(), &sessions[0]["ID"]), (1, &json!(alive)));
}

/// The cases share a test because each has to simulate 100 s.
#[tokio::test]
async fn default_mode_only_delays_deregistration() {
    let silent_zone = async {
        let fleet = silent_zone_and_one_dead_instance(Mode::Auto, DEREGISTERED).await;
        assert!(fleet.missing(PASSING).await.into_iter().eq(ZONE.chain([20])));
        assert_eq!(fleet.server().get("/v1/health/state/critical").await.json()[0]["Output"], "TTL expired");
        fleet.server().put_ok(&format!("{STATUS}/release"), "").await;
        eventually("one more is deregistered", async || fleet.missing("").await.len() == 2).await;
    };
    let on_time = async {
        let mut fleet = Fleet::start(config(Mode::Auto), 1).await;
        fleet.silent.extend(0..SIZE);
        fleet.run(TTL).await;
        assert_eq!(fleet.list(PASSING).await, []);
    };
    tokio::join!(
        silent_zone,
        on_time,
        silent_zone_and_one_dead_instance(Mode::Off, DEREGISTERED),
        killed_zone(Mode::Auto, DEREGISTERED),
        scale_in(Mode::Auto, DEREGISTERED),
        total_loss(Mode::Auto, DEREGISTERED),
    );
}

#[tokio::test]
async fn default_mode_deregisters_nothing_after_a_pause_a_restart_or_a_leader_change() {
    own_faults(Mode::Auto, DEREGISTERED).await;
}
