//! Exports the whole graph as newline-delimited JSON, in the format that an import reads.
//!
//! The objects of all shards come first, then the associations, with only one direction of each inverse pair.
//! The export is paged and is not a snapshot: data that exists throughout is included, and concurrent changes
//! may or may not be. Both parts are in hash order, so a cursor stays valid when shards are split or merged.
//!
//! A response ends with `{"next": …}` if it stopped at `limit` or at the size limit, and with `{"end": …}` if
//! the export is complete. A response with neither was truncated.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use http::header::CONTENT_TYPE;
use seawall_net::problem::Problem;
use serde::Deserialize;
use utoipa::IntoParams;

use super::problems::{bad_query, problem};
use super::wire::{AssocLine, ExportTotals, Line, ObjectLine, WireId};
use super::{Api, fields_to_json, parse_query, request_parts};
use crate::api::ids::IdFormat;
use crate::call::{AssocType, Edge, GraphError, Object};
use crate::id::Id;
use crate::leader::Upstream;
use crate::schema::{AssocKind, Inverse, Schema};

/// Rows read at a time: a few milliseconds of store time.
const PAGE_ROWS: usize = 500;
/// Bytes per response chunk. The last line may exceed it.
const CHUNK_MAX: usize = 1 << 20;
/// Maximum `limit`, in lines.
const LIMIT_MAX: u64 = 100_000;
/// Maximum response size if `limit` is given, plus one line: a client that pages will buffer each page.
const RESPONSE_MAX: u64 = 8 << 20;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ExportParams {
    #[serde(default)]
    #[param(inline)]
    ids: IdFormat,
    /// The `next` of an earlier response.
    after: Option<String>,
    /// At most this many lines, and about 8 MiB. Without it, everything.
    #[param(minimum = 1, maximum = 100000)]
    limit: Option<u64>,
}

pub(super) async fn export(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let mut parts = request_parts(request);
    let params: ExportParams = parse_query(&mut parts, &api).await?;
    if let Some(limit) = params.limit
        && !(1..=LIMIT_MAX).contains(&limit)
    {
        return Err(bad_query(format!("limit: use 1 to {LIMIT_MAX}, not {limit}")));
    }
    let cursor = match params.after {
        None => Cursor::START,
        Some(text) => {
            let cursor = text.parse::<Cursor>().ok().and_then(|cursor| cursor.locate(api.service.upstream()));
            cursor.ok_or_else(|| bad_query("after: use the `next` value of an earlier response"))?
        }
    };
    let mut export = Export {
        cursor: Some(cursor),
        totals: ExportTotals::default(),
        bytes: 0,
        limit: params.limit,
        ids: params.ids,
        api,
    };
    // Read the first chunk before sending the response head, so that an error gets its own status code.
    let first = export.next_chunk().await.map_err(problem)?;
    let rest = stream::unfold(Some((first, export)), async |state| {
        let (chunk, mut export) = state?;
        let next = match export.cursor {
            Some(_) => Some(export.next_chunk().await),
            None => None,
        };
        Some(match next {
            None => (Ok(chunk), None),
            Some(Ok(next)) => (Ok(chunk), Some((next, export))),
            // The status is already sent, so the only way to report the error is to abort the body.
            Some(Err(error)) => (Err(error), None),
        })
    });
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(rest)).into_response())
}

struct Export {
    api: Arc<Api>,
    /// `None` once the last line is written.
    cursor: Option<Cursor>,
    totals: ExportTotals,
    bytes: u64,
    ids: IdFormat,
    limit: Option<u64>,
}

impl Export {
    /// Reads the next chunk, which has at least one line.
    async fn next_chunk(&mut self) -> Result<Bytes, GraphError> {
        let mut out = Vec::new();
        while out.len() < CHUNK_MAX {
            let Some(cursor) = self.cursor else { break };
            let exported = self.totals.objects + self.totals.associations;
            let remaining = self.limit.map(|limit| limit.saturating_sub(exported));
            let is_full = self.limit.is_some() && self.bytes + out.len() as u64 >= RESPONSE_MAX;
            if remaining == Some(0) || is_full {
                write_line(&mut out, &Line::Next(cursor.to_string()));
                self.cursor = None;
                break;
            }
            let rows = remaining.map_or(PAGE_ROWS, |remaining| {
                PAGE_ROWS.min(usize::try_from(remaining).unwrap_or(PAGE_ROWS))
            });
            self.page(cursor, rows, &mut out).await?;
        }
        self.bytes += out.len() as u64;
        Ok(out.into())
    }

    async fn page(&mut self, cursor: Cursor, rows: usize, out: &mut Vec<u8>) -> Result<(), GraphError> {
        let upstream = self.api.service.upstream();
        let schema = self.api.service.schema();
        let mut last = None;
        match cursor.phase {
            Phase::Objects(after) => {
                for object in upstream.page_objects(cursor.shard, after, rows).await? {
                    last = Some(Phase::Objects(Some(object.id)));
                    self.totals.objects += u64::from(write_object(&schema, &object, self.ids, out));
                    if out.len() >= CHUNK_MAX {
                        break;
                    }
                }
            }
            Phase::Assocs(after) => {
                for (id1, atype, edge) in upstream.page_assocs(cursor.shard, after, rows).await? {
                    last = Some(Phase::Assocs(Some((id1, atype, edge.id2))));
                    self.totals.associations +=
                        u64::from(write_assoc(&schema, id1, atype, &edge, self.ids, out));
                    if out.len() >= CHUNK_MAX {
                        break;
                    }
                }
            }
        }
        self.cursor = match last {
            Some(phase) => Some(Cursor { phase, ..cursor }),
            None => cursor.next(upstream.topology().next_by_hash(cursor.shard)),
        };
        if self.cursor.is_none() {
            write_line(out, &Line::End(self.totals));
        }
        Ok(())
    }
}

fn write_line(out: &mut Vec<u8>, line: &Line) {
    // Serializing strings and numbers into a `Vec` cannot fail.
    let _ = serde_json::to_writer(&mut *out, line);
    out.push(b'\n');
}

/// Returns whether a line was written. Objects of a retired type are skipped.
fn write_object(schema: &Schema, object: &Object, ids: IdFormat, out: &mut Vec<u8>) -> bool {
    let Some(kind) = schema.object_kind(object.otype) else { return false };
    let fields = fields_to_json(&kind.fields, object.data.bytes(), ids);
    write_line(
        out,
        &Line::Object(ObjectLine { id: WireId(object.id), otype: kind.name.to_string(), fields }),
    );
    true
}

fn write_assoc(
    schema: &Schema,
    id1: Id,
    atype: AssocType,
    edge: &Edge,
    ids: IdFormat,
    out: &mut Vec<u8>,
) -> bool {
    let Some(kind) = schema.assoc_kind(atype).filter(|kind| is_exported(kind, id1, edge.id2)) else {
        return false;
    };
    let assoc = AssocLine {
        id1: WireId(id1),
        atype: kind.name.to_string(),
        id2: WireId(edge.id2),
        time: edge.time.seconds(),
        micros: Some(edge.time.subsec_micros()).filter(|micros| *micros > 0),
        fields: fields_to_json(&kind.fields, edge.data.bytes(), ids),
    };
    write_line(out, &Line::Association(assoc));
    true
}

/// Selects one direction of each inverse pair; an import recreates the other.
fn is_exported(kind: &AssocKind, id1: Id, id2: Id) -> bool {
    match kind.inverse {
        Inverse::None => true,
        Inverse::Same => id1 <= id2,
        Inverse::Type(other) => kind.atype < other,
    }
}

/// The position of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    shard: u32,
    phase: Phase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Objects(Option<Id>),
    Assocs(Option<(Id, AssocType, Id)>),
}

impl Cursor {
    const START: Cursor = Cursor { shard: 0, phase: Phase::Objects(None) };

    /// The start of the `following` shard. After the last shard's objects come the first shard's associations.
    fn next(self, following: Option<u32>) -> Option<Cursor> {
        match (self.phase, following) {
            (Phase::Objects(_), Some(shard)) => Some(Cursor { shard, phase: Phase::Objects(None) }),
            (Phase::Objects(_), None) => Some(Cursor { shard: 0, phase: Phase::Assocs(None) }),
            (Phase::Assocs(_), shard) => shard.map(|shard| Cursor { shard, phase: Phase::Assocs(None) }),
        }
    }

    /// Moves a client's cursor to the shard that has its row now.
    fn locate(self, upstream: &Upstream) -> Option<Cursor> {
        match self.phase {
            Phase::Objects(Some(id)) | Phase::Assocs(Some((id, ..))) => {
                Some(Cursor { shard: upstream.shard_of(id), ..self })
            }
            Phase::Objects(None) | Phase::Assocs(None) => (self.shard < upstream.shards()).then_some(self),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shard = self.shard;
        match self.phase {
            Phase::Objects(None) => write!(f, "o-{shard}"),
            Phase::Objects(Some(id)) => write!(f, "o-{shard}-{id}"),
            Phase::Assocs(None) => write!(f, "a-{shard}"),
            Phase::Assocs(Some((id1, atype, id2))) => write!(f, "a-{shard}-{id1}-{}-{id2}", atype.0),
        }
    }
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Cursor, ()> {
        let mut parts = text.split('-');
        let (kind, shard) = (parts.next(), parts.next().and_then(|shard| shard.parse().ok()).ok_or(())?);
        let parts: Vec<&str> = parts.collect();
        let id = |text: &str| text.parse::<Id>().map_err(|_| ());
        let phase = match (kind, parts.as_slice()) {
            (Some("o"), []) => Phase::Objects(None),
            (Some("o"), [after]) => Phase::Objects(Some(id(after)?)),
            (Some("a"), []) => Phase::Assocs(None),
            (Some("a"), [id1, atype, id2]) => {
                let atype = AssocType(atype.parse().map_err(|_| ())?);
                Phase::Assocs(Some((id(id1)?, atype, id(id2)?)))
            }
            _ => return Err(()),
        };
        Ok(Cursor { shard, phase })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_visits_every_shard() {
        let id = |n: u64| Id::try_from(n).unwrap();
        for phase in [
            Phase::Objects(None),
            Phase::Objects(Some(id(7))),
            Phase::Assocs(None),
            Phase::Assocs(Some((id(7), AssocType(2), id(9)))),
        ] {
            let cursor = Cursor { shard: 3, phase };
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        for invalid in
            ["", "o", "o-x", "x-0", "o-0-0", "o-0-5-6", "a-0-5-6", "a-0-5-70000-6", "a-0-5-6-7-8", "o--1"]
        {
            assert_eq!(invalid.parse::<Cursor>(), Err(()), "{invalid:?}");
        }
        let all: Vec<String> = std::iter::successors(Some(Cursor::START), |cursor| {
            cursor.next((cursor.shard == 0).then_some(1))
        })
        .map(|cursor| cursor.to_string())
        .collect();
        assert_eq!(all, ["o-0", "o-1", "a-0", "a-1"]);
    }

    #[test]
    fn only_one_direction_of_a_pair_is_exported() {
        let schema = Schema::built_in();
        let kind = |name: &str| schema.assoc(name).unwrap();
        let (low, high) = (Id::try_from(1_u64).unwrap(), Id::try_from(2_u64).unwrap());
        for (name, up, down) in [
            ("follows", true, true),
            ("followed_by", false, false),
            ("friend", true, false),
            ("blocks", true, true),
        ] {
            assert_eq!(
                (is_exported(kind(name), low, high), is_exported(kind(name), high, low)),
                (up, down),
                "{name}"
            );
        }
        assert!(is_exported(kind("friend"), low, low));
    }
}
