//! Open-loop load generator: requests and their start times do not depend on the responses.
//!
//! ## Why open loop
//!
//! A closed-loop client waits for each response and so slows down with the server. If the server stalls for a
//! second, it records *one* slow request where a thousand users would have waited, and its p99 looks fine
//! (coordinated omission). Here a [`Schedule`] fixes every start time in advance, and latency is measured
//! from that **scheduled** start, not from the actual send.
//!
//! ## Limits
//!
//! Requests in flight are bounded. An arrival beyond the limit is counted as *unsent* in its scheduled second
//! and lowers the success ratio, because for that user the service was unavailable. The generator's own delay
//! is reported as `lag`; when it is large, the latencies reflect this machine more than the server. (tokio's
//! timer has a resolution of 1 ms, so a lag of up to 1 ms is normal.)

pub mod http;
mod recorder;
mod report;
mod schedule;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::Endpoint;
use seawall_rig::client::{CallError, Client};
use tokio::sync::watch;
use tokio::task::JoinSet;

use recorder::Recorder;
pub use report::{BIN, Bin, Latency, OperationReport, Report, Second};
pub use schedule::{Arrival, Arrivals, PER_SECOND_MAX, Schedule, ScheduleError, Spacing, Step};

/// A set of weighted operations and the code to run them.
pub trait Workload: Send + Sync + 'static {
    /// The operations, in a fixed order. Weights are relative.
    fn operations(&self) -> Vec<Operation>;

    /// Runs the operation with this index on `client`, which is reused afterwards. All randomness must come
    /// from `call`, so that a seed reproduces the run.
    fn call<'a>(&'a self, operation: usize, call: Call, client: &'a mut Client) -> CallFuture<'a>;
}

/// The future returned by [`Workload::call`].
pub type CallFuture<'a> = Pin<Box<dyn Future<Output = Result<(), Failure>> + Send + 'a>>;

/// One kind of request in a workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The name shown in the report.
    pub name: &'static str,
    /// Share of all calls, relative to the others. Zero means never.
    pub weight: u32,
}

#[derive(Debug, Clone)]
pub struct Call {
    /// Index of the arrival in the schedule, from 0; unique within a run.
    pub number: u64,
    /// When it was due.
    pub scheduled: Mono,
    /// Randomness for this call alone.
    pub rng: Rng,
}

/// How a call failed, as the client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The connection could not be opened.
    Connect,
    /// No response before the deadline.
    Timeout,
    /// The connection broke mid-request.
    Broken,
    /// The response had this unexpected status.
    Status(u16),
    /// The response was well-formed but wrong in the given way.
    WrongResponse(&'static str),
}

impl Failure {
    /// The key under which reports count this failure.
    #[must_use]
    pub fn kind(&self) -> String {
        match self {
            Failure::Connect => "connect".to_owned(),
            Failure::Timeout => "timeout".to_owned(),
            Failure::Broken => "broken".to_owned(),
            Failure::Status(code) => format!("status {code}"),
            Failure::WrongResponse(reason) => (*reason).to_owned(),
        }
    }
}

impl From<&CallError> for Failure {
    fn from(error: &CallError) -> Failure {
        match error {
            CallError::Connect { .. } => Failure::Connect,
            CallError::Timeout => Failure::Timeout,
            CallError::Broken(_) => Failure::Broken,
        }
    }
}

#[derive(Debug, Clone)]
pub struct Plan<Target = std::net::SocketAddr> {
    /// When requests start.
    pub schedule: Schedule,
    /// An address or an [`Endpoint`].
    pub target: Target,
    /// Limit on requests in flight, each with its own connection. Arrivals beyond it count as unsent.
    pub in_flight_max: usize,
    pub connect_timeout: Duration,
}

/// Stops a load run before its schedule ends.
#[derive(Debug)]
pub struct Stopper(watch::Sender<bool>);

impl Stopper {
    /// Creates a stopper and its signal. Dropping the stopper does not stop the load.
    #[must_use]
    pub fn new() -> (Stopper, Stop) {
        let (sender, receiver) = watch::channel(false);
        (Stopper(sender), Stop(Some(receiver)))
    }

    /// Stops new arrivals; requests in flight still complete.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }
}

#[derive(Debug)]
pub struct Stop(Option<watch::Receiver<bool>>);

impl Stop {
    /// A signal that never fires, so the whole schedule runs.
    #[must_use]
    pub fn never() -> Stop {
        Stop(None)
    }

    async fn wait(&mut self) {
        if let Some(receiver) = &mut self.0
            && receiver.wait_for(|stop| *stop).await.is_ok()
        {
            return;
        }
        // The stopper was dropped, so the signal can never fire.
        self.0 = None;
        std::future::pending().await
    }
}

/// A finished call: its outcome, and its client for reuse.
struct CompletedCall {
    client: Client,
    operation: usize,
    scheduled: Mono,
    outcome: Result<(), Failure>,
    ended: Mono,
}

/// Runs the schedule and returns once every request has completed or timed out.
pub async fn run<Target: Clone + Into<Endpoint>>(
    plan: &Plan<Target>,
    workload: Arc<dyn Workload>,
    clock: Arc<dyn Clock>,
    mut stop: Stop,
) -> Report {
    let endpoint: Endpoint = plan.target.clone().into();
    let new_client = || Client::for_endpoint(endpoint.clone(), plan.connect_timeout);
    let operations = workload.operations();
    let started = clock.now();
    let mut recorder = Recorder::new(&operations, started);
    let mut idle_clients: Vec<Client> = (0..plan.in_flight_max).map(|_| new_client()).collect();
    let mut in_flight: JoinSet<CompletedCall> = JoinSet::new();
    let mut arrivals = plan.schedule.arrivals();
    let mut next = arrivals.next();

    while next.is_some() || !in_flight.is_empty() {
        let now = clock.now();
        while let Some(arrival) = next.take_if(|arrival| started + arrival.at <= now) {
            next = arrivals.next();
            let mut rng = Rng::new(arrival.seed);
            let operation = choose(&operations, &mut rng);
            let scheduled = started + arrival.at;
            let Some(mut client) = idle_clients.pop() else {
                recorder.unsent(operation, scheduled);
                continue;
            };
            recorder.sent(operation, now.since(scheduled));
            let (workload, clock) = (workload.clone(), clock.clone());
            in_flight.spawn(async move {
                let call = Call { number: arrival.number, scheduled, rng };
                let outcome = workload.call(operation, call, &mut client).await;
                CompletedCall { client, operation, scheduled, outcome, ended: clock.now() }
            });
        }
        let wait = next.map(|arrival| (started + arrival.at).since(clock.now()));
        tokio::select! {
            Some(done) = in_flight.join_next() => match done {
                Ok(done) => {
                    recorder.done(done.operation, done.scheduled, done.ended, done.outcome);
                    idle_clients.push(done.client);
                }
                Err(error) => {
                    tracing::error!(%error, "workload call panicked");
                    recorder.panicked();
                    idle_clients.push(new_client());
                }
            },
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            () = stop.wait(), if next.is_some() => next = None,
        }
    }
    recorder.report(plan.schedule.seed(), clock.now())
}

/// Picks a random operation by weight; the first if all weights are zero.
fn choose(operations: &[Operation], rng: &mut Rng) -> usize {
    let mut remaining = rng.below(operations.iter().map(|o| u64::from(o.weight)).sum());
    for (index, operation) in operations.iter().enumerate() {
        let Some(rest) = remaining.checked_sub(u64::from(operation.weight)) else { return index };
        remaining = rest;
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_chosen_by_weight() {
        let operations =
            [("a", 70), ("never", 0), ("b", 30)].map(|(name, weight)| Operation { name, weight });
        let mut rng = Rng::new(3);
        let mut counts = [0u32; 3];
        for _ in 0..10_000 {
            counts[choose(&operations, &mut rng)] += 1;
        }
        assert_eq!(counts[1], 0);
        assert!((6_800..7_200).contains(&counts[0]), "{counts:?}");
    }
}
