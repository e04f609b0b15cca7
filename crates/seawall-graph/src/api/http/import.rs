//! Imports newline-delimited JSON in the format that an export writes.
//!
//! An import is idempotent, so an interrupted one can be restarted: ids are preserved, an existing object is
//! left unchanged, and an existing association is overwritten. An object counts as present only if it equals its line.
//!
//! Lines are applied concurrently so that they share commits. Lines for the same object or pair of ids are
//! applied in order. An invalid line does not affect the others. After the deadline, the remaining lines are
//! counted as rejected and can be sent again.

use std::collections::HashSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use seawall_net::body;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;

use super::problems::{bad_request, invalid, is_retryable, problem};
use super::wire::{AssocLine, ImportSummary, Line, LineProblem, ObjectLine, WireId};
use super::{Api, assoc_type, deadline, encode_fields, object_type};
use crate::call::{Data, GraphError, Placement, Time, Write, WriteResult};
use crate::follower::ReadOptions;
use crate::id::Id;
use crate::schema::{Field, FieldValue, Schema, decode};
use crate::ticket::Ticket;

/// Maximum lines in flight: enough to fill a group commit.
const IN_FLIGHT_MAX: usize = 128;
/// Maximum problems reported in detail; all are counted. Our own clients send at most this many lines per
/// request.
const PROBLEMS_MAX: usize = 2000;
/// Bytes read while lines wait their turn, because a body cannot be read after the deadline. Twice our clients' batch.
const READ_AHEAD_MAX: usize = 2 << 20;

pub(super) async fn import(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Json<ImportSummary>, Problem> {
    let (parts, body) = request.into_parts();
    let until = deadline(&parts, &api);
    let mut lines = Lines {
        body,
        buffer: BytesMut::new(),
        searched: 0,
        has_ended: false,
        is_overlong: false,
        line_count: 0,
        line_max: api.body_max,
    };
    let mut summary = ImportSummary::default();
    let mut in_flight = FuturesUnordered::new();
    // The objects and id pairs that have a line in flight.
    let mut busy_keys: HashSet<(Id, Id)> = HashSet::new();
    loop {
        // Keep polling the writes in flight while waiting for the next line.
        let next = tokio::select! {
            biased;
            Some(result) = in_flight.next(), if !in_flight.is_empty() => {
                record_result(&mut summary, &mut busy_keys, result);
                continue;
            }
            next = lines.next() => next?,
        };
        let Some((number, line)) = next else { break };
        let parsed = match line.and_then(|line| body::parse::<Line>(&line)) {
            Ok(parsed) => parsed,
            Err(error) => {
                reject(&mut summary, number, error, false);
                continue;
            }
        };
        let key = match &parsed {
            Line::Object(ObjectLine { id: WireId(id), .. }) => (*id, *id),
            Line::Association(AssocLine { id1: WireId(id1), id2: WireId(id2), .. }) => {
                (*id1.min(id2), *id1.max(id2))
            }
            Line::Next(_) | Line::End(_) => continue,
        };
        while in_flight.len() >= IN_FLIGHT_MAX || busy_keys.contains(&key) {
            let result = tokio::select! {
                biased;
                read = lines.read_frame(), if !lines.has_ended && lines.buffer.len() < READ_AHEAD_MAX => {
                    read?;
                    continue;
                }
                result = in_flight.next() => result,
            };
            let Some(result) = result else { break };
            record_result(&mut summary, &mut busy_keys, result);
        }
        busy_keys.insert(key);
        let api = &api;
        in_flight.push(async move { (number, key, import_line(api, parsed, until).await) });
    }
    while let Some(result) = in_flight.next().await {
        record_result(&mut summary, &mut busy_keys, result);
    }
    summary.problems.sort_by_key(|problem| problem.line);
    Ok(Json(summary))
}

enum LineOutcome {
    Created,
    Present,
    Added,
    Overwritten,
}

/// Why a line was rejected, and whether it can be retried.
type Rejection = (Problem, bool);

fn record_result(
    summary: &mut ImportSummary,
    busy_keys: &mut HashSet<(Id, Id)>,
    (line, key, result): (u64, (Id, Id), Result<LineOutcome, Rejection>),
) {
    busy_keys.remove(&key);
    match result {
        Ok(LineOutcome::Created) => summary.objects += 1,
        Ok(LineOutcome::Present) => summary.present += 1,
        Ok(LineOutcome::Added) => summary.associations += 1,
        Ok(LineOutcome::Overwritten) => summary.overwritten += 1,
        Err((error, retryable)) => reject(summary, line, error, retryable),
    }
}

fn reject(summary: &mut ImportSummary, line: u64, error: Problem, retryable: bool) {
    summary.rejected += 1;
    if summary.problems.len() < PROBLEMS_MAX {
        let (code, message) = (error.code.to_owned(), error.message);
        summary.problems.push(LineProblem { line, code, message, retryable });
    }
}

async fn import_line(api: &Api, mut line: Line, deadline: Deadline) -> Result<LineOutcome, Rejection> {
    // In an export of an SQL table, null means that there is no value.
    if let Line::Object(ObjectLine { fields, .. }) | Line::Association(AssocLine { fields, .. }) = &mut line {
        fields.retain(|_, value| !value.is_null());
    }

    let schema = api.service.schema();
    let write = match &line {
        Line::Object(line) => object_write(&schema, line).map_err(permanent)?,
        Line::Association(line) => assoc_write(&schema, line).map_err(permanent)?,
        // The caller skips these.
        Line::Next(_) | Line::End(_) => return Ok(LineOutcome::Present),
    };
    // No read uses this ticket.
    let mut ticket = Ticket::default();
    match (api.service.write_encoded(&schema, write, None, &mut ticket, deadline).await, &line) {
        (Err(GraphError::IdUsed(_)), Line::Object(line)) => check_present(api, &schema, line, deadline).await,
        (Err(error), _) => Err(rejection(error)),
        (Ok(changeset), _) => Ok(match changeset.result {
            WriteResult::AssocAdded(true) => LineOutcome::Added,
            WriteResult::AssocAdded(false) => LineOutcome::Overwritten,
            _ => LineOutcome::Created,
        }),
    }
}

fn permanent(problem: Problem) -> Rejection {
    (problem, false)
}

fn rejection(error: GraphError) -> Rejection {
    let retryable = is_retryable(&error);
    (problem(error), retryable)
}

/// Handles an id that is already used. An import neither changes an object nor restores a deleted one, so it rejects a
/// line that says anything other than what is stored.
async fn check_present(
    api: &Api,
    schema: &Schema,
    line: &ObjectLine,
    deadline: Deadline,
) -> Result<LineOutcome, Rejection> {
    let id = line.id.0;
    let options = ReadOptions { ticket: None, critical: true, deadline };
    let state = api.service.follower().object(id, &options).await.map_err(rejection)?.value;
    let Some((otype, stored)) = &state.object else { return Err(rejection(GraphError::IdUsed(id))) };
    let conflict = |code, message: String| Err(permanent(Problem::new(StatusCode::CONFLICT, code, message)));

    let kind = object_type(schema, &line.otype).map_err(permanent)?;
    if kind.otype != *otype {
        let other = schema
            .object_kind(*otype)
            .map_or_else(|| "a retired type".to_owned(), |kind| format!("type `{}`", kind.name));
        return conflict(
            "other_type",
            format!("object {id} exists with {other}; ids must be unique across all types"),
        );
    }

    let data = encode_fields(&kind.fields, &line.fields).map_err(permanent)?;
    match kind.fields.iter().find(|field| !is_same(value_of(field, stored), value_of(field, &data))) {
        Some(field) => conflict(
            "id_used",
            format!("object {id} exists with another `{}`, and was left unchanged", field.name),
        ),
        None => Ok(LineOutcome::Present),
    }
}

fn value_of<'a>(field: &'a Field, data: &'a Data) -> Option<FieldValue<'a>> {
    decode(std::slice::from_ref(field), data.bytes()).next().map(|(_, value)| value)
}

fn is_same(stored: Option<FieldValue<'_>>, imported: Option<FieldValue<'_>>) -> bool {
    match (stored, imported) {
        // The JSON parser may miss the last two bits of an exported number.
        (Some(FieldValue::Real(a)), Some(FieldValue::Real(b))) => a.to_bits().abs_diff(b.to_bits()) < 4,
        _ => stored == imported,
    }
}

fn object_write(schema: &Schema, line: &ObjectLine) -> Result<Write, Problem> {
    let kind = object_type(schema, &line.otype)?;
    let data = encode_fields(&kind.fields, &line.fields)?;
    Ok(Write::ObjectAdd { otype: kind.otype, data, placement: Placement::Exactly(line.id.0) })
}

fn assoc_write(schema: &Schema, line: &AssocLine) -> Result<Write, Problem> {
    let kind = assoc_type(schema, &line.atype)?;
    let data = encode_fields(&kind.fields, &line.fields)?;
    let (id1, id2) = (line.id1.0, line.id2.0);
    let time = Time::from_parts(line.time, line.micros.unwrap_or(0));
    let time = time.ok_or_else(|| invalid("micros: use 0 to 999999"))?;
    Ok(Write::AssocAdd { id1, atype: kind.atype, id2, time, data })
}

/// A line's number, and its text unless that is too long.
type NumberedLine = (u64, Result<Bytes, Problem>);

/// Splits a streaming body into lines, skipping blank ones.
struct Lines {
    body: Body,
    buffer: BytesMut,
    /// Bytes of `buffer` known to hold no newline, so a line that arrives in many chunks is scanned once.
    searched: usize,
    has_ended: bool,
    /// The current line exceeds `line_max`, and its start has been discarded.
    is_overlong: bool,
    /// Lines read, blank ones included.
    line_count: u64,
    line_max: usize,
}

impl Lines {
    /// Cancel-safe.
    async fn next(&mut self) -> Result<Option<NumberedLine>, Problem> {
        loop {
            let line = match self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    let line = self.buffer.split_to(self.searched + end).freeze();
                    self.searched = 0;
                    self.buffer.advance(1);
                    line
                }
                None if self.has_ended && self.buffer.is_empty() && !self.is_overlong => return Ok(None),
                None if self.has_ended => {
                    self.searched = 0;
                    self.buffer.split().freeze()
                }
                None => {
                    if self.buffer.len() > self.line_max {
                        self.buffer.clear();
                        self.is_overlong = true;
                    }
                    self.searched = self.buffer.len();
                    self.read_frame().await?;
                    continue;
                }
            };

            self.line_count += 1;
            if std::mem::take(&mut self.is_overlong) || line.len() > self.line_max {
                let message = format!("the line has more than {} bytes", self.line_max);
                return Ok(Some((self.line_count, Err(bad_request("line_too_long", message)))));
            }
            if !line.trim_ascii().is_empty() {
                return Ok(Some((self.line_count, Ok(line))));
            }
        }
    }

    async fn read_frame(&mut self) -> Result<(), Problem> {
        let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await;
        match frame {
            None => self.has_ended = true,
            Some(Ok(frame)) => {
                if let Ok(data) = frame.into_data() {
                    self.buffer.extend_from_slice(&data);
                }
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "import body ended early");
                let message = "the body ended early; some lines may have been imported, and it is safe to \
                         resend all of them";
                return Err(bad_request("incomplete_body", message));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use futures_util::stream;

    use super::*;

    fn new_lines(body: Body, line_max: usize) -> Lines {
        Lines {
            body,
            buffer: BytesMut::new(),
            searched: 0,
            has_ended: false,
            is_overlong: false,
            line_count: 0,
            line_max,
        }
    }

    async fn lines(chunks: &[&'static [u8]], line_max: usize) -> Result<Vec<(u64, Bytes)>, &'static str> {
        let body = Body::from_stream(stream::iter(
            chunks.iter().map(|chunk| Ok::<_, std::io::Error>(Bytes::from_static(chunk))).collect::<Vec<_>>(),
        ));
        let mut lines = new_lines(body, line_max);
        let mut all = Vec::new();
        while let Some((number, line)) = lines.next().await.map_err(|p| p.code)? {
            all.push((number, line.map_err(|p| p.code)?));
        }
        Ok(all)
    }

    #[tokio::test]
    async fn lines_are_split_across_any_chunk_boundaries() {
        let expected = vec![(1, Bytes::from_static(b"ab")), (4, Bytes::from_static(b"c\r"))];
        assert_eq!(lines(&[b"ab\n\n  \nc\r\n"], 10).await, Ok(expected.clone()));
        assert_eq!(lines(&[b"a", b"b", b"\n\n", b"  \nc", b"\r"], 10).await, Ok(expected));
        assert_eq!(lines(&[], 10).await, Ok(vec![]));
    }

    #[tokio::test]
    async fn partial_line_is_not_scanned_twice() {
        let chunks = [&b"a\nbc"[..], b"def"].map(|chunk| Ok::<_, std::io::Error>(Bytes::from_static(chunk)));
        let mut lines = new_lines(Body::from_stream(stream::iter(chunks).chain(stream::pending())), 10);
        assert_eq!(lines.next().await.unwrap(), Some((1, Ok(Bytes::from_static(b"a")))));
        let next = std::pin::pin!(lines.next()).poll(&mut Context::from_waker(Waker::noop()));
        assert!(next.is_pending(), "the line is incomplete");
        assert_eq!((lines.searched, &lines.buffer[..]), (5, &b"bcdef"[..]));
    }

    #[tokio::test]
    async fn overlong_line_is_rejected() {
        assert!(lines(&[b"1234567890\n1234567890"], 10).await.is_ok());
        assert_eq!(lines(&[b"12345678901\n"], 10).await, Err("line_too_long"));
        assert_eq!(lines(&[b"1\n", b"123456", b"78901"], 10).await, Err("line_too_long"));
    }
}
