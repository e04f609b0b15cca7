//! Drill: graph hosts fail one after another. Each is a follower and the leader of a third of the ranges.
//!
//! Writers raise the versions of a few objects through the balancer. Readers poll them at every host's own port, which
//! keeps them in all caches: half with the last write's ticket, and half without.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Method;
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono};
use seawall_rig::Endpoint;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Load, entry, measures, play};
use crate::scenario::chaos::round::Player;
use crate::scenario::hosts::api::{self, number};
use crate::scenario::hosts::scale::graph::create_objects;
use crate::scenario::hosts::scale::p99_seconds;
use crate::scenario::hosts::scale::pacer::{Caller, Pacer, Work, with_header};
use crate::scenario::hosts::setup::GRAPH_PORT;
use crate::scenario::traffic::Traffic;
use crate::scenario::{Control, DrillError, NegativeControl, Repeat, Scenario, Target, Value};

const TICKETS: &str = "tickets violated";
const STALE: &str = "unmarked stale reads";
const INVALIDATION: &str = "invalidation p99";
const WRITE_GAP: &str = "longest write";
const CHECKED: &str = "reads checked";
const OBJECTS: usize = 32;
const WRITES_PER_SECOND: f64 = 64.0;
/// How long after a write a read without a ticket may still miss it, unmarked.
const LAG_MAX: Duration = Duration::from_secs(1);
const READ_GAP: Duration = Duration::from_millis(2);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "graph-host-loss",
    title: "18 times, a host of a graph cluster loses power, is killed, frozen or cut off, while all are read",
    promise: "no acknowledged write is lost (RPO 0); no ticket is violated; no stale read goes unmarked",
    targets: &[
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        Target::at_most(TICKETS, 0.0, "reads", "a ticket keeps read-your-writes on any host"),
        Target::at_most(
            STALE,
            0.0,
            "reads",
            "a follower that is over 1 s behind fails or marks its responses",
        ),
        Target::at_most(INVALIDATION, 1.0, "s", "from a write's response until a follower serves it"),
        Target::informational(WRITE_GAP, "s", "with its retries"),
        Target::informational(CHECKED, "reads", "responses that claimed to be fresh or had a ticket"),
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("drop-invalidation"),
        breaks: &[STALE, INVALIDATION],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { play::<Graph>(&ctx, &SCENARIO) }),
};

struct Objects {
    ids: Vec<u64>,
    /// The acknowledged writes of each object, oldest first.
    writes: Vec<Mutex<Vec<Write>>>,
    clock: Arc<dyn Clock>,
    findings: Mutex<Findings>,
}

struct Write {
    version: u64,
    ticket: String,
    acknowledged_at: Mono,
}

#[derive(Default)]
struct Findings {
    violations: u64,
    stale: u64,
    checked: u64,
    invalidations: Vec<Duration>,
    longest_write: Duration,
}

impl Work for Objects {
    /// There is one worker for each object.
    fn call<'a>(&'a self, caller: &'a mut Caller, object: usize, turn: u64, due: Mono) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (key, path) = (format!("drill-{object}-{turn}"), format!("/v1/objects/{}", self.ids[object]));
            let request = api::request(Method::PATCH, &path, &json!({"set": {"name": key}}));
            let Some(response) = caller.send(with_header(request, "idempotency-key", &key)).await else {
                return;
            };
            let version =
                api::parse(&response).ok().and_then(|body| number(&body["version"])).unwrap_or_default();
            let ticket = response.headers().get("seawall-ticket").and_then(|ticket| ticket.to_str().ok());
            let (ticket, acknowledged_at) = (ticket.unwrap_or_default().to_owned(), self.clock.now());
            self.writes[object].lock().push(Write { version, ticket, acknowledged_at });
            let mut findings = self.findings.lock();
            findings.longest_write = findings.longest_write.max(acknowledged_at.since(due));
        })
    }
}

impl Objects {
    /// Never returns.
    async fn keep_reading(self: Arc<Self>, host: Endpoint) {
        let mut client = Traffic::connect(host);
        // The last version of each object that this host served, unless it has failed or marked a response since.
        let mut served = [None; OBJECTS];
        for object in (0..OBJECTS).cycle() {
            sleep(READ_GAP).await;
            let last = self.writes[object].lock().last().map(|write| (write.version, write.ticket.clone()));
            let (request, with_ticket) =
                (api::get(&format!("/v1/objects/{}", self.ids[object])), last.filter(|_| object % 2 == 1));
            let request =
                with_ticket.iter().fold(request, |r, (_, ticket)| with_header(r, "seawall-ticket", ticket));
            let start = self.clock.now();
            let response = client.send(request, READ_TIMEOUT).await.ok();
            let is_marked =
                response.as_ref().is_some_and(|response| response.headers().contains_key("seawall-stale"));
            let version = response.and_then(|response| number(&api::parse(&response).ok()?["version"]));
            match (version, with_ticket) {
                (Some(version), Some((written, _))) => {
                    let mut findings = self.findings.lock();
                    findings.violations += u64::from(version < written);
                    findings.checked += 1;
                }
                (Some(version), None) if !is_marked => {
                    self.observe(object, served[object].replace(version), version, start);
                }
                _ => served = [None; OBJECTS],
            }
        }
    }

    fn observe(&self, object: usize, before: Option<u64>, version: u64, start: Mono) {
        let (writes, now) = (self.writes[object].lock(), self.clock.now());
        let first_after = |version: u64| writes.get(writes.partition_point(|write| write.version <= version));
        let mut findings = self.findings.lock();
        findings.checked += 1;
        findings.stale +=
            u64::from(first_after(version).is_some_and(|w| start.since(w.acknowledged_at) > LAG_MAX));
        let newly_served = before.and_then(first_after).filter(|write| write.version <= version);
        findings.invalidations.extend(newly_served.map(|write| now.since(write.acknowledged_at)));
    }
}

struct Graph {
    objects: Arc<Objects>,
    writing: Pacer,
    readers: JoinSet<()>,
}

impl Load for Graph {
    const SYSTEM: &str = "graph";
    const PORT: u16 = GRAPH_PORT;
    const FAULT_TIME: Duration = Duration::from_secs(8);
    const ROUNDS: usize = 18;

    async fn start(player: &Player<'_>, endpoint: Endpoint) -> Result<Graph, DrillError> {
        let clock = &player.ctx.clock;
        let ids = create_objects(&endpoint, OBJECTS).await?;
        let writes = ids.iter().map(|_| Mutex::default()).collect();
        let objects = Arc::new(Objects { ids, writes, clock: clock.clone(), findings: Mutex::default() });

        let writing = Pacer::start(endpoint, clock.clone(), objects.clone(), OBJECTS, WRITES_PER_SECOND);
        let access = player.site.access().borrow().clone();
        let hosts = access.members.iter().map(|host| access.setup.direct(host, GRAPH_PORT));
        let readers = hosts.map(|host| objects.clone().keep_reading(host)).collect();
        Ok(Graph { objects, writing, readers })
    }

    async fn finish(self, player: &Player<'_>, repeat: &mut Repeat) -> Result<(), DrillError> {
        self.writing.stop(|line| player.note(line)).await;
        drop(self.readers);

        let found = std::mem::take(&mut *self.objects.findings.lock());
        for (measure, count) in [(TICKETS, found.violations), (STALE, found.stale), (CHECKED, found.checked)]
        {
            repeat.record(measure, Value::Measured(count as f64));
        }
        repeat.record(INVALIDATION, p99_seconds(found.invalidations));
        repeat.record(WRITE_GAP, Value::seconds(Some(found.longest_write)));

        // Each object was created at version 1, and each write adds one.
        let mut lost = 0;
        let mut duplicated = 0;
        let mut caller = Caller::new(entry(player, Self::SYSTEM));
        for (id, writes) in self.objects.ids.iter().zip(&self.objects.writes) {
            let object = caller.require(api::get(&format!("/v1/objects/{id}?consistency=critical"))).await?;
            let stored = number(&object["version"]).unwrap_or_default();
            let expected = writes.lock().len() as u64 + 1;
            lost += expected.saturating_sub(stored);
            duplicated += stored.saturating_sub(expected);
        }
        repeat.record(measures::LOST.name, Value::Measured(lost as f64));
        repeat.record(measures::DUPLICATED.name, Value::Measured(duplicated as f64));
        Ok(())
    }
}
