//! Circuit breakers on the store: one for each shard's reads and one for its writes, because a database that rejects
//! writes may still serve reads.
//!
//! Leases, fences and the change stream bypass them. While a breaker is not closed, a background task probes the
//! shard, so that the breaker has closed before the first requests after an outage arrive together.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::host::Host;
use seawall_net::telemetry::{Counter, Gauge};
use seawall_policy::admission::{AdmissionRequest, Chain, Parts};
use seawall_policy::breaker::{self, Breaker, State};
use seawall_policy::priority::Priority;
use seawall_policy::{Clock, Outcome};
use seawall_store::{Batch, Freshness, ReadError, RejectReason, Shard, Sql, WriteOutcome, read_outcome};
use tokio::sync::Notify;

use super::READ_TIMEOUT;

/// How often the background task asks a breaker for a probe. The policy decides when it gets one.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// A write that had less time than this says nothing by failing. Clients choose their deadlines, and must not be able
/// to open the breaker.
const WRITE_TIME_MIN: Duration = Duration::from_millis(500);

const PROBE: Sql = Sql { name: "probe the store", text: "SELECT 1" };

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    operation: &'static str,
}

/// The breakers of one shard.
pub(super) struct Guards {
    reads: Guard,
    writes: Guard,
}

struct Guard {
    chain: Chain,
    clock: Arc<dyn Clock>,
    shard: u32,
    operation: &'static str,
    opened: Notify,
    open: Gauge,
    rejected: Counter,
}

impl Guards {
    pub(super) fn start(policy: &breaker::Policy, shard: &Shard, host: &Host) -> Arc<Guards> {
        let guard = |operation| Guard::new(policy, shard.index(), operation, host);
        let guards = Arc::new(Guards { reads: guard("read"), writes: guard("write") });
        host.tasks.critical("chat-store-probe", guards.clone().keep_probing(shard.clone()));
        guards
    }

    /// Runs a read, or fails at once as busy.
    pub(super) async fn read<T>(
        &self,
        read: impl Future<Output = Result<T, ReadError>>,
    ) -> Result<T, ReadError> {
        self.reads.call(read, read_outcome).await.unwrap_or(Err(ReadError::Busy))
    }

    /// Runs a write that has `time` left, or rejects it at once as busy.
    pub(super) async fn write(
        &self,
        write: impl Future<Output = WriteOutcome>,
        time: Duration,
    ) -> WriteOutcome {
        let classify = |outcome: &WriteOutcome| match outcome {
            WriteOutcome::Unknown | WriteOutcome::Rejected(RejectReason::Busy | RejectReason::ReadOnly)
                if time < WRITE_TIME_MIN =>
            {
                Outcome::Abandoned
            }
            WriteOutcome::Unknown => Outcome::Timeout,
            WriteOutcome::Rejected(RejectReason::Busy) => Outcome::Overloaded,
            // A server that cannot be reached is reported as read-only too.
            WriteOutcome::Rejected(RejectReason::ReadOnly) => Outcome::Failed,
            WriteOutcome::Committed { .. } | WriteOutcome::Rejected(_) => Outcome::Success,
        };
        self.writes.call(write, classify).await.unwrap_or(WriteOutcome::Rejected(RejectReason::Busy))
    }

    async fn keep_probing(self: Arc<Guards>, shard: Shard) {
        let reads = async {
            loop {
                self.reads.until_half_open().await;
                let read = shard.read_within(Freshness::Primary, &PROBE, Vec::new(), READ_TIMEOUT);
                drop(self.read(read).await);
            }
        };
        let writes = async {
            loop {
                self.writes.until_half_open().await;
                let deadline = self.writes.clock.now() + shard.time_limit(READ_TIMEOUT);
                let write = shard.write_unannounced(Batch::new(shard.hk_min(), Vec::new()), deadline);
                drop(self.write(write, READ_TIMEOUT).await);
            }
        };
        tokio::join!(reads, writes);
    }
}

impl Guard {
    fn new(policy: &breaker::Policy, shard: u32, operation: &'static str, host: &Host) -> Guard {
        let labels = Labels { operation };
        let open = host.metrics.gauges("store_breakers_open", "Shards whose circuit breaker is not closed");
        let rejected =
            host.metrics.counters("store_breaker_rejections", "Calls that an open breaker rejected");
        let (open, rejected) =
            (Gauge::clone(&open.get_or_create(&labels)), Counter::clone(&rejected.get_or_create(&labels)));
        // The gauge outlives an incarnation.
        open.set(0);
        let chain = Chain::new(Parts { breaker: Some(Breaker::new(policy.clone())), ..Parts::default() });
        Guard { chain, clock: host.clock.clone(), shard, operation, opened: Notify::new(), open, rejected }
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = T>,
        classify: impl FnOnce(&T) -> Outcome,
    ) -> Option<T> {
        let Ok(permit) = self.chain.admit(&AdmissionRequest::new(Priority::P0), self.clock.now()) else {
            self.rejected.inc();
            return None;
        };
        let result = call.await;
        let (shard, operation) = (self.shard, self.operation);
        match permit.report(classify(&result), self.clock.now()) {
            Some(change) if change.from == State::Closed => {
                tracing::warn!(shard, operation, "store breaker opened");
                self.open.inc();
                self.opened.notify_one();
            }
            Some(change) if change.to == State::Closed => {
                tracing::info!(shard, operation, "store breaker closed");
                self.open.dec();
            }
            Some(_) | None => {}
        }
        Some(result)
    }

    async fn until_half_open(&self) {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            match self.chain.parts().breaker.as_ref().map(|breaker| breaker.state(self.clock.now())) {
                Some(State::HalfOpen) => return,
                Some(State::Open { .. }) => {}
                Some(State::Closed) | None => self.opened.notified().await,
            }
        }
    }
}
