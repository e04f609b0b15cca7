//! Paces RESUME and IDENTIFY, so that a reconnect storm does not delay the sessions that are connected.
//!
//! Each kind waits in its own queue, in order of arrival. A connection has at most one place in them, so
//! `connections_max` bounds their length. Only a few handshakes are in progress, so their rate follows the load of this
//! process and its database. A configured rate limits it further.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::telemetry::Gauge;
use seawall_policy::Mono;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use super::env::Env;
use super::log::Log;

/// Handshakes in progress: enough to share commits, and few enough that a message does not queue long behind them.
const IN_FLIGHT_MAX: usize = 16;
/// A handshake stops counting as in progress after this long, because it may be waiting for a client that is not
/// reading.
const IN_FLIGHT_TIME_MAX: Duration = Duration::from_millis(250);
/// Handshakes that may start at once after a quiet period. It also makes up for the timer's resolution of 1 ms.
const BURST: u32 = 32;
/// The rate is divided by this while dispatches are being sent. A larger factor would let the sessions at the end of the
/// queue fall too far behind to resume.
const BUSY_FACTOR: u32 = 2;
/// How long an IDENTIFY waits. A RESUME has no limit, because its refusal would cause a more expensive IDENTIFY.
const IDENTIFY_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub(super) enum Handshake {
    Resume,
    Identify,
}

pub(super) struct Pacer {
    env: Arc<Env>,
    log: Arc<Log>,
    /// Per kind, when the next handshake is due. The lock is the queue.
    resume_due: Mutex<Mono>,
    identify_due: Mutex<Mono>,
    in_flight: Semaphore,
}

/// Permission to run one handshake.
pub(super) struct Permit<'a>(Option<SemaphorePermit<'a>>);

impl Pacer {
    pub(super) fn new(env: Arc<Env>, log: Arc<Log>) -> Pacer {
        let (resume_due, identify_due) = Default::default();
        Pacer { env, log, resume_due, identify_due, in_flight: Semaphore::new(IN_FLIGHT_MAX) }
    }

    /// Waits until the handshake may start. Returns `None` for an IDENTIFY that has waited too long.
    pub(super) async fn admit(&self, kind: Handshake) -> Option<Permit<'_>> {
        let rates = &self.env.config.handshakes;
        match kind {
            Handshake::Resume => Some(self.wait(&self.resume_due, rates.resumes_per_second).await),
            Handshake::Identify => {
                timeout(IDENTIFY_WAIT_MAX, self.wait(&self.identify_due, rates.identifies_per_second))
                    .await
                    .ok()
            }
        }
    }

    async fn wait(&self, queue: &Mutex<Mono>, rate: Option<u32>) -> Permit<'_> {
        if rate == Some(0) {
            return Permit(None);
        }
        let _queued = Queued::new(&self.env.metrics.handshakes_queued);
        let mut due = queue.lock().await;
        let Some(rate) = rate else { return Permit(self.in_flight.acquire().await.ok()) };

        let interval = Duration::from_secs(1) / rate;
        // A burst is at most one second's worth.
        let delay = due.since(self.env.clock.now() + interval * (BURST.min(rate) - 1));
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let permit = self.in_flight.acquire().await.ok();
        let factor = if self.log.dirty.is_busy() { BUSY_FACTOR } else { 1 };
        *due = self.env.clock.now().max(*due) + interval * factor;
        Permit(permit)
    }
}

impl Permit<'_> {
    pub(super) async fn run<T>(self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        if let Ok(outcome) = timeout(IN_FLIGHT_TIME_MAX, &mut handshake).await {
            return outcome;
        }
        drop(self.0);
        handshake.await
    }
}

/// Counts a waiting handshake until it starts or its client leaves.
struct Queued<'a>(&'a Gauge);

impl Queued<'_> {
    fn new(gauge: &Gauge) -> Queued<'_> {
        gauge.inc();
        Queued(gauge)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
