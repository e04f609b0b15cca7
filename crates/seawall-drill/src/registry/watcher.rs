//! Watches one key with blocking queries, as Consul clients do.
//!
//! Every response is also a consistent read, and is recorded in the history as one that lasted for the whole
//! wait. This module checks what the history cannot: the index never decreases (drills restore no snapshots),
//! and a watcher never stays blocked after a change.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_rig::client::Client;
use tokio::task::JoinSet;

use super::{Shared, wire};
use crate::check::linearizable::key::{Key, KeyResponse, Operation};
use crate::check::linearizable::{Call, History, Outcome};

/// The blocking query's `wait`; a node may add up to 1/16 as jitter.
const WAIT: Duration = Duration::from_secs(60);
/// Request timeout, after which the node counts as down.
const TIMEOUT: Duration = Duration::from_secs(70);
/// Pause after an error, before trying the next node.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Limit on the index regressions described in a report.
const EXAMPLES_MAX: usize = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchReport {
    pub changes: u64,
    /// Responses with a lower index than the previous one.
    pub index_regressions: u64,
    /// Descriptions of the first few regressions.
    pub examples: Vec<String>,
    /// Whether it failed to observe the last change in time.
    pub is_behind: bool,
}

/// A running watcher. Dropping it stops it.
pub(super) struct Watcher {
    key: usize,
    state: Arc<Mutex<WatchState>>,
    _task: JoinSet<()>,
}

#[derive(Default)]
struct WatchState {
    /// The index of the latest response.
    index: u64,
    report: WatchReport,
    history: History<Key>,
}

impl Watcher {
    /// Watches one key, moving to the next node after an error.
    pub(super) fn start(number: usize, shared: Arc<Shared>) -> Watcher {
        let key = number % shared.plan.keys;
        let state = Arc::new(Mutex::default());
        let mut task = JoinSet::new();
        task.spawn(watch(number, key, shared, state.clone()));
        Watcher { key, state, _task: task }
    }

    pub(super) fn key(&self) -> usize {
        self.key
    }

    pub(super) fn index(&self) -> u64 {
        self.state.lock().index
    }

    /// Stops the watcher. `newest` is the index that it should have reached.
    pub(super) fn stop(self, newest: u64) -> (WatchReport, History<Key>) {
        let state = std::mem::take(&mut *self.state.lock());
        (WatchReport { is_behind: state.index < newest, ..state.report }, state.history)
    }
}

async fn watch(number: usize, key: usize, shared: Arc<Shared>, state: Arc<Mutex<WatchState>>) {
    let name = shared.key(key);
    let nodes = shared.plan.nodes.iter().cycle().skip(number % shared.plan.nodes.len());
    for node in nodes {
        let mut client = Client::new(*node, TIMEOUT);
        loop {
            let start = shared.now();
            let index = state.lock().index;
            let Ok(response) = client.send(wire::watch(&name, index, WAIT), TIMEOUT).await else { break };
            let (Some(index), Some(entry)) = (wire::index(&response), wire::parse_read(&response)) else {
                break;
            };
            let outcome = Outcome::Completed(KeyResponse::Value(entry));
            // Watcher ids follow those of the clients, the final writer and the final reader.
            let watcher = (shared.plan.clients + 2 + number) as u64;
            let call =
                Call { client: watcher, operation: Operation::Read, outcome, start, end: shared.now() };
            state.lock().record(&name, index, call);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl WatchState {
    fn record(&mut self, key: &str, index: u64, call: Call<Key>) {
        let WatchReport { changes, index_regressions, examples, .. } = &mut self.report;
        *changes += u64::from(index > self.index);
        if index < self.index {
            *index_regressions += 1;
            if examples.len() < EXAMPLES_MAX {
                examples
                    .push(format!("{key}: received index {index} after {}, at {} us", self.index, call.end));
            }
        }
        // Like a Consul client, continue from the lower index after a regression.
        self.index = index;
        self.history.push(key, call);
    }
}
