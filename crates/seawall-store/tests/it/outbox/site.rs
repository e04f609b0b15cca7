//! A store on either engine, and processes that deliver its messages to recording receivers.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use seawall_net::host::Host;
use seawall_policy::Clock;
use seawall_store::outbox::{self, Attempt, Endpoint, Failure, Message, Options, Outbox, Sender};
use seawall_store::{Batch, Failpoints, Files, Migration, Op, ShardSet, WriteOutcome, hk};
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::wait::{HANG, eventually};
use tempfile::TempDir;

use crate::support::{TABLES, TestClock, batch, files_on};

pub(super) const SCHEMA: &[Migration] = &[TABLES[0], Migration { version: 2, sql: outbox::SCHEMA }];

pub(super) struct Site {
    pub(super) data: TempDir,
    pub(super) clock: Arc<TestClock>,
    url: Option<String>,
    pub(super) name: &'static str,
}

pub(super) struct Process {
    pub(super) outbox: Outbox,
    pub(super) set: ShardSet,
    pub(super) files: Files,
    host: Host,
}

struct Posts(HashMap<String, Endpoint>, Arc<dyn Clock>);

impl Sender for Posts {
    fn knows(&self, destination: &str) -> bool {
        self.0.contains_key(destination)
    }

    fn send<'a>(&'a self, message: &'a Message) -> Attempt<'a> {
        let request = Request::post("/").header("id", &message.id).body(message.body.clone()).unwrap();
        let endpoint = &self.0[&message.destination];
        Box::pin(async move { Failure::check_status(&endpoint.send(request).await?, self.1.wall()) })
    }
}

/// Retries and cleans up at once, and times nothing out.
pub(super) fn options() -> Options {
    let mut options = Options::default();
    (options.backoff, options.cleanup_interval) = (Duration::from_millis(5), Duration::from_millis(20));
    (options.breaker.open.for_, options.breaker.open.growth) = (Duration::from_millis(20), 1.0);
    options.timeout = 10 * HANG;
    options
}

impl Site {
    /// Each number has its own set in the database.
    pub(super) fn new(url: Option<String>, number: usize) -> Site {
        let name = format!("case{}", char::from(b'a' + number as u8)).leak();
        Site { data: tempfile::tempdir().unwrap(), clock: TestClock::new(), url, name }
    }

    /// Starts a process that knows these destinations, each with its URL.
    pub(super) fn process(&self, options: Options, destinations: &[(&str, String)]) -> Process {
        let host = Host { clock: self.clock.clone(), ..seawall_testkit::host("test") };
        let files = files_on(self.url.as_deref(), self.data.path(), &self.clock, Failpoints::default());
        let set = files.open(self.name, 2, SCHEMA).unwrap();
        let endpoints = destinations
            .iter()
            .map(|(name, url)| (name.to_string(), Endpoint::new(url, None, &host).unwrap()));
        let outbox =
            Outbox::start(options, Arc::new(Posts(endpoints.collect(), host.clock.clone())), &host).unwrap();
        if destinations.is_empty() {
            outbox.clean_up(&set)
        } else {
            outbox.deliver_from(&set)
        }
        Process { outbox, set, files, host }
    }
}

impl Process {
    pub(super) async fn write(&self, hk: i64, ops: Vec<Op>) -> WriteOutcome {
        self.set.of(hk).write(Batch { hk, ..batch(ops) }, self.host.clock.now() + HANG).await
    }

    /// Commits a message for each number, spread over the shards.
    pub(super) async fn send(&self, destinations: &[&str], numbers: std::ops::Range<u32>) {
        let writes = numbers.map(|number| {
            let hk = hk(&number.to_le_bytes());
            self.write(
                hk,
                self.outbox.enqueue(hk, destinations, number.to_string().as_bytes(), Duration::ZERO),
            )
        });
        for outcome in futures_util::future::join_all(writes).await {
            assert!(matches!(outcome, WriteOutcome::Committed { .. }), "{outcome:?}");
        }
    }

    /// Wakes the workers, which do not notice that the test has moved the clock.
    pub(super) async fn wake(&self) {
        for shard in self.set.iter() {
            drop(self.write(shard.hk_min(), Vec::new()).await);
        }
    }

    /// The numbers of pending and of failed messages.
    pub(super) async fn counts(&self, destination: &str) -> Option<(u64, u64)> {
        let backlog = self.outbox.backlogs().await.ok()?.remove(destination).unwrap_or_default();
        Some((backlog.pending, backlog.failed))
    }

    pub(super) async fn wait_for(&self, destination: &str, pending: u64, failed: u64) {
        let what = format!("{destination} has {pending} pending and {failed} failed messages");
        eventually(&what, async || self.counts(destination).await == Some((pending, failed))).await;
    }

    pub(super) fn metric(&self, name: &str) -> u64 {
        let (page, name) = (self.host.metrics.encode(), format!("seawall_test_outbox_{name} "));
        page.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    }

    pub(super) async fn wait_for_metric(&self, name: &str, value: u64) {
        eventually(&format!("{name} is {value}"), async || self.metric(name) == value).await;
    }
}

/// Ends its workers, and leaves attempts in progress with their leases.
impl Drop for Process {
    fn drop(&mut self) {
        self.host.tasks.stop(Duration::ZERO);
    }
}

/// The distinct numbers that have arrived.
pub(super) fn numbers(receiver: &Receiver) -> BTreeSet<u32> {
    receiver.requests().iter().map(|request| request.body.parse().unwrap()).collect()
}
