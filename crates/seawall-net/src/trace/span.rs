//! One timed operation of a trace.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::context::{CURRENT, Context, Entered, Scoped};
use super::tracer::{Tracer, new_span_id};
use super::w3c::TraceParent;
use crate::clock::unix_nanos;

/// A span's role, numbered as in OTLP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// Work within a process.
    Internal = 1,
    /// Handling a caller's request.
    Server = 2,
    /// Waiting for another process.
    Client = 3,
}

/// An operation that ends when this is dropped. The default is inert: it has no context and records nothing.
#[derive(Debug, Default)]
#[must_use = "the span ends at once"]
pub struct Span(pub(super) Option<Context>);

/// A sampled span. Its context can outlive it, and still starts children.
#[derive(Debug)]
pub(super) struct Record {
    tracer: Tracer,
    system: &'static str,
    /// `None` once the span has ended.
    data: Mutex<Option<SpanData>>,
}

#[derive(Debug)]
pub(super) struct SpanData {
    pub(super) system: &'static str,
    pub(super) ids: TraceParent,
    pub(super) state: Option<Arc<str>>,
    pub(super) parent: Option<Parent>,
    pub(super) kind: Kind,
    pub(super) name: Cow<'static, str>,
    /// Nanoseconds since 1970.
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) attributes: Vec<(&'static str, Value)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Parent {
    pub(super) span_id: u64,
    pub(super) is_remote: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum Value {
    Text(Cow<'static, str>),
    Number(i64),
}

/// A span with this attribute has the status `ERROR`.
pub(super) const ERROR_TYPE: &str = "error.type";

impl Span {
    /// Starts a child of the current span if that is sampled, and is inert otherwise.
    #[inline]
    pub fn start(kind: Kind, name: &'static str) -> Span {
        CURRENT.with_borrow(|current| Span::child_of(current.as_ref(), kind, name))
    }

    /// Like [`Span::start`], with a given parent.
    #[inline]
    pub fn child_of(parent: Option<&Context>, kind: Kind, name: &'static str) -> Span {
        match parent {
            Some(parent @ Context { record: Some(record), .. }) if record.tracer.admit_child() => {
                let context =
                    Context { ids: TraceParent { span: new_span_id(), ..parent.ids }, ..parent.clone() };
                let parent = Parent { span_id: parent.ids.span_id(), is_remote: false };
                Span::record(&record.tracer, record.system, context, Some(parent), kind, name)
            }
            _ => Span::default(),
        }
    }

    pub(super) fn record(
        tracer: &Tracer,
        system: &'static str,
        Context { ids, state, .. }: Context,
        parent: Option<Parent>,
        kind: Kind,
        name: &'static str,
    ) -> Span {
        let (name, start, attributes) = (name.into(), unix_nanos(), Vec::new());
        let data =
            SpanData { system, ids, state: state.clone(), parent, kind, name, start, end: 0, attributes };
        let record = Record { tracer: tracer.clone(), system, data: Mutex::new(Some(data)) };
        Span(Some(Context { ids, state, record: Some(Arc::new(record)) }))
    }

    /// `None` if the span is inert.
    #[inline]
    #[must_use]
    pub fn context(&self) -> Option<&Context> {
        self.0.as_ref()
    }

    /// Whether it will be exported. Check this before computing an attribute.
    #[inline]
    #[must_use]
    pub fn is_recording(&self) -> bool {
        self.as_record().is_some()
    }

    /// Makes the span current while `future` is polled.
    #[inline]
    pub fn run<F: Future>(&self, future: F) -> Scoped<F> {
        Scoped::new(self.0.clone(), future)
    }

    /// Makes the span current for code that does not wait.
    #[inline]
    #[must_use]
    pub fn enter(&self) -> Option<Entered> {
        self.0.as_ref().map(Entered::new)
    }

    /// Replaces the name.
    pub fn rename(&self, name: String) {
        if let Some(record) = self.as_record()
            && let Some(data) = &mut *record.data()
        {
            data.name = name.into();
        }
    }

    /// Sets an attribute.
    #[inline]
    pub fn set(&self, key: &'static str, text: impl Into<Cow<'static, str>>) {
        if let Some(record) = self.as_record() {
            record.set(key, Value::Text(text.into()));
        }
    }

    /// Sets a numeric attribute.
    #[inline]
    pub fn set_number(&self, key: &'static str, number: i64) {
        if let Some(record) = self.as_record() {
            record.set(key, Value::Number(number));
        }
    }

    /// Names the server that a client span calls.
    #[inline]
    pub fn set_server(&self, addr: SocketAddr) {
        if self.is_recording() {
            self.set("server.address", addr.ip().to_string());
            self.set_number("server.port", addr.port().into());
        }
    }

    /// Marks the span as failed. `error_type` is one of a fixed set of words, such as `timeout`.
    #[inline]
    pub fn fail(&self, error_type: impl Into<Cow<'static, str>>) {
        self.set(ERROR_TYPE, error_type);
    }

    /// Undoes [`Span::fail`]. Failing a span first and clearing that on success also covers a future that is dropped.
    #[inline]
    pub fn clear_failure(&self) {
        if let Some(record) = self.as_record()
            && let Some(data) = &mut *record.data()
        {
            data.attributes.retain(|(key, _)| *key != ERROR_TYPE);
        }
    }

    /// Ends the span without exporting it.
    pub fn discard(self) {
        drop(self.as_record().map(|record| record.data().take()));
    }

    #[inline]
    fn as_record(&self) -> Option<&Record> {
        self.0.as_ref()?.record.as_deref()
    }
}

impl Drop for Span {
    #[inline]
    fn drop(&mut self) {
        if let Some(record) = self.as_record() {
            record.end();
        }
    }
}

impl Record {
    fn data(&self) -> MutexGuard<'_, Option<SpanData>> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set(&self, key: &'static str, value: Value) {
        if let Some(data) = &mut *self.data() {
            data.attributes.retain(|(other, _)| *other != key);
            data.attributes.push((key, value));
        }
    }

    fn end(&self) {
        let Some(mut data) = self.data().take() else { return };
        data.end = unix_nanos().max(data.start);
        self.tracer.enqueue(data);
    }
}

impl SpanData {
    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.attributes.iter().find(|(other, _)| *other == key).map(|(_, value)| value)
    }
}
