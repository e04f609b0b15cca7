//! A client that runs random reads, writes, check-and-sets, deletes and optionally locks, and records each
//! outcome.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use seawall_rig::client::Client;

use super::{Recording, Shared, wire};
use crate::check::linearizable::key::{KeyResponse, KeyValue, Operation};
use crate::check::linearizable::{Call, Outcome};

/// Longest pause between calls, in milliseconds. Without it the load would depend on the machine's speed.
const PAUSE_MS_MAX: u64 = 4;
/// A dead node refuses connections in microseconds, and each broken connection leaves a write unknown.
/// Without this pause, one kill would produce thousands of them.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(50);
/// How long the final write or read of a key is retried.
const FINAL_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of each client's range of values; no client writes this many.
const VALUES_PER_CLIENT: u64 = 1_000_000_000;

/// A client with a connection to every node.
pub(super) struct KvClient {
    number: u64,
    shared: Arc<Shared>,
    nodes: Vec<Client>,
    rng: Rng,
    writes: u64,
    session: Option<Session>,
    recording: Recording,
}

/// A session and the keys that it may release when it ends.
struct Session {
    id: String,
    number: u64,
    started: u64,
    keys: BTreeSet<usize>,
}

impl KvClient {
    pub(super) fn new(number: usize, shared: Arc<Shared>, seed: u64) -> KvClient {
        let connect = |addr: &std::net::SocketAddr| Client::new(*addr, shared.plan.timeout);
        let nodes = shared.plan.nodes.iter().map(connect).collect();
        let (rng, recording) = (Rng::new(seed), Recording::default());
        KvClient { number: number as u64, shared, nodes, rng, writes: 0, session: None, recording }
    }

    /// Runs until the load is stopped.
    pub(super) async fn run(mut self) -> Recording {
        while !self.shared.is_stopped() {
            let key = self.rng.below(self.shared.plan.keys as u64) as usize;
            self.step(key).await;
            tokio::time::sleep(Duration::from_millis(self.rng.below(PAUSE_MS_MAX))).await;
        }
        self.into_recording()
    }

    pub(super) fn into_recording(self) -> Recording {
        self.recording
    }

    async fn step(&mut self, key: usize) {
        let value = self.next_value();
        match self.rng.below(100) {
            0..40 => drop(self.call(key, Operation::Read).await),
            40..60 => drop(self.call(key, Operation::Write { value }).await),
            // Read-modify-write: it must fail if another write comes in between.
            60..80 => {
                if let Some(KeyResponse::Value(entry)) = self.call(key, Operation::Read).await {
                    let index = entry.map_or(0, |entry| entry.index);
                    self.call(key, Operation::Cas { value, index }).await;
                }
            }
            80..84 => drop(self.call(key, Operation::Delete).await),
            84..86 => {
                if let Some(KeyResponse::Value(Some(KeyValue { index, .. }))) =
                    self.call(key, Operation::Read).await
                {
                    self.call(key, Operation::DeleteCas { index }).await;
                }
            }
            _ if self.shared.plan.has_locks => self.lock(key, value).await,
            _ => drop(self.call(key, Operation::Read).await),
        }
    }

    /// Acquires the key's lock, reads the key, and releases the lock, sometimes by ending the session.
    async fn lock(&mut self, key: usize, value: u64) {
        if self.session.is_none() {
            self.session = self.create_session().await;
        }
        let Some(session) = &mut self.session else { return };
        let (number, started) = (session.number, session.started);
        if session.keys.insert(key) {
            // The session may expire at any time after its creation, or never.
            let end = Operation::EndSession { session: number };
            self.record(key, end, Outcome::Unknown, (started, started));
        }
        if self.call(key, Operation::Acquire { value, session: number }).await == Some(KeyResponse::Done) {
            self.call(key, Operation::Read).await;
            let value = self.next_value();
            if self.rng.below(4) > 0 {
                self.call(key, Operation::Release { value, session: number }).await;
            } else {
                self.end_session(number).await;
            }
        }
    }

    async fn create_session(&mut self) -> Option<Session> {
        let started = self.shared.now();
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        let response = self.nodes[node].send(wire::create_session(), self.shared.plan.timeout).await.ok()?;
        let id = wire::session_id(&response)?;
        Some(Session { number: wire::session_number(&id), id, started, keys: BTreeSet::new() })
    }

    /// Destroys the session, which releases all its keys atomically.
    async fn end_session(&mut self, number: u64) {
        let operation = Operation::EndSession { session: number };
        let (outcome, times) = self.send("", operation).await;
        for key in self.session.take().into_iter().flat_map(|session| session.keys) {
            self.record(key, operation, outcome.clone(), times);
        }
    }

    /// Makes and records one call. Returns the response, if there was one.
    async fn call(&mut self, key: usize, operation: Operation) -> Option<KeyResponse> {
        let name = self.shared.key(key);
        let (outcome, times) = self.send(&name, operation).await;
        self.record(key, operation, outcome.clone(), times);
        match outcome {
            Outcome::Completed(response) => return Some(response),
            // The session has probably expired; the next lock attempt creates a new one.
            Outcome::Failed => self.session = None,
            Outcome::Unknown => {}
        }
        tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        None
    }

    async fn send(&mut self, key: &str, operation: Operation) -> (Outcome<KeyResponse>, (u64, u64)) {
        let session = self.session.as_ref().map_or("", |session| &session.id);
        let request = wire::kv_request(key, operation, session);
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        self.shared.begin_call();
        let start = self.shared.now();
        let response = self.nodes[node].send(request, self.shared.plan.timeout).await;
        let end = self.shared.now();
        self.shared.end_call();
        let (outcome, error_kind) = wire::outcome(operation, &response);
        if let Some(kind) = error_kind {
            *self.recording.errors.entry(kind).or_default() += 1;
        }
        self.recording.calls += u64::from(outcome != Outcome::Failed);
        self.recording.unknown += u64::from(outcome == Outcome::Unknown);
        (outcome, (start, end))
    }

    fn record(
        &mut self,
        key: usize,
        operation: Operation,
        outcome: Outcome<KeyResponse>,
        (start, end): (u64, u64),
    ) {
        let call = Call { client: self.number, operation, outcome, start, end };
        self.recording.history.push(&self.shared.key(key), call);
    }

    /// A value that is unique across all clients.
    fn next_value(&mut self) -> u64 {
        self.writes += 1;
        (self.number + 1) * VALUES_PER_CLIENT + self.writes
    }

    /// Retries a write until it is acknowledged, then returns the index from [`Self::read_with_retry`].
    /// Returns `u64::MAX` on timeout.
    pub(super) async fn write_with_retry(&mut self, key: usize) -> u64 {
        let started = self.shared.clock.now();
        while self.has_time_left(started) {
            let value = self.next_value();
            if self.call(key, Operation::Write { value }).await == Some(KeyResponse::Done) {
                return self.read_with_retry(key).await;
            }
        }
        u64::MAX
    }

    /// Retries a read until it succeeds. Returns the key's index, 0 if it does not exist, or `u64::MAX` on
    /// timeout.
    pub(super) async fn read_with_retry(&mut self, key: usize) -> u64 {
        let started = self.shared.clock.now();
        while self.has_time_left(started) {
            if let Some(KeyResponse::Value(entry)) = self.call(key, Operation::Read).await {
                return entry.map_or(0, |entry| entry.index);
            }
        }
        u64::MAX
    }

    fn has_time_left(&self, started: Mono) -> bool {
        self.shared.clock.now().since(started) < FINAL_CALL_TIMEOUT
    }
}
