//! One run of the drill: it applies load to the scratch Seawall, and records what the clients saw.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, Uri, header};
use http_body_util::Full;
use seawall_policy::Mono;
use seawall_rig::Client;

use super::report::{AppReport, Record};
use super::scratch::{Backends, Scratch};
use super::{Event, Plan, events, progress, stub, targets};
use crate::load::{self, Call, CallFuture, Failure, Operation, Schedule, Spacing, Workload};
use crate::scenario::chaos::Span;
use crate::scenario::common::{LOAD_MAX, join_load, start_plan};
use crate::scenario::matrix::chain;
use crate::scenario::{DrillError, RunContext, Target, Value};

/// How long a client waits for a response.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The application serves if every request of this period succeeds.
pub(super) const SAMPLE: Duration = Duration::from_secs(2);
/// Requests in flight. Further arrivals are not sent, and count as failed.
pub(super) const CONNECTIONS_MAX: usize = 2_048;
/// Time limit of each recovery, above every target.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(45);
/// Time limit before an event. It allows for a first request that compiles or connects.
const WARM_UP_MAX: Duration = Duration::from_secs(10);

/// GETs the paths in turn. A status below 400 is a success.
pub(in crate::scenario) struct Requests(pub(in crate::scenario) Vec<Uri>);

impl Workload for Requests {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: "GET", weight: 1 }]
    }

    fn call<'a>(&'a self, _operation: usize, call: Call, client: &'a mut Client) -> CallFuture<'a> {
        let mut request = Request::new(Full::default());
        *request.uri_mut() = self.0[call.number as usize % self.0.len()].clone();
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(stub::USER_AGENT));

        Box::pin(async move {
            let response = client.send(request, TIMEOUT).await.map_err(|error| Failure::from(&error))?;
            let status = response.status().as_u16();
            if status < 400 { Ok(()) } else { Err(Failure::Status(status)) }
        })
    }
}

pub(super) struct Run<'a> {
    pub(super) ctx: &'a RunContext,
    pub(super) plan: &'a Plan,
    pub(super) scratch: Scratch<'a>,
    pub(super) record: Record,
}

impl<'a> Run<'a> {
    pub(super) fn new(ctx: &'a RunContext, plan: &'a Plan, scratch: Scratch<'a>) -> Run<'a> {
        Run { ctx, plan, scratch, record: Record::new(ctx.seed) }
    }

    pub(super) async fn play(mut self) -> Result<AppReport, DrillError> {
        let plan = self.plan;
        self.settle().await?;
        self.record.instances = self.scratch.status(&plan.name).await.healthy().count();

        for (index, event) in plan.events.iter().enumerate() {
            if let Err(error) = self.play_event(*event, index == 0).await {
                self.note(format!("the drill stopped early: {}", chain(&error)));
                plan.events[index..].iter().for_each(|event| self.skip(*event, "the drill stopped early"));
                break;
            }
        }
        Ok(AppReport::new(&plan.name, &plan.dependencies, &plan.events, self.record))
    }

    async fn play_event(&mut self, event: Event, is_first: bool) -> Result<(), DrillError> {
        if !is_first {
            self.settle().await?;
        }

        let start = self.now();
        let outcome = events::play(self, event).await;
        let span = Span { start, end: self.now() };
        self.record.events.push((event, span));
        outcome
    }

    /// Waits until everything serves, because earlier failures would be blamed on the next event.
    async fn settle(&mut self) -> Result<(), DrillError> {
        self.scratch.route(Backends::new()).await?;
        if self.recovery(self.now(), WARM_UP_MAX).await?.is_some() {
            return Ok(());
        }

        self.scratch.print_log(&self.plan.name).await;
        Err(DrillError::Unexpected(format!(
            "without a fault, {}; check the environment file, or choose another --path or a lower --rate",
            self.record.loads.last().map(describe).unwrap_or_default()
        )))
    }

    /// The time from `start` until a sample begins in which every request succeeds.
    pub(super) async fn recovery(
        &mut self,
        start: Mono,
        limit: Duration,
    ) -> Result<Option<Duration>, DrillError> {
        while self.now().since(start) < limit {
            let sample = self.load(self.plan.rate, SAMPLE).await?;
            if sample.ok == sample.planned {
                return Ok(Some(sample.started.since(start)));
            }
        }
        Ok(None)
    }

    /// Returns once the last request has ended.
    pub(super) async fn load(&mut self, rate: f64, duration: Duration) -> Result<load::Report, DrillError> {
        let (_stopper, mut running) = self.start_load(rate, duration)?;
        let load = join_load(&mut running).await?;
        self.record.loads.push(load.clone());
        Ok(load)
    }

    /// Applies the usual load while `work` runs, and notes its failures.
    pub(super) async fn under_load<T>(
        &mut self,
        work: impl AsyncFnOnce(&Scratch<'a>) -> Result<T, DrillError>,
    ) -> Result<(T, load::Report), DrillError> {
        let (stopper, mut running) = self.start_load(self.plan.rate, LOAD_MAX)?;
        let outcome = work(&self.scratch).await?;
        stopper.stop();

        let load = join_load(&mut running).await?;
        self.record.loads.push(load.clone());
        self.note_load(&load);
        Ok((outcome, load))
    }

    fn start_load(
        &self,
        rate: f64,
        duration: Duration,
    ) -> Result<(load::Stopper, tokio::task::JoinSet<load::Report>), DrillError> {
        let schedule = Schedule::constant(rate, duration, self.ctx.seed);
        let schedule = schedule.map_err(|error| DrillError::Usage(error.to_string()))?;

        let plan = load::Plan {
            schedule: schedule.with_spacing(Spacing::Even),
            target: self.scratch.entry.clone(),
            in_flight_max: CONNECTIONS_MAX,
            connect_timeout: TIMEOUT,
        };
        Ok(start_plan(self.ctx, plan, Arc::new(Requests(self.plan.paths.clone()))))
    }

    pub(super) fn now(&self) -> Mono {
        self.ctx.clock.now()
    }

    pub(super) fn note(&mut self, text: String) {
        progress(&text);
        let now = self.now();
        self.record.repeat.add_events(Mono::default(), [(now, text)]);
    }

    pub(super) fn note_load(&mut self, load: &load::Report) {
        self.note(format!("  {}", describe(load)));
    }

    pub(super) fn measure(&mut self, target: Target, value: Value) {
        self.record.repeat.record(target.name, value);
    }

    /// Gives a reason for the event's measures that have no value.
    pub(super) fn skip(&mut self, event: Event, reason: &str) {
        for target in targets::of(event) {
            let value = self.record.repeat.values.entry(target.name.to_owned());
            value.or_insert_with(|| Value::NotMeasured(reason.to_owned()));
        }
    }
}

pub(in crate::scenario) fn describe(load: &load::Report) -> String {
    let mut text = format!("{} of {} requests succeeded", load.ok, load.planned);
    text.extend(load.errors.iter().map(|(kind, count)| format!(", {kind}: {count}")));
    text.extend((load.unsent > 0).then(|| format!(", not sent: {}", load.unsent)));
    text
}
