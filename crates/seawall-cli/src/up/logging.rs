//! Sets up logging to standard error, as text or JSON, and adds the system's name and the current trace to each line.
//!
//! A system's threads are named `SYSTEM` or `SYSTEM-ROLE`, so the name is known without a span around every task.

use std::fmt;
use std::io::IsTerminal;

use seawall_net::systems;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::System;
use crate::config::{Log, LogFormat};
use crate::exit::Failure;

pub(crate) fn init(log: &Log) -> Result<(), Failure> {
    // object_store and scylla log every retry. Their callers report an outage once.
    // hickory warns of each DNS query with a broken option, so any client could fill the log.
    let filter =
        EnvFilter::try_new(format!("object_store=warn,scylla=off,hickory_proto=error,{}", log.level))
            .map_err(|e| Failure::Internal(format!("log.level passed validation but is invalid: {e}")))?;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Its report of a failed write would panic, since it goes to standard error too.
        .log_internal_errors(false)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    let result = match log.format {
        LogFormat::Text => subscriber.with_target(false).fmt_fields(TextFields).try_init(),
        LogFormat::Json => subscriber.json().flatten_event(true).map_event_format(JsonLine).try_init(),
    };
    result.map_err(|e| Failure::Internal(format!("cannot initialize logging: {e}")))
}

/// The system that owns the current thread, unless `fields` name one themselves.
fn missing_system(fields: &impl RecordFields) -> Option<&'static str> {
    let mut is_named = false;
    fields.record(&mut |field: &Field, _: &dyn fmt::Debug| is_named |= field.name() == "system");
    let thread = std::thread::current();
    let prefix = thread.name()?.split('-').next()?;
    let prefix = systems::of_set(prefix).map_or(prefix, |system| system.name);
    System::ALL.into_iter().chain([System::Agent]).map(System::name).find(|name| *name == prefix && !is_named)
}

/// The fields that are appended to a line. No value needs escaping.
fn added_fields(fields: &impl RecordFields) -> Vec<(&'static str, String)> {
    let mut added = Vec::from_iter(missing_system(fields).map(|system| ("system", system.to_owned())));
    if let Some(ids) = seawall_net::trace::current_ids() {
        added.push(("trace_id", format!("{:032x}", ids.trace_id())));
        added.push(("span_id", format!("{:016x}", ids.span_id())));
    }
    added
}

struct TextFields;

impl<'w> FormatFields<'w> for TextFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let added = added_fields(&fields);
        DefaultFields::new().format_fields(writer.by_ref(), fields)?;
        added.iter().try_for_each(|(name, value)| write!(writer, " {name}=\"{value}\""))
    }
}

struct JsonLine<F>(F);

impl<S, N, F> FormatEvent<S, N> for JsonLine<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        writer.write_str(line.trim_end().strip_suffix('}').ok_or(fmt::Error)?)?;
        added_fields(event).iter().try_for_each(|(name, value)| write!(writer, ",\"{name}\":\"{value}\""))?;
        writeln!(writer, "}}")
    }
}
