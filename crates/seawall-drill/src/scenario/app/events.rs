//! Injects each event and takes its measures.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use seawall_policy::Rng;
use seawall_rig::fault::proxy::Proxy;
use seawall_rig::fault::{Stream, Toxic};
use tokio::time::sleep;

use super::run::{Run, SAMPLE, TIMEOUT, WAIT_MAX};
use super::scratch::Backends;
use super::status::Status;
use super::{Event, overload, targets};
use crate::load::{self, Failure};
use crate::scenario::{DrillError, Target, Value};

/// Load before a signal, so that it meets open connections, and after the replacement.
const MARGIN: Duration = Duration::from_secs(1);
const DEPENDENCY_FAULT: Duration = Duration::from_secs(6);
/// Longer than clients wait.
const DELAY: Duration = TIMEOUT.saturating_mul(2);
/// Covers a slow start and the rollout of a release that was not reverted.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn play(run: &mut Run<'_>, event: Event) -> Result<(), DrillError> {
    let dependencies = run.plan.dependencies.join(", ");
    match event {
        Event::Kill => {
            run.note(format!("{event}: one instance gets SIGKILL"));
            signal_instance(run, Signal::KILL, targets::KILL).await
        }
        Event::Hang => {
            run.note(format!("{event}: one instance gets SIGSTOP"));
            signal_instance(run, Signal::STOP, targets::HANG).await
        }
        Event::SlowDependency => {
            run.note(format!("{event}: the responses of {dependencies} take {DELAY:?}"));
            let toxic = Toxic::Latency { delay: DELAY, jitter: Duration::ZERO };
            break_dependencies(run, event, toxic, targets::SLOW).await
        }
        Event::FailingDependency => {
            run.note(format!("{event}: every connection to {dependencies} is reset"));
            break_dependencies(run, event, Toxic::ResetPeer { after: Duration::ZERO }, targets::FAILING).await
        }
        Event::Overload => overload::play(run).await,
        Event::BadDeploy => {
            run.note(format!("{event}: a release passes its health check and responds with 500"));
            deploy(run).await
        }
    }
}

async fn signal_instance(run: &mut Run<'_>, signal: Signal, targets: [Target; 2]) -> Result<(), DrillError> {
    let ctx = run.ctx;
    let plan = run.plan;
    let work = run.under_load(async |scratch| {
        sleep(MARGIN).await;
        let pid = signal_one(&scratch.status(&plan.name).await, signal, ctx.seed)?;
        let start = ctx.clock.now();

        let status = Status::wait_for(&scratch.operator, &plan.name, WAIT_MAX, is_replaced(pid)).await;
        let took = status.and(Some(ctx.clock.now().since(start)));
        sleep(MARGIN).await;
        Ok(took)
    });
    let (took, load) = work.await?;

    let [replacement, failures] = targets;
    run.measure(replacement, Value::seconds(took));
    run.measure(failures, failed(&load));
    Ok(())
}

/// Signals the process group of a healthy instance, and returns its id.
fn signal_one(status: &Status, signal: Signal, seed: u64) -> Result<i32, DrillError> {
    // To the kernel, the groups 0 and 1 mean this one and every process.
    let pids = Vec::from_iter(status.healthy().map(|instance| instance.pid).filter(|pid| *pid > 1));
    let index = Rng::new(seed).below(pids.len().max(1) as u64) as usize;
    let group = pids.get(index).copied().and_then(Pid::from_raw);
    let group = group.ok_or_else(|| DrillError::Unexpected("no instance is healthy".to_owned()))?;

    kill_process_group(group, signal)
        .map_err(std::io::Error::from)
        .map_err(DrillError::setup("signal an instance"))?;
    Ok(pids[index])
}

fn is_replaced(pid: i32) -> impl Fn(&Status) -> bool {
    move |status| status.is_complete() && !status.has_healthy(pid)
}

async fn break_dependencies(
    run: &mut Run<'_>,
    event: Event,
    toxic: Toxic,
    targets: [Target; 4],
) -> Result<(), DrillError> {
    let plan = run.plan;
    let calls = run.scratch.dependency_calls().await;
    run.load(plan.rate, SAMPLE).await?;
    if run.scratch.dependency_calls().await <= calls {
        run.skip(event, "no request reached a dependency; name one that does with --path");
        return Ok(());
    }

    let proxies = insert_proxies(run).await?;
    let before = run.scratch.status(&plan.name).await;
    proxies.iter().for_each(|proxy| proxy.set(Stream::Down, toxic));
    let load = run.load(plan.rate, DEPENDENCY_FAULT).await?;
    proxies.iter().for_each(Proxy::clear_all);
    run.note_load(&load);

    let took = run.recovery(run.now(), WAIT_MAX).await?;
    let after = run.scratch.status(&plan.name).await;
    let running = Vec::from_iter(after.instances.iter().map(|instance| instance.pid));
    let lost = before.healthy().filter(|instance| !running.contains(&instance.pid)).count();
    let timed_out = load.errors.get(&Failure::Timeout.kind()).copied().unwrap_or(0) + load.unsent;

    let [timeouts, restarts, recovery, failures] = targets;
    run.measure(timeouts, Value::Measured(timed_out as f64));
    run.measure(restarts, Value::Measured(lost as f64));
    run.measure(recovery, Value::seconds(took));
    run.measure(failures, failed(&load));
    run.scratch.route(Backends::new()).await
}

/// Puts a proxy between the balancer and each instance of the dependencies. There the pool's timeouts, retries and
/// breaker meet the fault, and the operator's health checks do not.
async fn insert_proxies(run: &mut Run<'_>) -> Result<Vec<Proxy>, DrillError> {
    let mut proxies = Vec::new();
    let mut backends = Backends::new();
    for name in &run.plan.dependencies {
        for address in run.scratch.status(name).await.addresses() {
            let proxy = Proxy::start(address, run.ctx.seed, run.ctx.clock.clone()).await;
            let proxy = proxy.map_err(DrillError::setup("start a proxy"))?;
            backends.entry(name.clone()).or_default().push(proxy.address());
            proxies.push(proxy);
        }
    }

    run.scratch.route(backends).await?;
    Ok(proxies)
}

async fn deploy(run: &mut Run<'_>) -> Result<(), DrillError> {
    let plan = run.plan;
    let start = run.now();
    let id = run.scratch.deploy_broken_release().await?;
    let is_finished = |status: &Status| status.finished_deploy(id).is_some();
    let work = run.under_load(async |scratch| {
        Ok(Status::wait_for(&scratch.operator, &plan.name, DEPLOY_TIMEOUT, is_finished).await)
    });
    let (status, load) = work.await?;

    let mut took = None;
    if let Some(deploy) = status.as_ref().and_then(|status| status.finished_deploy(id)) {
        if deploy.state == "reverted" {
            run.note(format!("  reverted: {}", deploy.error));
            took = run.recovery(start, DEPLOY_TIMEOUT).await?;
        } else {
            run.note(format!("  not reverted: {}", deploy.progress));
        }
    }

    let [reverted, failures] = targets::BAD_DEPLOY;
    run.measure(reverted, Value::seconds(took));
    run.measure(failures, failed(&load));
    Ok(())
}

fn failed(load: &load::Report) -> Value {
    Value::Measured((load.planned - load.ok) as f64)
}
