//! Finds responses that are stale and do not say so.
//!
//! Readers poll each [`Register`] at every node's own port and through the balancers, which keeps it in every
//! cache. During a fault the drill changes it at another node. The faulty node must then fail, mark its response,
//! or return the new version.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::{Clock, Mono};
use seawall_rig::Endpoint;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::registers::{self, Observation, Register};
use super::setup::{GRAPH_PORT, RESP_PORT};
use super::{NAMES, POLL_INTERVAL};
use crate::graph::client::GraphClient;
use crate::scenario::traffic::Traffic;
use crate::scenario::{DrillError, Mechanism, RunContext};

const READ_INTERVAL: Duration = Duration::from_millis(300);
/// Time for the first write of each register.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A register and what is known about it.
pub(super) struct Watched {
    pub(super) register: Register,
    nodes: Vec<Endpoint>,
    clock: Arc<dyn Clock>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// Each acknowledged version with its time, oldest first.
    writes: Vec<(Mono, u64)>,
    /// Responses that claimed to be fresh.
    unmarked: u64,
    /// The start, the reader and the lag of each of them that was not.
    stale: Vec<(Mono, String, Duration)>,
}

impl History {
    fn observe(&mut self, reader: &str, start: Mono, seen: &Observation, lag_max: Duration) {
        if seen.is_marked_stale {
            return;
        }
        self.unmarked += 1;
        let outdated = self.writes.iter().find(|(_, version)| *version > seen.version);
        if let Some(lag) = outdated.map(|(at, _)| start.since(*at)).filter(|lag| *lag > lag_max) {
            self.stale.push((start, reader.to_owned(), lag));
        }
    }
}

impl Watched {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Tries every node but `avoided` until one acknowledges a write. Returns that time; `None` after `timeout`.
    pub(super) async fn write(&self, avoided: Option<usize>, timeout: Duration) -> Option<Mono> {
        let nodes = self.nodes.iter().enumerate().filter(|(node, _)| Some(*node) != avoided);
        let mut clients: Vec<_> = nodes.map(|(_, endpoint)| Traffic::connect(endpoint.clone())).collect();
        let writing = async {
            loop {
                for client in &mut clients {
                    if let Some(version) = self.register.write(client).await {
                        let now = self.clock.now();
                        self.history().writes.push((now, version));
                        return now;
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(timeout, writing).await.ok()
    }

    fn observe(&self, reader: &str, start: Mono, seen: Option<Observation>) {
        if let Some(seen) = seen {
            self.history().observe(reader, start, &seen, self.register.lag_max());
        }
    }

    async fn poll(self: Arc<Self>, reader: String, endpoint: Endpoint) {
        let (mut client, mut last_seen) = (Traffic::connect(endpoint), 0);
        loop {
            let start = self.clock.now();
            self.observe(&reader, start, self.register.read(&mut client, &mut last_seen).await);
            sleep(READ_INTERVAL).await;
        }
    }

    /// RESP has no mark, so a stale reply must be an error.
    async fn poll_resp(self: Arc<Self>, reader: String, endpoint: Endpoint, id: u64) {
        let mut client = GraphClient::new(endpoint);
        loop {
            let start = self.clock.now();
            let reply = client.send_once(&["OBJ.GET", &id.to_string()]).await;
            let version = reply.and_then(|reply| reply.field("version")?.number());
            self.observe(
                &reader,
                start,
                version.map(|version| Observation { version, is_marked_stale: false }),
            );
            sleep(READ_INTERVAL).await;
        }
    }
}

/// The running readers. Dropping it stops them.
pub(super) struct Readers {
    /// The graph's, the registry's and links'.
    pub(super) watched: [Arc<Watched>; 3],
    _tasks: JoinSet<()>,
}

/// What the readers saw.
pub(super) struct Summary {
    /// Responses that claimed to be fresh.
    pub(super) checked: u64,
    pub(super) stale: usize,
    /// A system that sent no such response.
    pub(super) unchecked: Option<&'static str>,
    /// The first of each series of stale responses.
    pub(super) events: Vec<(Mono, String)>,
}

impl Readers {
    pub(super) async fn start(ctx: &RunContext, cluster: &Cluster<'_>) -> Result<Readers, DrillError> {
        let not_written =
            |name: &str| DrillError::not_serving(format!("{name} accepted no write"), SETUP_TIMEOUT);
        let mut graph = Traffic::connect(cluster.direct(GRAPH_PORT).swap_remove(0));
        let id = registers::create_object(&mut graph).await.ok_or_else(|| not_written("graph"))?;
        let reads_stale = ctx.options.without.contains(&Mechanism::Consistency);
        let all = [
            Register::Graph { id },
            Register::Registry { reads_stale },
            Register::Links { codes: Mutex::default() },
        ];
        let watched = all.map(|register| {
            let nodes = cluster.direct(register.port());
            Arc::new(Watched { register, nodes, clock: ctx.clock.clone(), history: Mutex::default() })
        });
        let mut tasks = JoinSet::new();
        for watched in &watched {
            let name = watched.register.system().name();
            watched.write(None, SETUP_TIMEOUT).await.ok_or_else(|| not_written(name))?;
            for (endpoint, node) in watched.nodes.iter().zip(NAMES) {
                tasks.spawn(watched.clone().poll(format!("{name} on {node}"), endpoint.clone()));
            }
            let balanced = cluster.balanced(name).with_token(&cluster.setup.admin_token);
            tasks.spawn(watched.clone().poll(format!("{name} through a balancer"), balanced));
        }
        for (endpoint, node) in cluster.direct(RESP_PORT).into_iter().zip(NAMES) {
            tasks.spawn(watched[0].clone().poll_resp(format!("graph's RESP port on {node}"), endpoint, id));
        }
        Ok(Readers { watched, _tasks: tasks })
    }

    pub(super) fn stop(self) -> Summary {
        let mut summary = Summary { checked: 0, stale: 0, unchecked: None, events: Vec::new() };
        for watched in &self.watched {
            let history = watched.history();
            summary.checked += history.unmarked;
            summary.stale += history.stale.len();
            if history.unmarked == 0 {
                summary.unchecked = Some(watched.register.system().name());
            }
            // A series is what one reader saw between two writes.
            let series = |(at, reader, _): &(Mono, String, Duration)| {
                (history.writes.partition_point(|(written, _)| written < at), reader.clone())
            };
            let mut stale = history.stale.clone();
            stale.sort_by_key(series);
            for reads in stale.chunk_by(|a, b| series(a) == series(b)) {
                let ((at, reader, _), (_, _, lag)) = (&reads[0], &reads[reads.len() - 1]);
                let text = format!(
                    "  {reader}: {} unmarked stale reads, up to {lag:.1?} after the write",
                    reads.len()
                );
                summary.events.push((*at, text));
            }
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_is_stale_only_if_unmarked_and_begun_well_after_a_newer_write() {
        let at = |seconds: u64| Mono(seconds * 1_000_000_000);
        for (start, version, is_marked_stale, lag) in [
            (30, 3, false, None),
            (30, 4, false, None),
            (19, 2, false, None),
            (21, 2, false, None),
            (22, 2, false, Some(2)),
            (21, 1, false, Some(11)),
            (30, 1, true, None),
        ] {
            let mut history =
                History { writes: vec![(at(0), 1), (at(10), 2), (at(20), 3)], ..History::default() };
            history.observe(
                "reader",
                at(start),
                &Observation { version, is_marked_stale },
                Duration::from_secs(1),
            );
            assert_eq!(
                history.stale.first().map(|(_, _, lag)| lag.as_secs()),
                lag,
                "version {version} at {start}"
            );
        }
    }
}
