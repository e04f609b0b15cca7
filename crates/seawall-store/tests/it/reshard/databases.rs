//! Resharding across PostgreSQL databases, and through failovers.

use std::ops::ControlFlow;
use std::time::Duration;

use seawall_store::moving::ShardState::Active;
use seawall_store::moving::{MoveError, Plan};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually_blocking;

use super::site::{SPLIT, Site};
use crate::moving::{before_switchover, keep_going};
use crate::postgres::{database, fast_server, multi_host_url};
use crate::support::{Client, block_on, metric};

/// The last letter of each active shard's database.
fn placement(site: &Site) -> String {
    let shards = site.job(SPLIT).shards().unwrap();
    shards
        .iter()
        .filter(|shard| shard.state == Active)
        .filter_map(|shard| shard.location.chars().last())
        .collect()
}

#[test]
fn split_into_another_database_needs_that_database() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b, c] = ["a", "b", "c"].map(|name| database(&server, name));
    let mut site = Site::new(&[&a], 1);
    site.urls.push(b.clone());
    let job = site.job(Plan::Split { shard: None, to: Some(1) });
    site.under_load(|some_writes| {
        job.run(before_switchover(some_writes)).unwrap();
        some_writes();
        job.roll_back(before_switchover(some_writes)).unwrap();
        job.run(keep_going).unwrap();
        job.complete().unwrap();
    });
    site.check(2);
    assert_eq!(placement(&site), "ab");
    site.urls = vec![c.clone()];
    assert!(site.open_error().contains("no database in store.url has"));
    for is_map_lost in [false, true] {
        if is_map_lost {
            site.registry = Default::default();
        }
        for urls in [vec![a.clone()], vec![b.clone()], vec![a.clone(), c.clone()]] {
            site.urls = urls;
            assert!(site.open_error().contains("no database in store.url has"), "{:?}", site.urls);
        }
    }
    site.urls = vec![b, a];
    site.check(2);
}

#[test]
fn rebalance_moves_whole_shards_under_writes() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b, c] = ["a", "b", "c"].map(|name| database(&server, name));
    let mut site = Site::new(&[&a], 4);
    site.urls.extend([b, c]);
    let job = site.job(Plan::Rebalance);
    assert_eq!((job.steps().unwrap().len(), placement(&site).as_str()), (2, "aaaa"));
    site.under_load(|some_writes| {
        let mut first = None;
        let stop_in_second_shard = |progress: &seawall_store::moving::Progress<'_>| match *first
            .get_or_insert_with(|| progress.shard.to_owned())
            == progress.shard
        {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        };
        assert!(matches!(job.run(stop_in_second_shard), Err(MoveError::Stopped)));
        assert_eq!(job.steps().unwrap().len(), 1);
        job.run(before_switchover(some_writes)).unwrap();
        assert_eq!(placement(&site), "aacb");
        assert!(matches!(site.job(SPLIT).run(keep_going), Err(MoveError::Pending { .. })));
        job.roll_back(before_switchover(some_writes)).unwrap();
        assert_eq!(placement(&site), "aaaa");
        job.run(keep_going).unwrap();
        job.complete().unwrap();
    });
    assert!(site.check(4).iter().all(|shard| shard.history() == 0));
    assert_eq!((job.steps().unwrap().len(), site.states()), (0, vec![Active; 4]));
}

fn pair() -> (Cluster, Cluster) {
    let primary = fast_server();
    let standby = block_on(primary.start_standby("s1", &[])).unwrap();
    (primary, standby)
}

fn wait_for_replay(primary: &Cluster, standby: &Cluster) {
    let written = Client::new(&primary.url()).number("SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint");
    let standby = Client::new(&standby.url());
    eventually_blocking("the standby has caught up", || {
        standby.number("SELECT (pg_last_wal_replay_lsn() - '0/0')::bigint") >= written
    });
}

#[test]
fn split_resumes_after_a_failover() {
    needs!(POSTGRES);
    let (mut primary, standby) = pair();
    let site = Site::new(&[&multi_host_url(&[&primary, &standby])], 1);
    let (job, process) = (site.job(SPLIT), site.process());
    let failed = job.run(before_switchover(|| {
        site.write(&process, 5);
        wait_for_replay(&primary, &standby);
        block_on(primary.crash()).unwrap();
    }));
    assert!(matches!(failed, Err(MoveError::Server(_))), "{failed:?}");
    standby.promote();
    site.under_load(|_| job.run(keep_going).unwrap());
    site.check(2);
}

/// Splits the only shard, lets the shard map record that, and promotes a standby that lacks the cutover.
fn lose_cutover() -> (Site, [Cluster; 2]) {
    let (mut primary, mut standby) = pair();
    let site = Site::new(&[&multi_host_url(&[&primary, &standby])], 1);
    let job = site.job(SPLIT);
    job.prepare(keep_going).unwrap();
    wait_for_replay(&primary, &standby);
    block_on(standby.crash()).unwrap();
    job.run(keep_going).unwrap();
    site.check(2);
    block_on(primary.crash()).unwrap();
    block_on(standby.start()).unwrap();
    standby.promote();
    (site, [primary, standby])
}

#[test]
fn failover_that_loses_the_cutover_returns_to_the_parent_in_a_new_history() {
    needs!(POSTGRES);
    let (site, _servers) = lose_cutover();
    let history = site.check(1).get(0).history();
    assert!(history > 0);
    site.job(SPLIT).run(keep_going).unwrap();
    assert_eq!(site.check(2).get(1).history(), history);
}

#[test]
fn former_home_keeps_the_history_that_began_after_its_lost_cutover() {
    needs!(POSTGRES);
    let (mut site, _servers) = lose_cutover();
    let east_registry = std::mem::take(&mut site.registry);
    let west = site.check(1);
    let fork = block_on(west.get(0).fork()).unwrap();
    assert_eq!(fork.map(|fork| fork.previous), Some(0));

    site.registry = east_registry;
    let east = site.check(1);
    assert_eq!(east.get(0).history(), west.get(0).history());
    assert_eq!(block_on(east.get(0).fork()).unwrap(), fork);
    assert!(site.has_all_writes(&west));
    assert_eq!(west.outdated(), None);

    let map = site.registry.maps()("test", None, Duration::ZERO).unwrap().unwrap();
    assert_eq!(serde_json::to_value(map).unwrap()["resharded"]["generation"], 0);
}

#[test]
fn each_cutover_whose_loss_only_the_map_shows_starts_and_counts_another_history() {
    needs!(POSTGRES);
    // The server keeps its lineage, so its admission starts no history.
    const UNDO_CUTOVER: &str = "DROP SCHEMA test_0_g1, test_1_g1 CASCADE;
        DO $$ DECLARE t text; BEGIN
            FOR t IN SELECT name FROM sw_touched LOOP
                EXECUTE format('DROP FUNCTION %I CASCADE; DROP TABLE %I', 'sw_touch_' || t, 'sw_touched_' || t);
            END LOOP;
        END $$;
        DROP TABLE sw_touched;
        ALTER TABLE moved_sw_shard RENAME TO sw_shard;
        DELETE FROM sw_meta WHERE name IN ('retired', 'previous', 'layout', 'switch');
        UPDATE sw_meta SET value = '1' WHERE name = 'format'";
    let server = fast_server();
    let site = Site::new(&[&database(&server, "a")], 1);
    // As after a failover before the split.
    site.sql("0", "UPDATE sw_shard SET epoch = 1700000000000");

    let mut histories = vec![0];
    for _ in 0..2 {
        site.job(SPLIT).run(keep_going).unwrap();
        site.check(2);
        site.sql("0", UNDO_CUTOVER);

        // The first process corrects the map, so the second finds no loss.
        for changes in [1.0, 0.0] {
            let process = site.process();
            drop(site.open_in(&process).unwrap());
            assert_eq!(metric(&process, "seawall_store_history_changes_total"), changes);
        }

        let history = site.check(1).get(0).history();
        assert!(!histories.contains(&history), "{history} repeats one of {histories:?}");
        assert_eq!(site.check(1).get(0).history(), history);
        histories.push(history);
    }
}

#[test]
fn source_whose_database_lost_the_cutover_is_retired_again() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b] = ["a", "b"].map(|name| database(&server, name));
    let mut site = Site::new(&[&a], 2);
    site.urls.push(b);
    site.job(Plan::Rebalance).prepare(keep_going).unwrap();
    Client::new(&server.url()).run("CREATE DATABASE lagging TEMPLATE a").unwrap();
    site.job(Plan::Rebalance).run(keep_going).unwrap();
    site.urls[0] = server.url().replace("/postgres", "/lagging");
    site.write(&site.process(), 20);
    site.check(2);
    assert!(Client::new(&site.urls[0]).run("SELECT FROM test_1.sw_shard").is_err());
    site.job(Plan::Rebalance).roll_back(keep_going).unwrap();
    site.check(2);
    assert_eq!(placement(&site), "gg");
}
