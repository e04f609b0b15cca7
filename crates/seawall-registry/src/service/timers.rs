//! The registry's periodic work: expiries, deregistration of critical services, and gauges.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::resolve::Resolver;

use super::Registry;
use crate::leases::{REAP_INTERVAL, TICK, TTL_EXPIRED};
use crate::machine::{Command, Reply};

/// How often the voters' health is counted, which reads every server's record. A change of leadership counts at once.
const QUORUM_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A follower that hears from its leader has only gauges to update.
const FOLLOWER_TICK: Duration = Duration::from_secs(1);

impl Registry {
    /// Expires TTLs, reaps critical services, and ends blocking queries after `leader_timeout` without leader
    /// contact. Runs until shutdown.
    pub async fn run_timers(self: Arc<Self>, leader_timeout: Duration) {
        // Waiting for the disk or the network between two ticks would look like a process pause, and reset every TTL.
        tokio::select! {
            () = self.run_ticks(leader_timeout) => {}
            () = self.run_reaper(leader_timeout), if !self.is_isolated => {}
            () = self.run_preservation_probes(Resolver::new(self.clock.clone())), if !self.is_isolated => {}
        }
    }

    /// Waits for a [`TICK`], or longer while this server follows a leader that it cannot lose meanwhile. Returns false at
    /// shutdown.
    async fn next_tick(&self, leader_timeout: Duration) -> bool {
        let node = &self.log.node;
        let mut status = node.status.clone();
        let is_follower = {
            let status = status.borrow_and_update();
            status.leader.is_some_and(|leader| leader != status.me)
        };
        let keeps_leader =
            node.last_contact().is_some_and(|elapsed| elapsed + FOLLOWER_TICK < leader_timeout);
        if !is_follower || !keeps_leader || self.has_lost_leader() {
            return self.tasks.tick(TICK).await;
        }

        tokio::select! {
            is_running = self.tasks.tick(FOLLOWER_TICK) => is_running,
            Ok(()) = status.changed() => true,
        }
    }

    async fn run_ticks(&self, leader_timeout: Duration) {
        let mut snapshots = 0;
        let mut reported = None;
        let mut report_at = self.clock.now();
        // Gossip nodes must agree on the ids of leases, and on the order of evictions.
        let seed = if self.is_server { self.rng.lock().next_u64() } else { 0 };
        while self.next_tick(leader_timeout).await {
            // Only the leader receives heartbeats, so only it may expire leases.
            let is_leader = self.sync_leadership();
            if is_leader && !self.is_isolated {
                self.expire(seed);
            }
            let is_lost =
                !is_leader && self.log.node.last_contact().is_none_or(|elapsed| elapsed > leader_timeout);
            self.leader_lost.send_if_modified(|was_lost| std::mem::replace(was_lost, is_lost) != is_lost);

            let leadership = (is_leader, self.has_lost_leader());
            if reported.replace(leadership) != Some(leadership) || self.clock.now() >= report_at {
                // A follower's next tick can be slightly less than a second away.
                report_at = self.clock.now() + QUORUM_REPORT_INTERVAL.saturating_sub(TICK);
                self.report_quorum(is_leader);
            }
            self.report_preservation(is_leader);
            self.metrics.watchers.set(self.catalog.hub.watcher_count() as i64);
            self.metrics.learners.set(self.log.node.learner_count() as i64);
            let total = self.log.node.snapshots();
            self.metrics.snapshots.inc_by(total - std::mem::replace(&mut snapshots, total));
        }
    }

    fn expire(&self, seed: u64) {
        let now = self.clock.now();
        let mut leases = self.state.leases();
        let due = {
            let machine = self.state.machine();
            self.metrics.instances.set(machine.instances_count() as i64);
            self.metrics.sessions.set(machine.sessions_count() as i64);
            leases.preserve(&self.preservation, seed, &machine, now);
            leases.due(&machine, now)
        };
        for command in due {
            // No need to wait for the commit: an expiry that is not applied becomes due again.
            match (self.log.submit_as_leader(&command), &command) {
                (Err(_), _) => leases.requeue(command, now),
                (Ok(_), Command::DestroySession { .. }) => _ = self.metrics.sessions_expired.inc(),
                (Ok(_), Command::UpdateCheck { output, .. }) if output == TTL_EXPIRED => {
                    self.metrics.expired.inc();
                }
                (Ok(_), _) => {}
            }
        }
    }

    async fn run_reaper(&self, leader_timeout: Duration) {
        let mut round_at = self.clock.now() + REAP_INTERVAL;
        while self.next_tick(leader_timeout).await {
            let Some(term) = self.log.node.leader_term().filter(|_| self.sync_leadership()) else { continue };
            let overdue = {
                let (mut leases, now) = (self.state.leases(), self.clock.now());
                if !leases.is_current(&self.preservation, now) {
                    continue;
                }
                if now < round_at {
                    leases.reap_released(&self.state.machine(), now)
                } else {
                    round_at = now + REAP_INTERVAL;
                    leases.reap(&self.state.machine(), now)
                }
            };
            // A leader that has lost its majority misses heartbeats, and must leave no deregistration in its log.
            if !overdue.is_empty()
                && self.catch_up_briefly().await.is_ok()
                && self.log.node.leader_term() == Some(term)
            {
                self.reap(overdue).await;
            }
        }
    }

    async fn reap(&self, overdue: Vec<Command>) {
        let submit = |command: Command| {
            let pending = self.log.submit_as_leader(&command).ok()?;
            Some((command, pending))
        };
        let proposals: Vec<_> = overdue.into_iter().map_while(submit).collect();
        for (command, pending) in proposals {
            // Otherwise the service recovered, or the next round reaps it.
            if let Ok(Reply::Done) = pending.applied().await {
                self.metrics.reaped.inc();
                tracing::info!(?command, "service deregistered after being critical too long");
            }
        }
    }
}
