//! Carries a trace context over RESP, which has no headers.
//!
//! A client starts a sampled pipeline with `TRACEPARENT traceparent count [tracestate]`, and the next `count` commands
//! share one server span. A server that does not know the command replies with an error and runs the rest, so the
//! client discards that reply unread.

use std::sync::Arc;

use seawall_resp::builtin::Builtin;
use seawall_resp::decoder::Command;
use seawall_resp::encoder::Reply;
use seawall_resp::number::parse_int;

use super::client::Pipeline;
use crate::trace::{Context, Span, Tracer};

/// The command that announces `count` others.
pub(super) fn announce(context: &Context, count: usize) -> Pipeline {
    let (mut pipeline, state) = (Pipeline::new(), context.tracestate());
    pipeline.command(3 + usize::from(state.is_some())).arg(Builtin::TraceParent.spec().name);
    pipeline.arg(context.traceparent().encode()).number(count as u64);
    state.into_iter().for_each(|state| _ = pipeline.arg(state));
    pipeline
}

/// Names a span after its only command, or after the first of `count`.
pub(super) fn describe(span: &Span, first: &str, count: usize) {
    let mut name = first.to_ascii_uppercase();
    if count > 1 {
        name = format!("PIPELINE {name}");
        span.set_number("db.operation.batch.size", i64::try_from(count).unwrap_or(i64::MAX));
    }
    span.set("db.operation.name", name.clone());
    span.rename(name);
}

/// The announced commands that a connection has yet to read.
#[derive(Debug)]
pub(super) struct Announced {
    /// Shared with the deferred commands, so it ends with the last of them.
    span: Arc<Span>,
    count: usize,
    read: usize,
}

impl Announced {
    /// Runs `TRACEPARENT`. Returns `None` if it is invalid or this process does not trace.
    pub(super) fn start(
        tracer: Option<&Tracer>,
        system: &'static str,
        command: &Command<'_>,
        reply: &mut Reply<'_>,
    ) -> Option<Box<Announced>> {
        let count = command.get(2).and_then(parse_int).and_then(|count| usize::try_from(count).ok());
        let (Some(caller), Some(count @ 1..)) = (Context::parse(command.get(1), command.from(3)), count)
        else {
            reply.error("ERR expected a W3C traceparent and a positive number of commands");
            return None;
        };
        reply.ok();
        let span = Arc::new(tracer?.server_span(system, "RESP", Some(caller)));
        Some(Box::new(Announced { span, count, read: 0 }))
    }

    /// Counts a command, and returns its span if it was announced.
    #[inline]
    pub(super) fn next(slot: &mut Option<Box<Announced>>, name: &'static str) -> Option<Arc<Span>> {
        let announced = slot.as_mut()?;
        if announced.read == 0 {
            describe(&announced.span, name, announced.count);
        }
        announced.read += 1;
        if announced.read < announced.count {
            Some(announced.span.clone())
        } else {
            slot.take().map(|last| last.span)
        }
    }
}
