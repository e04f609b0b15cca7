//! Ownership with shards in two databases, and with a wrong clock. Time runs, because the store's timeouts need it.

use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::ownership::{RANGES, Range, Term};
use seawall_policy::Clock;
use seawall_store::{RejectReason, Sql, WriteOutcome};
use seawall_testkit::clock::TestClock;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;

use crate::ownership::{Process, Store, assert_single_owners};

const ANY: Sql = Sql { name: "any", text: "DELETE FROM leader WHERE hk = $1 AND holder = ''" };

/// The terms that `process` serves for the ranges of `shard`.
fn terms(process: &Process, shard: u32) -> Vec<Arc<Term>> {
    let is_served =
        |term: &&Arc<Term>| term.is_held() && process.set.of(term.range().bounds().0).index() == shard;
    process.ownership.view().terms().filter(is_served).cloned().collect()
}

/// Waits until all of `live` are ready, and share the ranges of both shards with terms that satisfy `check`.
async fn settle(live: &[&Process], check: impl Fn(&Term) -> bool) {
    eventually("the ranges are shared", async || {
        assert_single_owners(live);
        let shares =
            Vec::from_iter(live.iter().flat_map(|process| [0, 1].map(|shard| terms(process, shard))));
        live.iter()
            .all(|process| process.ownership.problem().is_none() && process.ownership.view().is_settled())
            && shares.iter().all(|share| !share.is_empty())
            && shares.iter().flatten().filter(|term| check(term)).count() == RANGES
    })
    .await;
}

fn is_complete(term: &Term) -> bool {
    term.has_claimed(0) && term.has_claimed(1)
}

async fn two_of_each() -> ([Cluster; 2], Store, [Process; 2]) {
    let servers = [Cluster::start_new(&[]).await.unwrap(), Cluster::start_new(&[]).await.unwrap()];
    let store = Store::on_databases(servers.iter().map(Cluster::url).collect());
    let processes =
        [store.join_with("a", TestClock::new()).await, store.join_with("b", TestClock::new()).await];
    settle(&processes.each_ref(), is_complete).await;
    (servers, store, processes)
}

async fn survivor_takes_over_without(lost: u32) {
    let (mut servers, store, [a, b]) = two_of_each().await;
    let kept = 1 - lost;
    let former = terms(&b, kept).remove(0);
    servers[lost as usize].crash().await.unwrap();
    let thaw = b.freeze();

    eventually("the survivor serves the other shard", async || {
        terms(&a, kept).len() == RANGES / 2 && terms(&a, lost).is_empty() && a.ownership.problem().is_none()
    })
    .await;
    let current = a.ownership.view().term(former.range()).unwrap().clone();
    assert!(matches!(store.write(&a.set, kept, Some(&current), &ANY).await, WriteOutcome::Committed { .. }));
    let late = store.write(&b.set, kept, Some(&former), &ANY).await;
    assert!(matches!(late, WriteOutcome::Rejected(RejectReason::Fenced { .. })), "{late:?}");
    assert!(!a.ownership.is_unavailable(current.range()));

    servers[lost as usize].start().await.unwrap();
    settle(&[&a], is_complete).await;
    for term in [former, current] {
        let late = store.write(&a.set, lost, Some(&term), &ANY).await;
        assert!(matches!(late, WriteOutcome::Rejected(RejectReason::Fenced { .. })), "{late:?}");
    }
    drop(thaw);
    settle(&[&a, &b], is_complete).await;
}

#[tokio::test]
async fn survivor_takes_over_while_the_first_database_is_away() {
    needs!(POSTGRES);
    survivor_takes_over_without(0).await;
}

#[tokio::test]
async fn survivor_takes_over_while_the_second_database_is_away() {
    needs!(POSTGRES);
    survivor_takes_over_without(1).await;
}

#[tokio::test]
async fn first_database_decides_all_ranges_while_a_member_knows_no_other() {
    needs!(POSTGRES);
    let (servers, _store, [a, b]) = two_of_each().await;
    let run = |sql: &str| servers[0].psql(sql.as_bytes()).unwrap();
    let is_under_second_lease = |term: &Term| term.epoch() != term.fence(0).epoch;

    // As release 0.2.0 joins. The trigger renews its lease whenever another process does.
    run(r#"BEGIN; SELECT FROM test_0.sw_shard FOR UPDATE;
           CREATE FUNCTION renew() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
               UPDATE test_0.cluster_leases SET renewals = renewals + 1 WHERE holder = 'old'; RETURN NULL; END $$;
           CREATE TRIGGER renew AFTER UPDATE ON test_0.leader EXECUTE FUNCTION renew();
           INSERT INTO test_0.cluster_leases SELECT hk, 'old', 1 FROM test_0.leader;
           UPDATE test_0.leader SET version = version + 1, layout = replace(layout, '"members":[', '"members":[{"number":99,
               "holder":"old","address":"","key":"","is_healthy":false,"is_placed":false,"unreachable":[]},');
           COMMIT;"#);
    settle(&[&a, &b], |term| !is_under_second_lease(term)).await;

    run("DELETE FROM test_0.cluster_leases WHERE holder = 'old'");
    settle(&[&a, &b], |term| is_under_second_lease(term) == (term.range() >= Range::of(0))).await;
}

#[tokio::test]
async fn process_that_starts_with_a_wrong_clock_has_the_clusters_time_before_its_first_range() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let store = Store::new(None);
    let [right, wrong] = [(); 2].map(|()| TestClock::new());
    wrong.advance_wall(24 * HOUR);
    let is_right = |process: &Process| {
        Duration::from_millis(process.ownership.clock().wall().0.abs_diff(right.wall().0)) < HOUR
    };

    let a = store.join_with("a", right.clone()).await;
    let b = store.join_with("b", right.clone()).await;
    let c = store.join_with("c", wrong).await;
    eventually("it serves a range", async || !c.ranges().is_empty()).await;
    assert!(is_right(&a) && is_right(&b) && is_right(&c));

    a.ownership.resign().await;
    settle(&[&b, &c], is_complete).await;
    assert!(is_right(&b) && is_right(&c), "a tie keeps the time");
}

#[tokio::test]
async fn pair_keeps_its_time_when_either_process_starts_and_one_clock_is_wrong() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let store = Store::new(None);
    let [right, wrong] = [(); 2].map(|()| TestClock::new());
    wrong.advance_wall(24 * HOUR);
    let is_right = |process: &Process| {
        Duration::from_millis(process.ownership.clock().wall().0.abs_diff(right.wall().0)) < HOUR
    };

    let a = store.join_with("a", right.clone()).await;
    let b = store.join_with("b", wrong).await;
    eventually("both have the first one's time", async || is_right(&a) && is_right(&b)).await;

    a.ownership.resign().await;
    settle(&[&b], is_complete).await;
    assert!(is_right(&b), "alone, it keeps the time");

    let c = store.join_with("c", right.clone()).await;
    settle(&[&b, &c], is_complete).await;
    eventually("the outvoted clock still loses", async || is_right(&b) && is_right(&c)).await;
}
