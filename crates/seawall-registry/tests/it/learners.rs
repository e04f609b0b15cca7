//! Chained replication with many learners.

use seawall_testkit::wait::eventually;

use crate::cluster::{TestCluster, start_cluster, wait_until};
use crate::harness::{TestRegistry, registry_in};

/// Number of learners. The second half has only the first half as seeds, as at a remote site.
const LEARNERS: usize = 24;
/// Learners allowed to replicate from the leader directly: one may briefly find all other nodes too slow.
const FOLLOW_LEADER_MAX: u64 = 2;
/// Maximum reported last contact. Generous, so load from other tests does not fail this one.
const CONTACT_MS_MAX: u64 = 5_000;

async fn start_learner(fixture: &TestCluster, number: usize) -> TestRegistry {
    let mut config = fixture.config(3 + number);
    if number >= LEARNERS / 2 {
        let seeds = [number - LEARNERS / 2, (number + 1) % (LEARNERS / 2)];
        config.cluster.join = seeds.map(|seed| fixture.ports[3 + seed].to_string()).to_vec();
    }
    registry_in(fixture.dirs[3 + number].path(), config).await.unwrap()
}

/// Waits until every learner has `key` and reports a recent leader contact.
async fn wait_for_replication(learners: &[TestRegistry], key: &str) {
    for learner in learners {
        wait_until(learner, &format!("/v1/kv/{key}?stale"), |entries| entries.is_array()).await;
        // A learner that is still catching up reports an old contact, and on a busy machine that takes
        // seconds.
        eventually("the learner reports a recent contact", async || {
            let response = learner.get(&format!("/v1/kv/{key}?stale")).await;
            response.header("X-Consul-LastContact").unwrap().parse::<u64>().unwrap() < CONTACT_MS_MAX
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "cargo xtask verify scenarios"]
async fn chained_learners_survive_loss_of_their_upstream() {
    let (fixture, voters) = start_cluster(3 + LEARNERS).await;
    voters[0].put_ok("/v1/kv/early", "x").await;
    let mut learners = Vec::new();
    for number in 0..LEARNERS {
        learners.push(start_learner(&fixture, number).await);
    }
    wait_for_replication(&learners, "early").await;
    learners[LEARNERS - 1].put_ok("/v1/kv/a", "x").await;
    wait_for_replication(&learners, "a").await;

    // Learners add no load to the leader: the other two voters can serve twenty, and each learner ten.
    let leader = voters[0].get("/v1/status/leader").await.json();
    let leader = fixture.ports.iter().position(|port| leader == port.to_string().as_str()).unwrap();
    let is_offloaded = async || voters[leader].metric("followers") <= FOLLOW_LEADER_MAX;
    eventually("learners move off the leader", is_offloaded).await;

    // Stop the learner that relays to the most others.
    let mut busiest = 0;
    eventually("a learner relays to several others", async || {
        let counts: Vec<u64> = learners.iter().map(|learner| learner.metric("followers")).collect();
        busiest = (0..LEARNERS).max_by_key(|learner| counts[*learner]).unwrap();
        counts[busiest] > 1
    })
    .await;
    learners.remove(busiest).stop().await;
    voters[1].put_ok("/v1/kv/b", "x").await;
    wait_for_replication(&learners, "b").await;
}
