//! Sets up logging to standard error, as text or JSON, and adds the system's name to each line.
//!
//! A system's threads are named `SYSTEM` or `SYSTEM-ROLE`, so the name is known without a span around every task.

use std::fmt;
use std::io::IsTerminal;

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
    // object_store logs every retry. The archiver reports the outage once.
    let filter = EnvFilter::try_new(format!("object_store=warn,{}", log.level))
        .map_err(|e| Failure::Internal(format!("log.level passed validation but is invalid: {e}")))?;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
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
    let prefix = if prefix == seawall_links::analytics::SET { seawall_links::NAME } else { prefix };
    System::ALL.into_iter().chain([System::Agent]).map(System::name).find(|name| *name == prefix && !is_named)
}

struct TextFields;

impl<'w> FormatFields<'w> for TextFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let system = missing_system(&fields);
        DefaultFields::new().format_fields(writer.by_ref(), fields)?;
        system.map_or(Ok(()), |system| write!(writer, " system={system:?}"))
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
        let Some(system) = missing_system(event) else { return self.0.format_event(context, writer, event) };
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        let members = line.trim_end().strip_suffix('}').ok_or(fmt::Error)?;
        writeln!(writer, "{members},\"system\":\"{system}\"}}")
    }
}
