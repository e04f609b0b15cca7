//! Watches the installation from the outside while a schedule plays.
//!
//! Each probe has a thread of its own, so that neither a silent host nor a blocked script leaves a gap in the others.

mod leaders;
mod status;

use std::fs;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::{Clock, Mono};
use seawall_rig::hosts::Host;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

pub(super) use self::leaders::{Group, Leadership};
pub(super) use self::status::Status;
use super::record::Span;
use super::schedule::{Clients, Topology};
use super::site::{Access, CLIENT, Site, initial_members};
use crate::scenario::RunContext;

const INTERVAL: Duration = Duration::from_secs(1);
/// For the databases of regions under dense load, so that a brief second primary shows.
const DENSE_INTERVAL: Duration = Duration::from_millis(200);
const PRESSURE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Samples {
    pub(super) statuses: Vec<Status>,
    /// In the order of their start.
    pub(super) leaderships: Vec<Leadership>,
    /// The percentage of each span in which a task of the drill's own machine waited for a CPU. No checker reads it.
    pub(super) cpu_pressure: Vec<(Span, u8)>,
}

impl Samples {
    /// The last status of each region, if all ran within `span`.
    pub(super) fn last_statuses(&self, topology: Topology, span: Span) -> Option<&[Status]> {
        let count = if topology.has_regions() { initial_members(topology) } else { 1 };
        let last = self.statuses.windows(count).rfind(|last| last[count - 1].span.end <= span.end)?;
        (last[0].span.start >= span.start).then_some(last)
    }
}

/// Dropping it stops the probes.
pub(super) struct Observer {
    topology: Topology,
    context: Context,
    stop: watch::Sender<()>,
    threads: Vec<JoinHandle<()>>,
}

/// What every probe needs.
#[derive(Clone)]
struct Context {
    clock: Arc<dyn Clock>,
    access: watch::Receiver<Arc<Access>>,
    samples: Arc<Mutex<Samples>>,
    /// Between two requests of a probe for a leader, and before any probe that has ended starts again.
    interval: Duration,
}

impl Observer {
    pub(super) fn start(ctx: &RunContext, site: &Site<'_>, clients: Clients) -> Observer {
        let context = Context {
            clock: ctx.clock.clone(),
            access: site.access(),
            samples: Arc::default(),
            interval: INTERVAL,
        };
        let mut observer =
            Observer { topology: site.topology, context, stop: watch::Sender::new(()), threads: Vec::new() };
        observer.spawn(site.host(CLIENT), INTERVAL, status::probe);
        observer.spawn(site.host(CLIENT), INTERVAL, async |context, _| probe_pressure(context).await);

        for host in site.network.hosts() {
            for group in Group::all(site.topology).into_iter().filter(|group| group.may_include(host.name()))
            {
                let is_dense =
                    clients == Clients::Dense && site.topology.has_regions() && group == Group::Database;
                let interval = if is_dense { DENSE_INTERVAL } else { INTERVAL };
                observer.spawn(host, interval, async move |context, host| {
                    leaders::probe(context, host, &group).await
                });
            }
        }
        observer
    }

    /// Repeats `probe` inside the host's network namespace, which is a new one after every boot. A probe ends at its
    /// first error: the checkers notice missing samples.
    fn spawn(
        &mut self,
        host: &Host,
        interval: Duration,
        probe: impl AsyncFn(&Context, &Host) -> Option<()> + Send + Sync + 'static,
    ) {
        let context = Context { interval, ..self.context.clone() };
        let host = host.clone();
        let mut stop = self.stop.subscribe();
        self.threads.push(thread::spawn(move || {
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
                return;
            };
            let mut run_once = || {
                runtime.block_on(async {
                    let attempt = async {
                        probe(&context, &host).await;
                        sleep(interval).await;
                    };
                    tokio::select! {
                        () = attempt => true,
                        _ = stop.changed() => false,
                    }
                })
            };
            while host.enter(&mut run_once).is_ok_and(|goes_on| goes_on) {}
        }));
    }

    pub(super) fn is_green_since(&self, since: Mono) -> bool {
        let span = self.context.since(since);
        let samples = self.context.samples();
        samples.last_statuses(self.topology, span).is_some_and(|last| last.iter().all(Status::is_green))
    }

    /// Whether three runs of `status` since `since` have had a finding with `text`.
    pub(super) fn keeps_reporting(&self, text: &str, since: Mono) -> bool {
        let samples = self.context.samples();
        let recent = samples.statuses.iter().filter(|status| status.span.start >= since);
        recent.filter(|status| status.findings.iter().any(|finding| finding.contains(text))).count() >= 3
    }

    pub(super) fn samples(&self) -> Samples {
        self.context.samples().clone()
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.stop.send_replace(());
        for thread in self.threads.drain(..) {
            // A panic has been printed, and shows as missing samples.
            drop(thread.join());
        }
    }
}

impl Context {
    fn access(&self) -> Arc<Access> {
        self.access.borrow().clone()
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock()
    }

    fn since(&self, start: Mono) -> Span {
        Span { start, end: self.clock.now() }
    }
}

async fn probe_pressure(context: &Context) -> Option<()> {
    loop {
        let start = context.clock.now();
        let before = cpu_wait()?;
        sleep(PRESSURE_INTERVAL).await;
        let span = context.since(start);
        let share = cpu_wait()?.saturating_sub(before).div_duration_f64(span.end.since(start));
        context.samples().cpu_pressure.push((span, (share.min(1.0) * 100.0) as u8));
    }
}

/// `None` on a kernel without pressure stall information.
fn cpu_wait() -> Option<Duration> {
    let text = fs::read_to_string("/proc/pressure/cpu").ok()?;
    let (_, total) = text.lines().next()?.split_once("total=")?;
    total.parse().ok().map(Duration::from_micros)
}
