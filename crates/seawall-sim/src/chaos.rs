//! Injects random faults into the cluster and heals them.
//!
//! One fault is active at a time, usually for longer than an election and briefly enough that every kind
//! occurs often. This finds more bugs than many simultaneous faults, under which the cluster just stalls.

use crate::cluster::{Event, SimCluster, SimHost};
use crate::network::MS;

/// Injects faults up to the time `until`, then heals everything.
pub(crate) struct Chaos {
    until: u64,
    is_active: bool,
    pub(crate) count: usize,
}

impl Chaos {
    pub(crate) fn new(until: u64, cluster: &mut SimCluster) -> Chaos {
        cluster.schedule(1500 * MS, Event::Chaos);
        Chaos { until, is_active: false, count: 0 }
    }

    /// Starts the next fault or ends the current one.
    pub(crate) fn step(&mut self, cluster: &mut SimCluster) {
        let now = cluster.now();
        if self.is_active || now >= self.until {
            self.is_active = false;
            heal(cluster);
            if now < self.until {
                let pause = 100 * MS + cluster.rng.below(600 * MS);
                cluster.schedule(now + pause, Event::Chaos);
            }
            return;
        }
        (self.is_active, self.count) = (true, self.count + 1);
        let duration = 50 * MS + cluster.rng.below(900 * MS);
        let nodes = cluster.hosts.len() as u64;
        let leader = leader(cluster);
        // Target the leader half of the time, because its failures matter most.
        let victim = if cluster.rng.below(2) == 0 { leader } else { cluster.rng.below(nodes) as usize };
        let others: Vec<usize> = (0..cluster.hosts.len()).filter(|other| *other != victim).collect();
        match cluster.rng.below(10) {
            0 => cluster.kill(victim, false),
            1 => cluster.kill(victim, true),
            2 => (0..cluster.hosts.len()).for_each(|node| cluster.kill(node, true)),
            3 | 4 => cluster.hosts[victim].paused_until = now + duration,
            5 => others.iter().for_each(|other| {
                cluster.network.block(victim, *other);
                cluster.network.block(*other, victim);
            }),
            6 => others.iter().for_each(|other| cluster.network.block(victim, *other)),
            7 => others.iter().for_each(|other| cluster.network.block(*other, victim)),
            8 => cluster.hosts[victim].disk.fail_sync(cluster.rng.below(4) as u32),
            _ => {
                cluster.network.loss_per_mille = 200;
                cluster.hosts[victim].disk.set_free_space(Some(2000));
            }
        }
        cluster.schedule(now + duration, Event::Chaos);
    }
}

/// Heals the network, frees disk space and restarts crashed nodes.
pub(crate) fn heal(cluster: &mut SimCluster) {
    cluster.network.heal();
    for node in 0..cluster.hosts.len() {
        cluster.hosts[node].disk.set_free_space(None);
        if cluster.hosts[node].replica.is_none() {
            cluster.schedule(cluster.now(), Event::Start { node });
        }
    }
}

pub(crate) fn leader(cluster: &SimCluster) -> usize {
    let is_leader = |host: &SimHost| host.replica.as_ref().is_some_and(|replica| replica.core().is_leader());
    cluster.hosts.iter().position(is_leader).unwrap_or(0)
}
