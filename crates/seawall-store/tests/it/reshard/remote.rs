//! A process in another region than the primary, where each login adds most of a second to its clients' pause.

use std::collections::BTreeMap;
use std::sync::Arc;

use seawall_policy::Mono;
use seawall_store::{Files, Options, Server};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually_blocking;

use super::site::{SPLIT, Site};
use crate::moving::keep_going;
use crate::postgres::fast_server;
use crate::support::{Client, TABLES, TestClock, block_on, committed_at, insert, options};

fn remote_process(site: &Site, primary: &Cluster, clock: Arc<TestClock>) -> Files {
    let hosts = BTreeMap::from([("east".to_owned(), vec![primary.address().to_string()])]);
    let server =
        Server::parse(&primary.url(), None).unwrap().with_regions("west", &hosts, Some("east")).unwrap();
    let options = Options { clock, ..options(site.data.path(), 7) };
    Files::on_servers(options, vec![server], site.registry.maps())
}

/// Splits the set, and leaves the upper half as it is just before its activation.
fn split_without_activation(site: &Site, process: &Files) {
    let set = site.open_in(process).unwrap();
    let _watched = set.get(0).changed();
    site.job(SPLIT).run(keep_going).unwrap();
    eventually_blocking("the set is outdated", || set.outdated().is_some());
    site.sql("1-g1", "ALTER TABLE sw_shard RENAME TO moved_sw_shard");
}

#[test]
fn remote_process_reopens_without_a_login_after_a_split_and_a_rollback() {
    needs!(POSTGRES);
    let primary = fast_server();
    let site = Site::new(&[&primary.url()], 1);
    let admin = Client::new(&primary.url());

    let west = remote_process(&site, &primary, site.clock.clone());
    let mut set = site.open_in(&west).unwrap();
    assert!(!set.get(0).is_home());

    let mut reopen = || {
        let _watched = set.get(0).changed();
        eventually_blocking("the set is outdated", || set.outdated().is_some());
        admin.run("ALTER ROLE CURRENT_USER NOLOGIN").unwrap();
        set = site.open_in(&west).unwrap();
        // The supervisor opens the set first, and then the system does.
        site.open_in(&west).unwrap();
        admin.run("ALTER ROLE CURRENT_USER LOGIN").unwrap();
        set.len()
    };
    let job = site.job(SPLIT);
    job.run(keep_going).unwrap();
    assert_eq!(reopen(), 2);
    job.roll_back(keep_going).unwrap();
    assert_eq!(reopen(), 1);
}

#[test]
fn remote_process_waits_for_an_activation_instead_of_logging_in() {
    needs!(POSTGRES);
    let primary = fast_server();
    let site = Site::new(&[&primary.url()], 1);
    let west = remote_process(&site, &primary, TestClock::with_speed(0));
    split_without_activation(&site, &west);

    let (admin, job) = (Client::new(&primary.url()), Client::new(&primary.url()));
    admin.run("ALTER ROLE CURRENT_USER NOLOGIN").unwrap();
    job.run("BEGIN; LOCK test_1_g1.sw_meta; ALTER TABLE test_1_g1.moved_sw_shard RENAME TO sw_shard")
        .unwrap();
    std::thread::scope(|scope| {
        let opening = scope.spawn(|| site.open_in(&west));
        eventually_blocking("the process has seen the inactive half", || {
            admin.number("SELECT count(*) FROM pg_locks WHERE NOT granted") > Some(0)
        });
        job.run("COMMIT").unwrap();
        assert_eq!(opening.join().unwrap().unwrap().len(), 2);
    });
}

#[test]
fn remote_process_finishes_a_cutover_that_was_killed() {
    needs!(POSTGRES);
    let primary = fast_server();
    let site = Site::new(&[&primary.url()], 1);
    let west = remote_process(&site, &primary, site.clock.clone());
    split_without_activation(&site, &west);
    assert!(site.has_all_writes(&site.open_in(&west).unwrap()));
}

#[test]
fn replaced_shard_fails_only_one_poll() {
    needs!(POSTGRES);
    let primary = block_on(Cluster::start_new(&["logging_collector=on"])).unwrap();
    let site = Site::new(&[&primary.url()], 1);
    let west = remote_process(&site, &primary, TestClock::with_speed(0));
    let (set, other) = (site.open_in(&west).unwrap(), west.open("other", 1, TABLES).unwrap());
    let (_watched, position) = (set.get(0).changed(), other.get(0).changed());
    site.job(SPLIT).run(keep_going).unwrap();
    eventually_blocking("the set is outdated", || set.outdated().is_some());

    let writer = site.process().open("other", 1, TABLES).unwrap();
    for id in 0..4 {
        let at = committed_at(&block_on(writer.get(0).write(insert(id), Mono(u64::MAX))));
        eventually_blocking("a poll finds the other set's commit", || *position.borrow() >= at);
    }

    let admin = Client::new(&primary.url());
    let failures = || {
        admin.number(
            r#"SELECT count(*) FROM regexp_matches(pg_read_file(pg_current_logfile()), '"test_0.sw_shard" does not', 'g')"#,
        )
    };
    eventually_blocking("the server has logged the failure", || failures() > Some(0));
    assert_eq!(failures(), Some(1));
}
