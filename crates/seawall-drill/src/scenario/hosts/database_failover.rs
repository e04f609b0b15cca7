//! Drill: Patroni moves the primary in a switchover, then replaces it after each of several faults.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::{Mono, Rng};
use seawall_rig::hosts::Host;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::probes::{Kind, Pace, Probes, Sample};
use super::{FAILED_REQUESTS, POLL_INTERVAL, Run, audit};
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const AFTER_FAULT: &str = "writes back after the fault";
const AFTER_PROMOTION: &str = "writes back after the promotion";
const CACHED_FAILED: &str = "failed cached reads";
const CACHED_STALE: &str = "cached reads marked stale";
const SWITCHOVER_FAILED: &str = "failed requests, switchover";
const SWITCHOVER_SLOWEST: &str = "slowest request, switchover";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "database-failover",
    title: "under Patroni, the PostgreSQL primary is switched over, killed, silenced and frozen, under load on all systems",
    promise: "writes are back within 30 s (RTO) and within 2 s of the promotion; no acknowledged write is lost \
              (RPO 0); no cached read fails; a switchover fails no request",
    targets: &[
        Target::at_most(AFTER_FAULT, 30.0, "s", "Patroni waits 20 s for the primary"),
        Target::at_most(AFTER_PROMOTION, 2.0, "s", "every process watches the standbys"),
        Target::at_most(CACHED_FAILED, 0.0, "requests", "links and the graph serve them marked as stale"),
        Target::informational(CACHED_STALE, "requests", "while there is no primary"),
        Target::at_most(SWITCHOVER_FAILED, 0.0, "requests", "calls are held; the client does not retry"),
        Target::informational(SWITCHOVER_SLOWEST, "s", "until a standby confirms commits again"),
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        Target::informational(FAILED_REQUESTS, "requests", "after the retry on another balancer"),
        audit::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Synchronous),
        breaks: &[audit::LOST.name],
    }],
    repeats: 1,
    run_repeat: |ctx| {
        Box::pin(async move { super::run_on(&ctx, &SCENARIO, &super::NAMES_WITH_PATRONI, script) })
    },
};

/// Time for a promotion, and again for writes after it. Not a target.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a primary is cut off from its standbys before it is killed, so that it has commits that they lack.
const UNREPLICATED: Duration = Duration::from_secs(2);
/// How long the probes go on after a recovery, to catch a relapse.
const AFTERMATH: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Killed,
    Silent,
    Frozen,
    /// PostgreSQL stays up and keeps accepting writes, whose commits no standby confirms.
    PatroniFrozen,
}

impl Fault {
    fn describe(self) -> &'static str {
        match self {
            Fault::Killed => "is killed",
            Fault::Silent => "goes silent",
            Fault::Frozen => "gets SIGSTOP",
            Fault::PatroniFrozen => "keeps running while its Patroni gets SIGSTOP",
        }
    }
}

/// What one failover took, from the fault and from the promotion.
struct Failover {
    times: Option<(Duration, Duration)>,
    cached: Vec<Sample>,
}

async fn script(run: &mut Run<'_>) -> Result<(), DrillError> {
    // Shifted, because the load and the audit derive their keys from the seed and its inverse.
    let mut rng = Rng::new(run.ctx.seed.wrapping_add(1));
    let is_async = run.ctx.options.without.contains(&Mechanism::Synchronous);
    // The main load reconnects after each timeout. On an unoptimised build those handshakes starve the registry, and
    // with it Patroni.
    if cfg!(debug_assertions) {
        run.load.drain().await?;
        run.note("the main load stopped, because this build is unoptimised; the probes go on".to_owned());
    }
    run.cluster.members()?.wait_settled(false).await?;
    if is_async {
        run.cluster.members()?.configure(&run.cluster.setup, &json!({"synchronous_mode": false})).await?;
    } else {
        switch_over(run, &mut rng).await?;
    }
    let faults = [Fault::Killed, Fault::Silent, Fault::Frozen, Fault::PatroniFrozen];
    let mut failovers = Vec::new();
    for fault in &faults[..if run.ctx.options.quick || is_async { 1 } else { faults.len() }] {
        failovers.push(fail_over(run, *fault, is_async, &mut rng).await?);
    }
    run.repeat.record(AFTER_FAULT, Value::longest(failovers.iter().map(|f| Some(f.times?.0))));
    run.repeat.record(AFTER_PROMOTION, Value::longest(failovers.iter().map(|f| Some(f.times?.1))));
    let count = |filter: fn(&&Sample) -> bool| {
        Value::Measured(failovers.iter().flat_map(|failover| &failover.cached).filter(filter).count() as f64)
    };
    run.repeat.record(CACHED_FAILED, count(|read| read.error.is_some()));
    run.repeat.record(CACHED_STALE, count(|read| read.is_marked_stale));
    Ok(())
}

async fn switch_over(run: &mut Run<'_>, rng: &mut Rng) -> Result<(), DrillError> {
    let mut probes =
        Probes::start(run, &[Kind::Write, Kind::UncachedRead, Kind::CachedRead], Pace::Overlapping, rng)
            .await?;
    run.begin("seawall store switchover".to_owned());
    run.cluster.switch_over().await?;
    run.note("the switchover is complete".to_owned());
    sleep(AFTERMATH).await;
    probes.drain().await;
    let samples = probes.take_samples();
    let failed = samples.iter().filter(|sample| sample.error.is_some()).count();
    run.repeat.record(SWITCHOVER_FAILED, Value::Measured(failed as f64));
    run.repeat.record(SWITCHOVER_SLOWEST, Value::longest(samples.iter().map(|s| Some(s.end.since(s.start)))));
    note_failures(run, &samples);
    Ok(())
}

async fn fail_over(
    run: &mut Run<'_>,
    fault: Fault,
    is_async: bool,
    rng: &mut Rng,
) -> Result<Failover, DrillError> {
    let primary = run.cluster.members()?.wait_settled(is_async).await?;
    let hosts: Vec<Host> = run.cluster.members()?.all.iter().map(|member| member.host().clone()).collect();
    let (host, standbys) = (&hosts[primary], (0..hosts.len()).filter(|m| *m != primary).collect::<Vec<_>>());
    let mut probes = Probes::start(run, &[Kind::Write, Kind::CachedRead], Pace::Sequential, rng).await?;
    if fault == Fault::Killed {
        run.begin(format!("the primary {} is cut off from its standbys", host.name()));
        run.cluster.network.cut(&[host], &standbys.iter().map(|m| &hosts[*m]).collect::<Vec<_>>())?;
        sleep(UNREPLICATED).await;
    }
    if fault == Fault::Silent {
        // The other standby then has more WAL than the one that Patroni promotes.
        let standby = run.cluster.members()?.synchronous_standby(primary).await;
        let standby = standby
            .ok_or_else(|| DrillError::not_serving("Patroni named no synchronous standby", Duration::ZERO))?;
        run.begin(format!("the primary {} is cut off from its synchronous standby", host.name()));
        run.cluster.network.cut(&[host], &[&hosts[standby]])?;
        sleep(UNREPLICATED).await;
    }
    let began = run.begin(format!("the primary {} {}", host.name(), fault.describe()));
    match fault {
        Fault::Killed => host.kill(),
        Fault::Silent => host.silence(),
        Fault::Frozen => host.pause(),
        Fault::PatroniFrozen => run.cluster.members()?.all[primary].pause(),
    }?;
    let (promoted, promoted_at) = wait_for_promotion(run, &standbys).await?;
    run.events.push((promoted_at, format!("{} is promoted", hosts[promoted].name())));
    let waiting = async {
        // A primary whose Patroni is frozen acknowledges writes until the promotion.
        while probes.writes_back_at(promoted_at).is_none() {
            sleep(POLL_INTERVAL).await;
        }
    };
    drop(timeout(FAILOVER_TIMEOUT, waiting).await);
    sleep(AFTERMATH).await;
    probes.drain().await;
    let back_at = probes.writes_back_at(promoted_at);
    run.events.extend(back_at.map(|at| (at, "every system acknowledges writes".to_owned())));
    let mut cached = probes.take_samples();
    note_failures(run, &cached);
    cached.retain(|sample| sample.kind == Kind::CachedRead);

    run.begin(format!("{} returns", host.name()));
    match fault {
        Fault::Killed => {
            run.cluster.network.heal()?;
            run.cluster.restart_member(primary)?;
        }
        Fault::Silent => {
            host.restore()?;
            run.cluster.network.heal()?;
        }
        Fault::Frozen | Fault::PatroniFrozen => host.resume()?,
    }
    run.cluster.members()?.wait_settled(is_async).await?;
    run.note(format!("{} is a standby", host.name()));
    Ok(Failover { times: back_at.map(|at| (at.since(began), at.since(promoted_at))), cached })
}

/// Returns the promoted member, and the last time at which it was seen in recovery.
async fn wait_for_promotion(run: &Run<'_>, standbys: &[usize]) -> Result<(usize, Mono), DrillError> {
    let members = run.cluster.members()?;
    let polling = async {
        let mut in_recovery_at = vec![run.now(); standbys.len()];
        loop {
            let asked_at = run.now();
            let roles = join_all(standbys.iter().map(|member| members.is_primary(*member))).await;
            for ((member, is_primary), seen_at) in standbys.iter().zip(roles).zip(&mut in_recovery_at) {
                match is_primary {
                    Some(true) => return (*member, *seen_at),
                    Some(false) => *seen_at = asked_at,
                    None => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let promoted = timeout(FAILOVER_TIMEOUT, polling).await;
    promoted.map_err(|_| DrillError::not_serving("Patroni promoted no standby", FAILOVER_TIMEOUT))
}

/// Adds the last failed probe of each system and kind to the timeline.
fn note_failures(run: &mut Run<'_>, samples: &[Sample]) {
    let mut failed = BTreeMap::<_, Vec<&Sample>>::new();
    for sample in samples.iter().filter(|sample| sample.error.is_some()) {
        failed.entry((sample.system, format!("{:?}", sample.kind))).or_default().push(sample);
    }
    for ((system, kind), failures) in failed {
        if let Some(Sample { end, error: Some(error), .. }) =
            failures.iter().max_by_key(|sample| sample.start)
        {
            let text =
                format!("  {}, last of {} failed probes ({kind}): {error}", system.name(), failures.len());
            run.events.push((*end, text));
        }
    }
}
