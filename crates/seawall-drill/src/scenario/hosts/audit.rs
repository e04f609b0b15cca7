//! Reads every acknowledged write back from a cluster that has started without caches.

use std::time::Duration;

use futures_util::future::{join, join_all};
use seawall_policy::Rng;
use seawall_rig::Endpoint;
use tokio::time::timeout;

use super::cluster::Cluster;
use super::journal::{Journal, Phase};
use super::load::{Stopped, Store};
use super::setup::RESP_PORT;
use crate::chat::listener::SessionLog;
use crate::chat::sender::MessageSender;
use crate::chat::tally::tally;
use crate::check::ledger::Verification;
use crate::graph::audit::compare;
use crate::graph::client::GraphClient;
use crate::graph::worker::WorkerReport;
use crate::scenario::matrix::{chain, first_and_last_line};
use crate::scenario::{Repeat, RunContext, Target, Value, common};

pub(super) const LOST: Target =
    Target::at_most(common::LOST, 0.0, "writes", "acknowledged writes are durable");
pub(super) const DUPLICATED: Target =
    Target::at_most(common::DUPLICATED, 0.0, "writes", "a retry with the same key is applied once");
pub(super) const WRONG: Target =
    Target::at_most("wrong responses", 0.0, "responses", "no response contradicts an acknowledged write");
pub(super) const ACKNOWLEDGED: Target =
    Target::informational("acknowledged", "writes", "all of them are verified");

/// Time for each part of the audit. It only keeps a system that is down from hanging the drill.
const TIMEOUT_QUICK: Duration = Duration::from_secs(45);
pub(super) const TIMEOUT_FULL: Duration = Duration::from_secs(180);
/// Problems described for each part; all are counted.
const EXAMPLES_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Findings {
    acknowledged: u64,
    lost: u64,
    duplicated: u64,
    wrong: u64,
    /// Why something could not be checked.
    unchecked: Option<String>,
    examples: Vec<String>,
}

impl Findings {
    pub(super) fn wrong_responses(journal: &Journal) -> Findings {
        let examples = journal.wrong_responses();
        Findings { wrong: examples.len() as u64, examples, ..Findings::default() }
    }

    pub(super) fn unchecked(reason: String) -> Findings {
        Findings { unchecked: Some(reason), ..Findings::default() }
    }
}

impl From<Verification> for Findings {
    fn from(verified: Verification) -> Findings {
        Findings {
            acknowledged: verified.acknowledged,
            lost: verified.lost,
            duplicated: verified.duplicated,
            wrong: 0,
            unchecked: (verified.unreadable > 0)
                .then(|| format!("{} items could not be read", verified.unreadable)),
            examples: verified.examples,
        }
    }
}

/// Records the audit's measures and returns lines for the timeline.
pub(super) async fn run(
    ctx: &RunContext,
    cluster: &mut Cluster<'_>,
    load: Stopped,
    repeat: &mut Repeat,
) -> Vec<String> {
    let mut parts = vec![Findings::wrong_responses(&load.journal)];
    match cluster.restart_without_caches().await {
        Ok(()) => {
            let stores = load
                .stores
                .iter()
                .map(|store| limited(ctx, store.system.name(), ledger(ctx, cluster, store)));
            let resp = limited(ctx, "graph, RESP", resp(cluster, load.resp));
            let (stores, resp) = join(join_all(stores), resp).await;
            parts.extend(stores);
            parts.push(resp);
            // After the ledger's, which waits until chat serves and may add messages.
            parts.push(limited(ctx, "chat history", chat(load.chat, load.sessions, &load.lossy)).await);
        }
        Err(error) => {
            let error = first_and_last_line(&chain(&error));
            parts.push(Findings::unchecked(format!("the cluster did not start again: {error}")));
        }
    }
    record(parts, repeat)
}

/// Records the sums of `parts`, and returns their messages.
pub(super) fn record(parts: Vec<Findings>, repeat: &mut Repeat) -> Vec<String> {
    let unchecked = parts.iter().find_map(|part| part.unchecked.clone());
    let total = |count: fn(&Findings) -> u64| match (parts.iter().map(count).sum(), &unchecked) {
        (0, Some(reason)) => Value::NotMeasured(reason.clone()),
        (sum, _) => Value::Measured(sum as f64),
    };
    repeat.record(ACKNOWLEDGED.name, total(|part| part.acknowledged));
    repeat.record(LOST.name, total(|part| part.lost));
    repeat.record(DUPLICATED.name, total(|part| part.duplicated));
    repeat.record(WRONG.name, total(|part| part.wrong));
    let lines =
        |part: Findings| part.unchecked.into_iter().chain(part.examples.into_iter().take(EXAMPLES_MAX));
    parts.into_iter().flat_map(lines).map(|line| format!("audit: {line}")).collect()
}

async fn limited(ctx: &RunContext, name: &str, part: impl Future<Output = Findings>) -> Findings {
    let limit = if ctx.options.quick { TIMEOUT_QUICK } else { TIMEOUT_FULL };
    within(limit, name, part).await
}

/// Limits a part's time, and puts its name before its messages.
pub(super) async fn within(limit: Duration, name: &str, part: impl Future<Output = Findings>) -> Findings {
    let findings = timeout(limit, part).await;
    let mut findings = findings.unwrap_or_else(|_| Findings::unchecked(format!("not read within {limit:?}")));
    for line in findings.examples.iter_mut().chain(&mut findings.unchecked) {
        *line = format!("{name}: {line}");
    }
    findings
}

async fn ledger(ctx: &RunContext, cluster: &Cluster<'_>, store: &Store) -> Findings {
    // Inverted, because the load derives its keys from the seed's own stream.
    if let Err(error) = store.wait_serving(cluster, &mut Rng::new(!ctx.seed)).await {
        return Findings::unchecked(error.to_string());
    }
    store.traffic.verify(store.endpoint.clone()).await.into()
}

async fn resp(cluster: &Cluster<'_>, workers: Option<WorkerReport>) -> Findings {
    let Some(workers) = workers else { return Findings::unchecked("a write never got a reply".to_owned()) };
    let found =
        compare(&workers.ledger, &mut GraphClient::new(Endpoint::any_of(cluster.direct(RESP_PORT)))).await;
    Findings {
        acknowledged: workers.acknowledged,
        lost: found.lost,
        duplicated: found.duplicated,
        wrong: workers.unexpected_replies + workers.read_violations + found.miscounted + found.unpaired,
        unchecked: (found.unreadable > 0)
            .then(|| format!("{} objects and lists could not be read", found.unreadable)),
        examples: [workers.examples, found.examples].concat(),
    }
}

async fn chat(
    (mut member, channel): (MessageSender, u64),
    mut sessions: Vec<SessionLog>,
    lossy: &[Phase],
) -> Findings {
    let history = match member.history(channel).await {
        Ok(history) => history,
        Err(problem) => return Findings::unchecked(problem),
    };
    // A session may have received a message that a failover was then allowed to lose.
    for SessionLog { messages, arrived_at, .. } in &mut sessions {
        let mut at_risk =
            arrived_at.iter().map(|at| lossy.iter().any(|time| (time.start..time.end).contains(at)));
        messages.retain(|message| at_risk.next() != Some(true) || history.contains(message));
    }
    let all = tally(&history, &sessions);
    // Order and exactly-once delivery hold only within a session. Missed messages count towards the outage.
    let unbroken: Vec<SessionLog> = sessions.into_iter().filter(|log| log.identified == 1).collect();
    let unbroken = tally(&history, &unbroken);
    let counts = [
        (all.written_twice, "messages are stored twice"),
        (all.phantom, "delivered messages are not in the history"),
        (unbroken.duplicated, "messages were delivered twice"),
        (unbroken.out_of_order, "messages were delivered out of order"),
    ];
    Findings {
        duplicated: all.written_twice,
        wrong: all.phantom + unbroken.duplicated + unbroken.out_of_order,
        examples: counts
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{count} {what}"))
            .collect(),
        ..Findings::default()
    }
}
