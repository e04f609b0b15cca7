//! Decides which requests are recorded, and queues their spans for the exporter.
//!
//! A request with a valid `traceparent` follows its caller's decision, and any other is sampled at a ratio. Anyone can
//! send that header, so a token bucket limits the spans of the whole process. If all spans competed equally for it, every
//! trace would have holes under load. So a new trace needs the bucket to be half full, and the rest is left to the
//! traces that are under way.

use std::cell::RefCell;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall_policy::rate::{self, Limiter, Per, Rate};
use seawall_policy::{Clock, Rng};
use tokio::sync::Notify;

use super::config::Config;
use super::context::Context;
use super::span::{Kind, Parent, Span, SpanData};
use super::w3c::{SAMPLED, TraceParent};
use crate::telemetry::{Counter, Registry};

/// Spans that wait for the exporter: about 5 MiB, and 8 s at the default rate limit.
pub(super) const QUEUE_MAX: usize = 8_192;
/// Spans per export request, as in OpenTelemetry's SDKs.
pub(super) const BATCH_MAX: usize = 512;
/// Traces that are recognised when they enter the process again, as from the balancer to links.
const RECENT_MAX: usize = 1_024;

thread_local! {
    /// Ids must be unique but not secret, and a system call for each would cost more than a cached response.
    static RNG: RefCell<Rng> = RefCell::new(Rng::new(getrandom::u64().unwrap_or_else(|_| crate::clock::unix_nanos())));
}

pub(super) fn new_span_id() -> NonZeroU64 {
    NonZeroU64::new(RNG.with_borrow_mut(Rng::next_u64)).unwrap_or(NonZeroU64::MIN)
}

/// The ids of a new trace that is not sampled.
pub(super) fn new_trace() -> TraceParent {
    let trace = u128::from(new_span_id().get()) << 64 | u128::from(new_span_id().get());
    TraceParent { trace: trace.to_be_bytes(), span: new_span_id(), flags: 0 }
}

/// Starts the server spans of a process. Cheap to clone. See [`Exporter`](super::Exporter).
#[derive(Clone)]
pub struct Tracer(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub(super) clock: Arc<dyn Clock>,
    sample_ratio: f64,
    limiter: Limiter,
    /// The tokens that a new trace must leave in the bucket.
    reserve: u32,
    /// The low halves of recently sampled trace ids, each in the slot that it hashes to.
    recent: Box<[AtomicU64]>,
    queue: Mutex<Vec<SpanData>>,
    pub(super) batch_is_full: Notify,
    throttled: Counter,
    dropped: Counter,
    pub(super) exported: Counter,
    pub(super) failed: Counter,
}

impl Tracer {
    pub(super) fn new(config: &Config, clock: Arc<dyn Clock>) -> Tracer {
        let burst = config.spans_per_second_max;
        Tracer(Arc::new(Shared {
            clock,
            sample_ratio: config.sample_ratio,
            limiter: Limiter::new(&rate::Policy { rate: Rate::new(burst, Per::Second), burst, keys_max: 0 }),
            reserve: burst / 2,
            recent: (0..RECENT_MAX).map(|_| AtomicU64::new(0)).collect(),
            queue: Mutex::default(),
            batch_is_full: Notify::new(),
            throttled: Counter::default(),
            dropped: Counter::default(),
            exported: Counter::default(),
            failed: Counter::default(),
        }))
    }

    /// Starts the span of a request to `system`, in the caller's trace or a new one. It has a context even if it is not
    /// sampled.
    pub fn server_span(&self, system: &'static str, name: &'static str, caller: Option<Context>) -> Span {
        let parent = caller.as_ref().map(|caller| Parent { span_id: caller.ids.span_id(), is_remote: true });
        let (ids, state, is_wanted) = match caller {
            Some(Context { ids, state, .. }) => {
                (TraceParent { span: new_span_id(), ..ids }, state, ids.is_sampled())
            }
            None => (new_trace(), None, RNG.with_borrow_mut(Rng::unit) < self.0.sample_ratio),
        };
        let is_sampled = is_wanted && self.admit_request(ids.trace_id() as u64);
        let flags = if is_sampled { ids.flags | SAMPLED } else { ids.flags & !SAMPLED };
        let context = Context { ids: TraceParent { flags, ..ids }, state, record: None };
        if is_sampled {
            Span::record(self, system, context, parent, Kind::Server, name)
        } else {
            Span(Some(context))
        }
    }

    fn admit_request(&self, trace: u64) -> bool {
        let slot = &self.0.recent[trace as usize % RECENT_MAX];
        if slot.load(Ordering::Relaxed) != trace {
            if self.0.limiter.remaining(self.0.clock.coarse()) <= self.0.reserve {
                self.0.throttled.inc();
                return false;
            }
            slot.store(trace, Ordering::Relaxed);
        }
        self.admit_child()
    }

    pub(super) fn admit_child(&self) -> bool {
        self.0.limiter.check(self.0.clock.coarse()).inspect_err(|_| _ = self.0.throttled.inc()).is_ok()
    }

    /// Never waits for the exporter.
    pub(super) fn enqueue(&self, span: SpanData) {
        let mut queue = self.queue();
        if queue.len() >= QUEUE_MAX {
            self.0.dropped.inc();
            return;
        }
        queue.push(span);
        if queue.len() == BATCH_MAX {
            self.0.batch_is_full.notify_one();
        }
    }

    /// Takes the oldest spans.
    pub(super) fn take_batch(&self) -> Vec<SpanData> {
        let mut queue = self.queue();
        let len = queue.len().min(BATCH_MAX);
        queue.drain(..len).collect()
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, Vec<SpanData>> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The process's span counters, for [`Scope::attach`](crate::telemetry::Scope::attach).
    #[must_use]
    pub fn metrics(&self) -> Registry {
        let mut registry = Registry::with_prefix("seawall_tracing_spans");
        for (name, help, counter) in [
            ("exported", "Spans that the collector accepted", &self.0.exported),
            ("failed", "Spans that the collector rejected or did not receive", &self.0.failed),
            ("dropped", "Spans lost because the export queue was full", &self.0.dropped),
            ("throttled", "Spans not started because of tracing.spans_per_second_max", &self.0.throttled),
        ] {
            registry.register(name, help, counter.clone());
        }
        registry
    }
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tracer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::{Mono, Wall};

    use super::*;
    use crate::trace::{current_ids, inherit};

    struct Stopped;

    impl Clock for Stopped {
        fn now(&self) -> Mono {
            Mono(10_000_000_000)
        }

        fn wall(&self) -> Wall {
            Wall(0)
        }
    }

    fn tracer(sample_ratio: f64, spans_per_second_max: u32) -> Tracer {
        Tracer::new(&Config { sample_ratio, spans_per_second_max, ..Config::default() }, Arc::new(Stopped))
    }

    fn caller(trace: u64, flags: u8) -> Option<Context> {
        Context::parse([format!("00-{trace:032x}-00000000000000aa-{flags:02x}").as_bytes()], [])
    }

    #[test]
    fn caller_decides_and_the_ratio_applies_to_new_traces() {
        for (ratio, flags, sampled) in [
            (0.0, None, 0..=0),
            (0.25, None, 800..=1200),
            (1.0, None, 4000..=4000),
            (0.0, Some(1), 4000..=4000),
            (1.0, Some(2), 0..=0),
        ] {
            let tracer = tracer(ratio, 10_000);
            (1..=4000).for_each(|n| {
                drop(tracer.server_span("test", "a", flags.and_then(|flags| caller(n, flags))))
            });
            let count = tracer.queue().len();
            assert!(sampled.contains(&count), "{ratio} {flags:?}: {count}");
        }
    }

    #[test]
    fn forced_sampling_is_capped_and_traces_under_way_come_first() {
        let tracer = tracer(0.0, 100);
        let spans: Vec<_> = (1..=200).map(|n| tracer.server_span("test", "a", caller(n, 1))).collect();
        let is_sampled = |span: &&Span| span.context().unwrap().traceparent().is_sampled();
        assert_eq!(spans.iter().filter(is_sampled).count(), 50);
        assert!(Span::child_of(spans[0].context(), Kind::Client, "b").is_recording());
        let repeated = (0..200).filter(|_| tracer.server_span("test", "a", caller(1, 1)).is_recording());
        assert_eq!(repeated.count(), 49);
        drop(spans);
        assert_eq!((tracer.queue().len(), tracer.0.throttled.get()), (100, 301));
    }

    #[test]
    fn full_queue_drops_and_counts() {
        let tracer = tracer(1.0, 100_000);
        (0..QUEUE_MAX + 3).for_each(|_| drop(tracer.server_span("test", "a", None)));
        assert_eq!((tracer.take_batch().len(), tracer.0.dropped.get()), (BATCH_MAX, 3));
    }

    #[tokio::test]
    async fn context_follows_a_future_and_does_not_leak() {
        let span = tracer(1.0, 100).server_span("test", "a", None);
        let inside = async || {
            tokio::task::yield_now().await;
            current_ids()
        };
        let inherited = span.enter().map(|_entered| inherit(inside())).unwrap();
        let ids = span.context().map(Context::traceparent);
        assert_eq!(tokio::join!(span.run(inside()), inside(), inherited), (ids, None, ids));
    }

    #[test]
    fn request_allocates_nothing_unless_it_is_sampled() {
        let (tracer, unsampled) = (tracer(0.0, 100), caller(1, 0).unwrap().ids.encode());
        let serve = |span: Span| {
            let _entered = span.enter();
            Span::start(Kind::Client, "b").set_server(([127, 0, 0, 1], 1).into());
        };
        serve(tracer.server_span("test", "warms the thread-locals", None));
        let allocations = allocation_counter::measure(|| {
            serve(Span::default());
            serve(tracer.server_span("test", "a", None));
            serve(tracer.server_span("test", "a", Context::parse([&unsampled[..]], [])));
        });
        assert_eq!(allocations.count_total, 0);
        assert!(
            allocation_counter::measure(|| serve(tracer.server_span("test", "a", caller(1, 1)))).count_total
                > 0
        );
    }
}
