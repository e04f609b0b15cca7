//! The line of a flow: a layer 4 connection or a UDP session.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Outcome, Wall};
use seawall_proxy::handler::Client;
use serde::Serialize;

use super::line::{Line, REFUSED};
use super::{AccessLog, Entry};
use crate::config::Config;
use crate::metrics::FlowOutcome;
use crate::pool::Pool;

/// What is known about a flow so far.
#[derive(Clone)]
pub(crate) struct FlowRecord {
    pub(crate) client: IpAddr,
    pub(crate) listener: Arc<str>,
    server_name: Option<Box<str>>,
    pub(crate) pool: Option<Arc<Pool>>,
    /// The index of the last member of `pool` that was tried.
    pub(crate) member: Option<usize>,
    /// Outcome of the last attempt.
    pub(crate) outcome: Option<Outcome>,
    pub(crate) attempts: usize,
    /// Until a backend was reached.
    pub(crate) latency: Duration,
    pub(crate) duration: Duration,
    /// Bytes from the client.
    pub(crate) received: u64,
    /// Bytes to the client.
    pub(crate) sent: u64,
}

impl FlowRecord {
    pub(crate) fn new(client: &Client, server_name: Option<&str>) -> FlowRecord {
        FlowRecord {
            client: client.peer.ip(),
            listener: client.listener.clone(),
            server_name: server_name.map(Into::into),
            pool: None,
            member: None,
            outcome: None,
            attempts: 0,
            latency: Duration::ZERO,
            duration: Duration::ZERO,
            received: 0,
            sent: 0,
        }
    }
}

pub(super) struct FlowLine {
    config: Arc<Config>,
    record: FlowRecord,
    end: FlowOutcome,
    ended_at: Wall,
}

/// The JSON fields, in output order. Those that a request's line also has mean the same.
#[derive(Serialize)]
struct JsonFields<'a> {
    time: String,
    client: IpAddr,
    listener: &'a str,
    sni: Option<&'a str>,
    pool: Option<String>,
    end: FlowOutcome,
    outcome: &'static str,
    latency_ms: f64,
    duration_ms: f64,
    received_bytes: u64,
    sent_bytes: u64,
    tries: usize,
    backend: Option<String>,
}

impl AccessLog {
    /// Queues a line if `config` enables the log. Never blocks.
    pub(crate) fn record_flow(&self, config: &Arc<Config>, record: &FlowRecord, end: FlowOutcome) {
        if config.access_log.is_on() {
            let line =
                FlowLine { config: config.clone(), record: record.clone(), end, ended_at: self.clock.wall() };
            if self.queue.try_send(Entry::Line(Box::new(Line::Flow(line)))).is_err() {
                self.dropped.inc();
            }
        }
    }
}

impl FlowLine {
    pub(super) fn path(&self) -> &Path {
        &self.config.access_log.path
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
        let record = &self.record;
        let milliseconds = |duration: Duration| duration.as_micros() as f64 / 1e3;
        let member = record.pool.as_ref().zip(record.member).map(|(pool, index)| &pool.members[index]);
        let unfinished = if member.is_some() { Outcome::Abandoned.as_str() } else { REFUSED };
        let fields = JsonFields {
            time: Wall(self.ended_at.0.saturating_sub(milliseconds(record.duration) as i64)).to_string(),
            client: record.client,
            listener: &record.listener,
            sni: record.server_name.as_deref(),
            pool: record.pool.as_ref().map(|pool| pool.id.to_string()),
            end: self.end,
            outcome: record.outcome.map_or(unfinished, Outcome::as_str),
            latency_ms: milliseconds(record.latency),
            duration_ms: milliseconds(record.duration),
            received_bytes: record.received,
            sent_bytes: record.sent,
            tries: record.attempts,
            backend: member.map(|member| member.backend.address().to_string()),
        };
        serde_json::to_writer(&mut *out, &fields)?;
        out.push(b'\n');
        Ok(())
    }
}
