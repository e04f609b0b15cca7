//! Many nodes without a vote.

use std::time::Duration;

use seawall_registry::Config;
use seawall_registry::config::Cluster;
use seawall_testkit::wait::eventually;

use crate::cluster::{Site, three, until};
use crate::harness::{HANG, Registry, registry_in};

/// Nodes without a vote. The second half is told of the first half alone, as nodes far away would be.
const REPLICAS: usize = 24;
/// Of them, at the leader: one may have found everybody else too slow for a moment.
const FOLLOW_LEADER_MAX: u64 = 2;
/// How old an answer may say it is: far more than it takes, or the suite's other tests would be judged here.
const CONTACT_MS_MAX: u64 = 5_000;

async fn replica(site: &Site, number: usize) -> Registry {
    let mut config = site.config(3 + number);
    if number >= REPLICAS / 2 {
        let near = [number - REPLICAS / 2, (number + 1) % (REPLICAS / 2)];
        let join = near.map(|near| site.ports[3 + near].to_string()).to_vec();
        config = Config { cluster: Cluster { join, ..config.cluster }, ..config };
    }
    registry_in(site.folders[3 + number].path(), config).await.unwrap()
}

/// Each has what was just written, and says how old that may be.
async fn all_have(replicas: &[Registry], key: &str) {
    for replica in replicas {
        until(replica, &format!("/v1/kv/{key}?stale"), |entries| entries.is_array()).await;
        // A replica that is still catching up reports an old contact, and on a busy machine that takes seconds.
        eventually("the replica reports a recent contact", async || {
            let answer = replica.get(&format!("/v1/kv/{key}?stale")).await;
            answer.header("X-Consul-LastContact").unwrap().parse::<u64>().unwrap() < CONTACT_MS_MAX
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_dozen_nodes_without_a_vote_follow_in_chains_and_outlive_whom_they_followed() {
    let site = Site::new(3 + REPLICAS);
    let voters = three(&site).await;
    voters[0].done("/v1/kv/early", "x").await;
    let mut replicas = Vec::new();
    for number in 0..REPLICAS {
        replicas.push(replica(&site, number).await);
    }
    all_have(&replicas, "early").await;
    replicas[REPLICAS - 1].done("/v1/kv/a", "x").await;
    all_have(&replicas, "a").await;

    // A write costs the leader what it did without them: the other two have room for twenty, and each of these for ten.
    let leader = voters[0].get("/v1/status/leader").await.json();
    let leader = site.ports.iter().position(|port| leader == port.to_string().as_str()).unwrap();
    let is_spared = async {
        while voters[leader].counted("followers") > FOLLOW_LEADER_MAX {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(HANG, is_spared).await.expect("a leader that is left to the voters");

    // Whoever feeds most of those who are fed by a node without a vote.
    let followed =
        |replicas: &[Registry]| -> Vec<u64> { replicas.iter().map(|r| r.counted("followers")).collect() };
    let most = async {
        loop {
            let followers = followed(&replicas);
            if let Some(most) =
                (0..REPLICAS).max_by_key(|replica| followers[*replica]).filter(|most| followers[*most] > 1)
            {
                return most;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let most = tokio::time::timeout(HANG, most).await.expect("a node without a vote that others follow");
    replicas.remove(most).stop().await;
    voters[1].done("/v1/kv/b", "x").await;
    all_have(&replicas, "b").await;
}
