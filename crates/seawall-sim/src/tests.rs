//! Scripted faults whose timing the random ones rarely hit.

use seawall_consensus::Outcome;
use seawall_consensus::message::Request;
use seawall_registry::machine::{Command, Reply};
use seawall_registry::storage;

use crate::chaos::leader;
use crate::cluster::SimCluster;
use crate::network::MS;

/// The request under test.
const WATCHED: u64 = 0;

fn run_for(cluster: &mut SimCluster, millis: u64) -> Vec<Outcome<Reply>> {
    let end = cluster.now() + millis * MS;
    let mut outcomes = Vec::new();
    while cluster.next_event(end).is_some() {
        let responses = cluster.responses.drain(..).filter(|(id, ..)| *id == WATCHED);
        outcomes.extend(responses.map(|(.., outcome)| outcome));
    }
    assert_eq!(cluster.violation, None);
    outcomes
}

/// Returns the cluster, its leader and its two followers.
fn formed(seed: u64) -> (SimCluster, [usize; 3]) {
    let mut cluster = SimCluster::new(3, seed, None);
    run_for(&mut cluster, 5000);
    let leader = leader(&cluster);
    assert_eq!(cluster.hosts[leader].replica.as_ref().unwrap().core().members().0.len(), 3);
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// A write that fits in no segment of the log that exists.
fn large_write() -> Request {
    let put = Command::Put { key: "key".to_owned(), value: vec![0; 8 * 1024], flags: 0, cas: None };
    Request::Propose(storage::encode(&put))
}

fn is_suspended(cluster: &SimCluster, node: usize) -> bool {
    cluster.hosts[node].replica.as_ref().unwrap().is_suspended()
}

#[test]
fn write_that_fills_a_followers_disk_gets_its_reply() {
    for seed in 0..4 {
        let (mut cluster, [_, follower, _]) = formed(seed);
        cluster.hosts[follower].disk.set_free_space(Some(0));
        assert!(cluster.submit(follower, WATCHED, large_write()));

        assert_eq!(run_for(&mut cluster, 1000), [Outcome::Applied(Reply::Done)], "seed {seed}");
        assert!(is_suspended(&cluster, follower));
    }
}

#[test]
fn node_with_a_full_disk_forwards_new_writes_until_it_has_drained() {
    for role in [0, 1] {
        let (mut cluster, nodes) = formed(1);
        let full = nodes[role];
        cluster.hosts[full].disk.set_free_space(Some(0));
        assert!(cluster.submit(full, 1, large_write()));
        run_for(&mut cluster, 100);
        assert!(is_suspended(&cluster, full));

        assert!(cluster.submit(full, WATCHED, large_write()));
        assert!(!cluster.submit(full, 2, Request::Call(Vec::new().into())));
        assert_eq!(run_for(&mut cluster, 5000), [Outcome::Applied(Reply::Done)], "role {role}");

        assert!(!cluster.submit(full, 3, large_write()));
        assert!(cluster.submit(full, WATCHED, Request::ReadIndex));
        assert_eq!(run_for(&mut cluster, 1000), [Outcome::ReadReady], "role {role}");
    }
}

#[test]
fn follower_whose_disk_fills_ends_its_membership_changes() {
    let (mut cluster, [leader, follower, other]) = formed(1);
    let id = cluster.hosts[other].replica.as_ref().unwrap().core().me();
    cluster.network.block(follower, leader);
    cluster.hosts[follower].disk.set_free_space(Some(0));
    assert!(cluster.submit(follower, WATCHED, Request::RemoveVoter(id)));
    assert!(cluster.submit(leader, 1, large_write()));

    assert_eq!(run_for(&mut cluster, 200), [Outcome::Unknown]);
    assert!(is_suspended(&cluster, follower));
}

#[test]
fn write_that_an_unsaved_snapshot_covers_ends_as_unknown() {
    let (mut cluster, [leader, follower, other]) = formed(1);

    // The follower learns the write's index, but not that it commits.
    cluster.network.block(other, leader);
    assert!(cluster.submit(follower, WATCHED, large_write()));
    while cluster.next_event(cluster.now() + 1).is_some() {}
    cluster.network.block(follower, leader);
    assert_eq!(run_for(&mut cluster, 20), []);
    cluster.network.heal();
    cluster.network.block(leader, follower);
    cluster.network.block(follower, leader);

    // The leader compacts its log past the write.
    for id in 1..=40 {
        assert!(cluster.submit(leader, id, large_write()));
        assert_eq!(run_for(&mut cluster, 20), []);
    }

    cluster.hosts[follower].disk.set_free_space(Some(0));
    cluster.network.heal();
    assert_eq!(run_for(&mut cluster, 2000), [Outcome::Unknown]);
    assert!(is_suspended(&cluster, follower));
}
