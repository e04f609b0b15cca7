//! `seawall graph audit`: measures cache consistency by checking that every cache applies every change.
//!
//! The audit reads the change stream, as a cache does, and samples keys with their committed versions. After
//! one second, and again after ten, it queries each tier for the key's version. A cache need not hold the
//! key, but if it does, its version must not be older than the sampled one. The store is queried too: an
//! acknowledged version that it lacks is a lost write.
//!
//! Comparing with the version committed *at sampling time*, rather than the store's current one, makes the
//! check exact: however often a key changes, a fresh response is never counted as stale. (Facebook's Polaris
//! checks its caches this way.)
//!
//! ## Why sample changed keys instead of stored keys
//!
//! Almost all stored data is uncached, and unchanged data cannot become stale. A sample of stored keys would
//! check little and would rarely hit a lost invalidation.

use std::collections::{BTreeMap, VecDeque};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use http::{Method, StatusCode};
use seawall_graph::api::http::wire::{Change, Changes, TierVersion, WireKey};
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Mono, Rng};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::cmd::http::{ApiClient, decode, encode_segment};
use crate::cmd::terminal::escape;
use crate::exit::{Failure, TARGET_MISSED};

/// Delays between sampling a key and checking it.
const CHECK_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];
/// The tiers to query.
const TIERS: [&str; 3] = ["follower", "leader", SOURCE];
/// The store itself.
const SOURCE: &str = "source";
/// Interval for polling changes and checking the keys that are due.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum concurrent version requests.
const IN_FLIGHT_MAX: usize = 32;
/// Maximum pages of changes read from one shard before due keys are checked.
const PAGES_MAX: u32 = 20;
/// Maximum inconsistencies printed in full; all are counted.
const SHOWN_MAX: usize = 20;
/// Rule of three: with no failure in n samples, the rate is below 3/n at 95 % confidence.
const RULE_OF_THREE: f64 = 3.0;

#[derive(Args)]
pub(super) struct AuditArgs {
    /// Seconds to sample changes for; the audit ends ten seconds later
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Number of keys to sample, spread over that time
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    sample: u64,
}

#[derive(Debug, Default, Serialize)]
struct Report {
    /// Changes read from the stream.
    changes: u64,
    sampled: u64,
    /// Gaps in the stream: changes expired before they were read, or the shards changed.
    missed: u64,
    /// Requests that failed.
    #[serde(rename = "unanswered")]
    failed_requests: u64,
    /// One entry per delay and tier.
    #[serde(rename = "looks")]
    tier_results: Vec<TierResult>,
    /// One entry per delay.
    verdicts: Vec<Verdict>,
    /// Descriptions of the stale versions found.
    found: Vec<String>,
}

/// Results for one tier at one delay.
#[derive(Debug, Serialize)]
struct TierResult {
    after_seconds: u64,
    #[serde(rename = "place")]
    tier: &'static str,
    /// Keys that the tier held.
    checked: u64,
    /// Keys that it did not hold.
    absent: u64,
    /// Keys that it held at an older version.
    inconsistent: u64,
}

/// Results for all caches at one delay.
#[derive(Debug, Serialize)]
struct Verdict {
    after_seconds: u64,
    checked: u64,
    inconsistent: u64,
    /// `None` if the sample is too small.
    nines: Option<f64>,
}

/// A sampled key that is waiting to be checked.
#[derive(Clone)]
struct Sample {
    key: WireKey,
    version: u64,
    sampled_at: Mono,
}

pub(super) async fn run(graph: &ApiClient, args: AuditArgs) -> Result<ExitCode, Failure> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let mut audit = Audit::start(graph, &args, clock).await?;
    audit.run().await?;
    let report = audit.report();
    graph.print(&report, || report.table(graph, &args))?;
    let final_results =
        report.tier_results.iter().filter(|result| result.after_seconds == CHECK_DELAYS[1].as_secs());
    let is_stale = final_results.map(|result| result.inconsistent).sum::<u64>() > 0;
    Ok(if is_stale { ExitCode::from(TARGET_MISSED) } else { ExitCode::SUCCESS })
}

/// The current end of each shard's change stream.
async fn heads(graph: &ApiClient) -> Result<Vec<Changes>, Failure> {
    let shards: serde_json::Value = graph.get("/v1/shards").await?;
    let mut heads = Vec::new();
    for shard in 0..shards["shards"].as_array().map_or(0, Vec::len) {
        heads.push(graph.get(&format!("/v1/changes?shard={shard}")).await?);
    }
    Ok(heads)
}

struct Audit<'a> {
    graph: &'a ApiClient,
    clock: Arc<dyn Clock>,
    rng: Rng,
    started_at: Mono,
    duration: Duration,
    sample_size: u64,
    /// Change-stream cursor of each shard.
    cursors: Vec<Changes>,
    /// One FIFO queue per entry of `CHECK_DELAYS`. Keys in a queue wait equally long, so the front is due
    /// first.
    queues: [VecDeque<Sample>; 2],
    report: Report,
}

impl<'a> Audit<'a> {
    async fn start(graph: &'a ApiClient, args: &AuditArgs, clock: Arc<dyn Clock>) -> Result<Self, Failure> {
        let cursors = heads(graph).await?;
        let tier_results = CHECK_DELAYS.iter().flat_map(|after| {
            let after_seconds = after.as_secs();
            TIERS.map(|tier| TierResult { after_seconds, tier, checked: 0, absent: 0, inconsistent: 0 })
        });
        let report = Report { tier_results: tier_results.collect(), ..Report::default() };
        let started_at = clock.now();
        Ok(Audit {
            graph,
            rng: Rng::new(started_at.0 ^ clock.wall().0.cast_unsigned()),
            clock,
            started_at,
            duration: Duration::from_secs(args.seconds),
            sample_size: args.sample,
            cursors,
            queues: Default::default(),
            report,
        })
    }

    async fn run(&mut self) -> Result<(), Failure> {
        loop {
            let now = self.clock.now();
            let is_sampling = now.since(self.started_at) < self.duration;
            if is_sampling {
                for shard in 0..self.cursors.len() {
                    self.poll_changes(shard).await?;
                }
            }
            for round in 0..CHECK_DELAYS.len() {
                self.check_due(round).await;
            }
            if !is_sampling && self.queues.iter().all(VecDeque::is_empty) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads new changes from one shard and samples from them.
    async fn poll_changes(&mut self, shard: usize) -> Result<(), Failure> {
        // Keep only the latest version of each key.
        let mut versions: BTreeMap<WireKey, u64> = BTreeMap::new();
        for _ in 0..PAGES_MAX {
            // A rollback of a split removes a shard.
            let Some(Changes { next, topology, .. }) = self.cursors.get(shard) else { break };
            let topology = if topology.is_empty() { String::new() } else { format!("&topology={topology}") };
            let path = format!("/v1/changes?shard={shard}&after={next}{topology}");
            let response = self.graph.send(Method::GET, &path, None, None).await?;
            if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                self.report.failed_requests += 1;
                break;
            }
            if response.status() == StatusCode::GONE {
                self.report.missed += 1;
                self.cursors = heads(self.graph).await?;
                break;
            }
            let Changes { changes, next, .. } = decode(&response)?;
            let is_caught_up = changes.is_empty();
            self.cursors[shard].next = next;
            self.report.changes += changes.len() as u64;
            versions.extend(changes.into_iter().map(|Change { key, version }| (key, version)));
            if is_caught_up {
                break;
            }
        }
        self.sample_keys(versions);
        Ok(())
    }

    /// Samples random keys up to the quota for the elapsed time, so that a burst cannot use up the whole
    /// sample.
    fn sample_keys(&mut self, versions: BTreeMap<WireKey, u64>) {
        let now = self.clock.now();
        let progress = (now.since(self.started_at).as_secs_f64() / self.duration.as_secs_f64()).min(1.0);
        let due = (self.sample_size as f64 * progress).ceil() as u64;
        let mut versions: Vec<(WireKey, u64)> = versions.into_iter().collect();
        while self.report.sampled < due && !versions.is_empty() {
            let index = (self.rng.next_u64() % versions.len() as u64) as usize;
            let (key, version) = versions.swap_remove(index);
            self.queues[0].push_back(Sample { key, version, sampled_at: now });
            self.report.sampled += 1;
        }
    }

    /// Queries every tier for the keys that are due.
    async fn check_due(&mut self, round: usize) {
        let mut due = Vec::new();
        while let Some(first) = self.queues[round].front()
            && self.clock.now().since(first.sampled_at) >= CHECK_DELAYS[round]
            && let Some(sample) = self.queues[round].pop_front()
        {
            due.push(sample);
        }
        let mut queries =
            due.iter().flat_map(|sample| (0..TIERS.len()).map(move |tier| (sample.clone(), tier)));
        let mut in_flight = JoinSet::new();
        loop {
            while in_flight.len() < IN_FLIGHT_MAX
                && let Some((sample, tier)) = queries.next()
            {
                let graph = self.graph.clone();
                in_flight.spawn(async move {
                    let response = graph.get::<TierVersion>(&path(&sample.key, TIERS[tier])).await;
                    (sample, tier, response)
                });
            }
            let Some(done) = in_flight.join_next().await else { break };
            match done {
                Ok((sample, tier, Ok(response))) => self.record(round, tier, &sample, response.version),
                Ok((_, _, Err(_))) | Err(_) => self.report.failed_requests += 1,
            }
        }
        if let Some(later) = self.queues.get_mut(round + 1) {
            later.extend(due);
        }
    }

    fn record(&mut self, round: usize, tier: usize, sample: &Sample, actual: Option<u64>) {
        let result = &mut self.report.tier_results[round * TIERS.len() + tier];
        let Some(actual) = actual else {
            result.absent += 1;
            return;
        };
        result.checked += 1;
        if actual >= sample.version {
            return;
        }
        result.inconsistent += 1;
        if self.report.found.len() < SHOWN_MAX {
            let key = match &sample.key {
                WireKey::Object(id) => format!("object {}", id.0),
                WireKey::List((id1, atype)) => format!("list {} {atype}", id1.0),
            };
            let (tier, seconds, version) = (TIERS[tier], CHECK_DELAYS[round].as_secs(), sample.version);
            self.report.found.push(format!(
                "{tier} has version {actual} of {key}; {version} was committed {seconds} s before"
            ));
        }
    }

    fn report(mut self) -> Report {
        for after in CHECK_DELAYS.map(|after| after.as_secs()) {
            // Exclude the store: it is correct unless it lost a write, so it would inflate the caches' score.
            let is_cache = |result: &&TierResult| result.after_seconds == after && result.tier != SOURCE;
            let tier_results = || self.report.tier_results.iter().filter(is_cache);
            let checked = tier_results().map(|result| result.checked).sum();
            let inconsistent = tier_results().map(|result| result.inconsistent).sum();
            let verdict =
                Verdict { after_seconds: after, checked, inconsistent, nines: nines(checked, inconsistent) };
            self.report.verdicts.push(verdict);
        }
        self.report
    }
}

fn path(key: &WireKey, tier: &str) -> String {
    match key {
        WireKey::Object(id) => format!("/v1/versions/objects/{}?at={tier}", id.0),
        WireKey::List((id1, atype)) => {
            format!("/v1/versions/lists/{}/{}?at={tier}", id1.0, encode_segment(atype))
        }
    }
}

/// Returns consistency in nines: 0.999 is three. With no inconsistency, this is a lower bound at 95 %
/// confidence.
fn nines(checked: u64, inconsistent: u64) -> Option<f64> {
    let bad = if inconsistent == 0 { RULE_OF_THREE } else { inconsistent as f64 };
    // Fewer than three consistent samples give no bound.
    let rate = bad / checked as f64;
    (checked > 0 && rate <= 1.0).then(|| (-rate.log10()).max(0.0))
}

impl Report {
    fn table(&self, graph: &ApiClient, args: &AuditArgs) -> String {
        let Report { changes, sampled, missed, failed_requests, .. } = self;
        let mut out = format!(
            "audit of {}, {} s: {changes} changes received, {sampled} keys sampled\n\n{:<10} {:>7}  {:>9}  {:>9}  {:>12}\n",
            graph.server, args.seconds, "tier", "after", "checked", "not held", "inconsistent"
        );
        for TierResult { after_seconds, tier, checked, absent, inconsistent } in &self.tier_results {
            out +=
                &format!("{tier:<10} {after_seconds:>5} s  {checked:>9}  {absent:>9}  {inconsistent:>12}\n");
        }
        out.push('\n');
        for Verdict { after_seconds, checked, inconsistent, nines } in &self.verdicts {
            let nines = match nines {
                None => "too few samples".to_owned(),
                Some(nines) if *inconsistent == 0 => format!("at least {nines:.1} nines (95 % confidence)"),
                Some(nines) => format!("{nines:.1} nines"),
            };
            out += &format!("at +{after_seconds} s: {inconsistent} of {checked} inconsistent: {nines}\n");
        }
        for (count, label) in [
            (
                missed,
                "gaps in the change stream (changes expired before they were read, or the shards changed)",
            ),
            (failed_requests, "requests failed"),
        ] {
            if *count > 0 {
                out += &format!("{count} {label}\n");
            }
        }
        if *changes == 0 {
            out += "no changes occurred, so nothing was checked; run the audit while the graph receives writes\n";
        }
        for found in &self.found {
            out += &format!("{}\n", escape(found));
        }
        out.truncate(out.trim_end().len());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nines_reflect_sample_size_and_failures() {
        let rounded = |checked, bad| nines(checked, bad).map(|nines| (nines * 10.0).round() / 10.0);
        assert_eq!(rounded(1000, 1), Some(3.0));
        assert_eq!(rounded(3_000_000, 0), Some(6.0));
        assert_eq!(rounded(4, 4), Some(0.0));
        assert_eq!(rounded(2, 0), None);
        assert_eq!(rounded(0, 0), None);
    }
}
