//! The trace on whose behalf the current code runs.
//!
//! It is a thread-local that [`Scoped`] sets around each poll, so code between the server and a client needs no
//! argument for it, and a log formatter can read it.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use super::span::Record;
use super::w3c::{self, TraceParent};

thread_local!(pub(super) static CURRENT: RefCell<Option<Context>> = const { RefCell::new(None) });

/// What a span passes on to its children, in this process or another. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Context {
    pub(super) ids: TraceParent,
    pub(super) state: Option<Arc<str>>,
    /// `None` if the span is not sampled, or belongs to another process.
    pub(super) record: Option<Arc<Record>>,
}

impl Context {
    /// Reads a caller's context from the values of its `traceparent` and `tracestate` headers. Returns `None` unless
    /// there is exactly one `traceparent` and it is valid.
    pub fn parse<'a>(
        traceparent: impl IntoIterator<Item = &'a [u8]>,
        tracestate: impl IntoIterator<Item = &'a [u8]>,
    ) -> Option<Context> {
        let mut values = traceparent.into_iter();
        let ids = TraceParent::parse(values.next()?).filter(|_| values.next().is_none())?;
        Some(Context { ids, state: w3c::parse_state(tracestate.into_iter()), record: None })
    }

    /// The `traceparent` for a call on behalf of this span.
    #[must_use]
    pub fn traceparent(&self) -> TraceParent {
        self.ids
    }

    /// The `tracestate` for such a call.
    #[must_use]
    pub fn tracestate(&self) -> Option<&str> {
        self.state.as_deref()
    }
}

/// The context of the request that is being handled, if it is traced.
#[inline]
#[must_use]
pub fn current() -> Option<Context> {
    CURRENT.with_borrow(Clone::clone)
}

/// The current trace and span, for a log line. Also safe while the thread exits.
#[must_use]
pub fn current_ids() -> Option<TraceParent> {
    CURRENT.try_with(|current| Some(current.try_borrow().ok()?.as_ref()?.ids)).ok()?
}

/// Keeps the current context for a future that another task will poll.
#[inline]
pub fn inherit<F: Future>(future: F) -> Scoped<F> {
    Scoped::new(current(), future)
}

pin_project_lite::pin_project! {
    /// A future that is polled within a context.
    #[must_use = "futures do nothing unless polled"]
    pub struct Scoped<F> {
        context: Option<Context>,
        #[pin]
        future: F,
    }
}

impl<F> Scoped<F> {
    /// With `None`, the future is polled in whatever context is current.
    #[inline]
    pub fn new(context: Option<Context>, future: F) -> Scoped<F> {
        Scoped { context, future }
    }
}

impl<F: Future> Future for Scoped<F> {
    type Output = F::Output;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let _entered = this.context.as_ref().map(Entered::new);
        this.future.poll(cx)
    }
}

/// Makes a context current until it is dropped. Never hold it across an `.await`.
#[must_use = "the context is left at once"]
pub struct Entered {
    previous: Option<Context>,
    not_send: PhantomData<*const ()>,
}

impl Entered {
    pub(super) fn new(context: &Context) -> Entered {
        Entered { previous: CURRENT.replace(Some(context.clone())), not_send: PhantomData }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        drop(CURRENT.replace(self.previous.take()));
    }
}
