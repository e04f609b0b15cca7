//! A load-generating graph client that creates, updates and deletes objects and associations, and checks
//! read-your-writes.
//!
//! No other worker writes to its objects and pairs, so it always knows what a read must return. One object is
//! shared by all workers, each with its own associations to it.
//!
//! A retrying worker writes with idempotency keys until it gets a reply. A non-retrying worker writes once
//! without a key and abandons the write if there is no reply, leaving the server to repair any partial
//! effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::Endpoint;

use super::client::GraphClient;
use super::ledger::{Edge, FRIEND, LIKES, Ledger, List, Object, REQUESTED, inverse};
use super::resp::Reply;

/// Most objects that a worker keeps.
const OBJECTS_MAX: usize = 24;
/// Objects created before the first association.
const OBJECTS_MIN: usize = 4;
/// Default for the longest pause between operations, in milliseconds.
const PAUSE_MS_MAX: u64 = 8;
/// Limit on the problems described in a report; all are counted.
const EXAMPLES_MAX: usize = 5;
/// Longest list that is read back in one piece.
const LIST_MAX: usize = 1_000;

/// State shared between the workers and the scenario.
#[derive(Debug, Default)]
pub struct Shared {
    pub stop: AtomicBool,
    pub read_violations: AtomicU64,
}

/// Start time of a worker's latest successful request; 0 if there was none.
#[derive(Debug, Clone, Default)]
pub struct LastSuccess(Arc<AtomicU64>);

impl LastSuccess {
    /// Returns that start time.
    #[must_use]
    pub fn get(&self) -> Mono {
        Mono(self.0.load(Ordering::Relaxed))
    }
}

#[derive(Debug, Default)]
pub struct WorkerReport {
    /// The expected state.
    pub ledger: Ledger,
    pub acknowledged: u64,
    /// Writes abandoned without a reply.
    pub abandoned: u64,
    /// Write replies that contradict the ledger.
    pub unexpected_replies: u64,
    /// Reads that did not reflect the worker's own writes.
    pub read_violations: u64,
    /// Descriptions of the first few problems.
    pub examples: Vec<String>,
}

/// One load-generating client.
pub struct Worker {
    client: GraphClient,
    pause_ms_max: u64,
    number: usize,
    retries_writes: bool,
    shared_object: u64,
    rng: Rng,
    clock: Arc<dyn Clock>,
    shared: Arc<Shared>,
    last_success: LastSuccess,
    /// Objects that this worker may still write to.
    owned: Vec<u64>,
    /// Operations started; used to derive keys, times and values.
    count: u64,
    /// Target of the last acknowledged write, verified after a reconnect.
    last_write: Option<WriteTarget>,
    connections_opened: u64,
    report: WorkerReport,
}

#[derive(Debug, Clone, Copy)]
enum WriteTarget {
    Object(u64),
    Edge(Edge),
}

impl Worker {
    /// Creates worker `number` for the graph at `endpoint`.
    #[must_use]
    pub fn new(
        endpoint: impl Into<Endpoint>,
        number: usize,
        retries_writes: bool,
        shared_object: u64,
        seed: u64,
        clock: Arc<dyn Clock>,
        shared: Arc<Shared>,
    ) -> Worker {
        Worker {
            client: GraphClient::new(endpoint),
            pause_ms_max: PAUSE_MS_MAX,
            number,
            retries_writes,
            shared_object,
            rng: Rng::new(seed),
            clock,
            shared,
            last_success: LastSuccess::default(),
            owned: Vec::new(),
            count: 0,
            last_write: None,
            connections_opened: 0,
            report: WorkerReport::default(),
        }
    }

    /// Sets the longest pause between operations, in milliseconds.
    #[must_use]
    pub fn with_pause(self, pause_ms_max: u64) -> Worker {
        Worker { pause_ms_max, ..self }
    }

    /// A handle for observing the worker's progress.
    #[must_use]
    pub fn last_success(&self) -> LastSuccess {
        self.last_success.clone()
    }

    /// Runs until [`Shared::stop`] is set.
    pub async fn run(mut self) -> WorkerReport {
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.count += 1;
            self.step().await;
            tokio::time::sleep(Duration::from_millis(self.rng.below(self.pause_ms_max))).await;
        }
        self.report
    }

    async fn step(&mut self) {
        if self.owned.len() < OBJECTS_MIN {
            return self.create_object().await;
        }
        match self.rng.below(100) {
            0..8 if self.owned.len() < OBJECTS_MAX => self.create_object().await,
            0..20 => self.update_object().await,
            20..50 => self.like().await,
            50..60 => self.unlike().await,
            60..70 => self.request_friend().await,
            70..80 => self.befriend().await,
            80..82 if self.owned.len() > OBJECTS_MIN + 2 => self.delete_object().await,
            _ => self.verify_random().await,
        }
    }

    async fn create_object(&mut self) {
        let name = format!("v{}-{}", self.number, self.count);
        let result = self.write(&["OBJ.ADD", "user"], &["FIELDS", "name", &name]).await;
        if let Some(Reply::Integer(id)) = result
            && let Ok(id) = u64::try_from(id)
        {
            self.owned.push(id);
            self.report.ledger.objects.insert(id, Object { version: 1, name: Some(name) });
            self.on_ack(WriteTarget::Object(id)).await;
        } else if let Some(other) = result {
            self.record_unexpected_reply(format!("OBJ.ADD of {name}: {other:?}"));
        }
    }

    async fn update_object(&mut self) {
        let id = self.random_object();
        let name = format!("v{}-{}", self.number, self.count);
        let result = self.write(&["OBJ.UPDATE", &id.to_string()], &["FIELDS", "name", &name]).await;
        self.record_object_write(id, Some(name), result, |version| version + 1).await;
    }

    async fn delete_object(&mut self) {
        let id = self.random_object();
        let result = self.write(&["OBJ.DELETE", &id.to_string()], &[]).await;
        self.record_object_write(id, None, result, |_| 1).await;
        self.owned.retain(|owned| *owned != id);
    }

    /// Records the result of an object write, which may be unknown.
    async fn record_object_write(
        &mut self,
        id: u64,
        name: Option<String>,
        result: Option<Reply>,
        expected: impl Fn(u64) -> u64,
    ) {
        let Some(reply) = result else {
            // The object's state is unknown from here on.
            self.report.ledger.mark_unknown(id, id);
            self.owned.retain(|owned| *owned != id);
            return;
        };
        let Some(object) = self.report.ledger.objects.get_mut(&id) else { return };
        let expected = expected(object.version);
        *object = Object { version: object.version + 1, name };
        if reply.number() != Some(expected) {
            self.record_unexpected_reply(format!("write to object {id}: {reply:?} instead of {expected}"));
        }
        self.on_ack(WriteTarget::Object(id)).await;
    }

    async fn like(&mut self) {
        let id1 = self.random_object();
        // An abandoned write would make the shared object's list unknown for all workers.
        let is_shared = self.retries_writes && self.rng.below(3) == 0;
        let id2 = if is_shared { self.shared_object } else { self.random_object() };
        self.add_edge((id1, LIKES, id2)).await;
    }

    async fn request_friend(&mut self) {
        let edge = (self.random_object(), REQUESTED, self.random_object());
        self.add_edge(edge).await;
    }

    async fn add_edge(&mut self, edge: Edge) {
        let time = self.count;
        let ends = [edge.0.to_string(), edge.2.to_string()];
        let command = ["ASSOC.ADD", &ends[0], edge.1, &ends[1], "TIME", &time.to_string()];
        if let Some(reply) = self.write_edge(edge, &command).await {
            let is_new = self.report.ledger.add(edge, time);
            self.record_edge_write(edge, &reply, is_new).await;
        }
    }

    async fn unlike(&mut self) {
        let Some(edge) = self.random_edge(LIKES) else { return self.like().await };
        let ends = [edge.0.to_string(), edge.2.to_string()];
        if let Some(reply) = self.write_edge(edge, &["ASSOC.DELETE", &ends[0], edge.1, &ends[1]]).await {
            let existed = self.report.ledger.delete(edge);
            self.record_edge_write(edge, &reply, existed).await;
        }
    }

    async fn befriend(&mut self) {
        let Some(edge) = self.random_edge(REQUESTED) else { return self.request_friend().await };
        let ends = [edge.0.to_string(), edge.2.to_string()];
        let command = ["ASSOC.CHANGETYPE", &ends[0], edge.1, &ends[1], FRIEND];
        if let Some(reply) = self.write_edge(edge, &command).await {
            let existed = self.report.ledger.change_type(edge, FRIEND);
            self.record_edge_write((edge.0, FRIEND, edge.2), &reply, existed).await;
        }
    }

    /// Writes to a pair unless its state is unknown. Marks it unknown if there is no reply.
    async fn write_edge(&mut self, edge: Edge, command: &[&str]) -> Option<Reply> {
        if self.report.ledger.is_unknown(edge.0, edge.2) {
            return None;
        }
        let result = self.write(command, &[]).await;
        if result.is_none() {
            self.report.ledger.mark_unknown(edge.0, edge.2);
        }
        result
    }

    async fn record_edge_write(&mut self, edge: Edge, reply: &Reply, expected: bool) {
        let expected = u64::from(expected);
        if reply.number() != Some(expected) {
            self.record_unexpected_reply(format!("write to {edge:?}: {reply:?} instead of {expected}"));
        }
        self.on_ack(WriteTarget::Edge(edge)).await;
    }

    /// Sends a write: with a key and retries, or once without a key. `None` means that it was abandoned.
    async fn write(&mut self, prefix: &[&str], suffix: &[&str]) -> Option<Reply> {
        let started = self.clock.now();
        let key = format!("drill-{}-{}", self.number, self.count);
        let result = if self.retries_writes {
            let command = [prefix, &["KEY", &key], suffix].concat();
            self.client.send_with_retry(&command).await
        } else {
            self.client.send_once(&[prefix, suffix].concat()).await
        };
        if self.client.connections_opened() > self.connections_opened {
            self.connections_opened = self.client.connections_opened();
            // After a reconnect, verify the last write acknowledged before the crash, unless this one
            // overwrote it.
            if let Some(last) = self.last_write.filter(|last| !touches(prefix, *last)) {
                self.verify(last).await;
            }
        }
        match &result {
            Some(_) => {
                self.report.acknowledged += 1;
                self.last_success.0.store(started.0, Ordering::Relaxed);
            }
            None => self.report.abandoned += 1,
        }
        result
    }

    /// Verifies half of the acknowledged writes immediately.
    async fn on_ack(&mut self, target: WriteTarget) {
        self.last_write = Some(target);
        if self.rng.below(2) == 0 {
            self.verify(target).await;
        }
    }

    async fn verify_random(&mut self) {
        let id = self.random_object();
        let target = match self.rng.below(3) {
            0 => WriteTarget::Object(id),
            1 => WriteTarget::Edge((id, LIKES, self.random_object())),
            _ => WriteTarget::Edge((id, FRIEND, self.random_object())),
        };
        self.verify(target).await;
    }

    async fn verify(&mut self, target: WriteTarget) {
        match target {
            WriteTarget::Object(id) => self.verify_object(id).await,
            WriteTarget::Edge(edge) => {
                for side in [edge, inverse(edge)] {
                    if side.0 == self.shared_object {
                        self.verify_edge(side).await;
                    } else {
                        self.verify_list((side.0, side.1)).await;
                    }
                }
            }
        }
    }

    async fn verify_object(&mut self, id: u64) {
        if self.report.ledger.is_unknown(id, id) {
            return;
        }
        let Some(reply) = self.read(&["OBJ.GET", &id.to_string()]).await else { return };
        let Some(object) = self.report.ledger.objects.get(&id) else { return };
        if !matches_object(&reply, object) {
            let description = format!("object {id}: {reply:?} instead of {object:?}");
            self.record_read_violation(description);
        }
    }

    async fn verify_list(&mut self, (id, atype): List) {
        if self.report.ledger.has_unknown(id) {
            return;
        }
        let (id_text, limit) = (id.to_string(), LIST_MAX.to_string());
        let Some(reply) = self.read(&["ASSOC.RANGE", &id_text, atype, "0", &limit]).await else { return };
        let expected = self.report.ledger.list((id, atype));
        if parse_range(&reply).as_deref() != Some(&expected) {
            return self
                .record_read_violation(format!("list {id} {atype}: {reply:?} instead of {expected:?}"));
        }
        let Some(reply) = self.read(&["ASSOC.COUNT", &id_text, atype]).await else { return };
        let count = expected.len() as u64;
        if reply.number() != Some(count) {
            self.record_read_violation(format!("count {id} {atype}: {reply:?} instead of {count}"));
        }
    }

    async fn verify_edge(&mut self, edge: Edge) {
        if self.report.ledger.is_unknown(edge.0, edge.2) {
            return;
        }
        let ends = [edge.0.to_string(), edge.2.to_string()];
        let Some(reply) = self.read(&["ASSOC.GET", &ends[0], edge.1, &ends[1]]).await else { return };
        let actual = reply.items().first().and_then(|actual| actual.items().get(1)?.number());
        let expected = self.report.ledger.edges.get(&edge).copied();
        if actual != expected {
            self.record_read_violation(format!("{edge:?}: {reply:?} instead of {expected:?}"));
        }
    }

    /// `None` means no reply, which says nothing about the data.
    async fn read(&mut self, command: &[&str]) -> Option<Reply> {
        let started = self.clock.now();
        let reply = self.client.send_once(command).await?;
        self.last_success.0.store(started.0, Ordering::Relaxed);
        Some(reply)
    }

    fn record_read_violation(&mut self, description: String) {
        self.report.read_violations += 1;
        self.shared.read_violations.fetch_add(1, Ordering::Relaxed);
        self.add_example(description);
    }

    fn record_unexpected_reply(&mut self, description: String) {
        self.report.unexpected_replies += 1;
        self.add_example(description);
    }

    fn add_example(&mut self, description: String) {
        if self.report.examples.len() < EXAMPLES_MAX {
            self.report.examples.push(description);
        }
    }

    fn random_object(&mut self) -> u64 {
        self.owned[self.rng.below(self.owned.len() as u64) as usize]
    }

    fn random_edge(&mut self, atype: &str) -> Option<Edge> {
        let all: Vec<Edge> =
            self.report.ledger.edges.keys().copied().filter(|edge| edge.1 == atype).collect();
        let n = self.rng.below(all.len().max(1) as u64) as usize;
        all.get(n).copied()
    }
}

/// Whether `command` may modify `target`.
fn touches(command: &[&str], target: WriteTarget) -> bool {
    let ids = match target {
        WriteTarget::Object(id) => [id, id],
        WriteTarget::Edge((id1, _, id2)) => [id1, id2],
    };
    ids.iter().any(|id| command.contains(&id.to_string().as_str()))
}

/// Whether an OBJ.GET reply matches the expected object.
#[must_use]
pub fn matches_object(reply: &Reply, object: &Object) -> bool {
    let Some(name) = &object.name else { return *reply == Reply::Null };
    let version = reply.field("version").and_then(Reply::number);
    version == Some(object.version) && reply.field("name").and_then(Reply::text) == Some(name)
}

/// Parses a range without data into (id2, time) pairs; `None` if the reply is not a range.
#[must_use]
pub fn parse_range(reply: &Reply) -> Option<Vec<(u64, u64)>> {
    let Reply::Array(items) = reply else { return None };
    items.chunks(2).map(|pair| Some((pair.first()?.number()?, pair.get(1)?.number()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(numbers: &[i64]) -> Reply {
        Reply::Array(numbers.iter().map(|n| Reply::Integer(*n)).collect())
    }

    #[test]
    fn parse_range_requires_complete_pairs() {
        assert_eq!(parse_range(&items(&[7, 10, 8, 9])), Some(vec![(7, 10), (8, 9)]));
        assert_eq!(parse_range(&items(&[])), Some(vec![]));
        assert_eq!(parse_range(&items(&[7, 10, 8])), None);
        assert_eq!(parse_range(&Reply::Error("TRYAGAIN".to_owned())), None);
    }

    #[test]
    fn object_matches_by_version_and_name() {
        let text = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
        let reply = Reply::Array(vec![
            text("type"),
            text("user"),
            text("version"),
            Reply::Integer(2),
            text("name"),
            text("x"),
        ]);
        let object = |version, name: Option<&str>| Object { version, name: name.map(str::to_owned) };
        assert!(matches_object(&reply, &object(2, Some("x"))));
        assert!(
            !matches_object(&reply, &object(3, Some("x"))) && !matches_object(&reply, &object(2, Some("y")))
        );
        assert!(!matches_object(&reply, &object(2, None)) && matches_object(&Reply::Null, &object(2, None)));
    }
}
