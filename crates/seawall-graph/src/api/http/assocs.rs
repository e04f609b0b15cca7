//! HTTP handlers for associations and association lists.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use seawall_net::body;
use seawall_net::problem::Problem;
use serde::Deserialize;
use utoipa::IntoParams;

use super::objects::unexpected_result;
use super::problems::{bad_query, invalid, problem};
use super::wire::{
    Assoc, Assocs, Count, Counts, Deleted, GetCounts, PutAssoc, PutAssocResult, Retype, Retyped, WireId,
};
use super::{
    Api, Consistency, WriteContext, assoc_type, encode_fields, fields_to_json, multi_get_ids, parse_ids,
    parse_query, parse_segment, read_context, read_response, request_parts,
};
use crate::api::ids::IdFormat;
use crate::call::{Time, Write, WriteResult};
use crate::cursor::EdgeCursor;
use crate::edges::EdgeSlice;
use crate::follower::ReadResult;
use crate::limits::{PAGE_DEFAULT, POINT_QUERY_MAX};
use crate::schema::AssocKind;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RangeParams {
    #[serde(default)]
    #[param(inline)]
    ids: IdFormat,
    /// The `next` of an earlier response. Cannot be combined with `pos`.
    after: Option<String>,
    /// How many of the newest to skip. Cannot be combined with `high` or `low`.
    #[param(default = 0)]
    pos: Option<u32>,
    /// The maximum number of associations. A type's `range_max` may be lower.
    #[param(minimum = 1, maximum = 6000, default = 50)]
    limit: Option<u32>,
    /// The latest time to include.
    high: Option<u32>,
    /// The earliest time to include.
    low: Option<u32>,
    /// Include each association's fields.
    #[param(default = false)]
    data: Option<bool>,
    #[param(inline)]
    consistency: Option<Consistency>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct PointParams {
    #[serde(default)]
    #[param(inline)]
    ids: IdFormat,
    /// The latest time to include.
    high: Option<u32>,
    /// The earliest time to include.
    low: Option<u32>,
    #[param(inline)]
    consistency: Option<Consistency>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct CountParams {
    #[param(inline)]
    consistency: Option<Consistency>,
}

/// TAO's `assoc_range`, or `assoc_time_range` if `high` or `low` is given.
pub(super) async fn range(
    State(api): State<Arc<Api>>,
    Path((id1, atype)): Path<(String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let (id1, mut parts) = (parse_segment(&id1)?, request_parts(request));
    let params: RangeParams = parse_query(&mut parts, &api).await?;
    let context = read_context(&parts, &api, params.consistency.as_ref())?;
    let schema = api.service.schema();
    let kind = assoc_type(&schema, &atype)?;
    let limit = params.limit.unwrap_or(PAGE_DEFAULT.min(kind.range_max));
    if !(1..=kind.range_max).contains(&limit) {
        return Err(invalid(format!("limit: use 1 to {} for `{}`, not {limit}", kind.range_max, kind.name)));
    }
    let (follower, options) = (api.service.follower(), context.options());
    let is_by_time = params.high.is_some() || params.low.is_some();
    let after = params.after.as_deref().map(str::parse::<EdgeCursor>).transpose();
    let after = after.map_err(|error| bad_query(format!("after: {error}")))?;

    let result = match params.pos {
        Some(_) if after.is_some() => return Err(bad_query("pos: cannot be combined with after")),
        Some(_) if is_by_time => {
            return Err(bad_query(
                "pos: cannot be combined with high or low; a range is by position or by time",
            ));
        }
        None if is_by_time || after.is_some() => {
            let bounds = time_bounds(params.high, params.low)?;
            follower.page(id1, kind.atype, after, bounds, limit, &options).await
        }
        pos => follower.range(id1, kind.atype, pos.unwrap_or(0), limit, &options).await,
    };
    let page = result.map_err(problem)?;
    let next = EdgeCursor::after(&page.value, limit);
    Ok(list_response(page, next, kind, params.data.unwrap_or(false), params.ids))
}

pub(super) async fn get(
    State(api): State<Arc<Api>>,
    Path((id1, atype, id2s)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let (id1, id2s, mut parts) = (parse_segment(&id1)?, parse_ids(&id2s)?, request_parts(request));
    let params: PointParams = parse_query(&mut parts, &api).await?;
    let context = read_context(&parts, &api, params.consistency.as_ref())?;
    let schema = api.service.schema();
    let kind = assoc_type(&schema, &atype)?;
    if id2s.len() > POINT_QUERY_MAX {
        return Err(invalid(format!("id2: use at most {POINT_QUERY_MAX} ids, not {}", id2s.len())));
    }
    let (high, low) = time_bounds(params.high, params.low)?;
    let result = api.service.follower().points(id1, kind.atype, &id2s, high, low, &context.options()).await;
    Ok(list_response(result.map_err(problem)?, None, kind, true, params.ids))
}

fn time_bounds(high: Option<u32>, low: Option<u32>) -> Result<(Time, Time), Problem> {
    let (high, low) = (high.unwrap_or(u32::MAX), low.unwrap_or(0));
    if high < low {
        return Err(bad_query(format!("high: {high} is less than low ({low})")));
    }
    Ok((Time::from_seconds(high).end_of_second(), Time::from_seconds(low)))
}

fn list_response(
    result: ReadResult<EdgeSlice>,
    next: Option<EdgeCursor>,
    kind: &AssocKind,
    with_data: bool,
    format: IdFormat,
) -> Response {
    read_response(result, |slice| {
        let associations = slice.iter().map(|edge| Assoc {
            id2: WireId(edge.id2),
            time: edge.time.seconds(),
            fields: with_data.then(|| fields_to_json(&kind.fields, edge.data, format)),
        });
        let next = next.map(|cursor| cursor.to_string());
        Json(Assocs { associations: associations.collect(), next }).into_response()
    })
}

pub(super) async fn count(
    State(api): State<Arc<Api>>,
    Path((id1, atype)): Path<(String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let (id1, mut parts) = (parse_segment(&id1)?, request_parts(request));
    let params: CountParams = parse_query(&mut parts, &api).await?;
    let context = read_context(&parts, &api, params.consistency.as_ref())?;
    let atype = assoc_type(&api.service.schema(), &atype)?.atype;
    let result = api.service.follower().count(id1, atype, &context.options()).await.map_err(problem)?;
    Ok(read_response(result, |count| Json(Count { count }).into_response()))
}

pub(super) async fn counts(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let params: CountParams = parse_query(&mut parts, &api).await?;
    let context = read_context(&parts, &api, params.consistency.as_ref())?;
    let input: GetCounts = body::parse(&body::read(&parts.headers, body, api.body_max).await?)?;
    let atype = assoc_type(&api.service.schema(), &input.atype)?.atype;
    let id1s = multi_get_ids(input.ids)?;
    let result = api.service.follower().counts(&id1s, atype, &context.options()).await.map_err(problem)?;
    Ok(read_response(result, |counts| Json(Counts { counts }).into_response()))
}

pub(super) async fn add(
    State(api): State<Arc<Api>>,
    Path((id1, atype, id2)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let (id1, id2) = (parse_segment(&id1)?, parse_segment(&id2)?);
    let (parts, body) = request.into_parts();
    let mut context = WriteContext::from_request(&parts, &api)?;
    let bytes = body::read(&parts.headers, body, api.body_max).await?;
    // Every field has a default, so the body may be empty.
    let input: PutAssoc = if bytes.is_empty() { PutAssoc::default() } else { body::parse(&bytes)? };
    let schema = context.schema.clone();
    let kind = assoc_type(&schema, &atype)?;
    let data = encode_fields(&kind.fields, &input.fields)?;
    let write_at = |time| Write::AssocAdd { id1, atype: kind.atype, id2, time, data: data.clone() };
    // A retry is assigned a later time but must count as the same request.
    let key = context.idempotency(&write_at(Time::from_seconds(input.time.unwrap_or(0))))?;
    let write = write_at(input.time.map_or_else(|| api.service.next_time(), Time::from_seconds));
    let (changeset, headers) = context.write_with_key(&api, write, key).await?;
    let WriteResult::AssocAdded(added) = changeset.result else { return Err(unexpected_result()) };
    let status = if added { StatusCode::CREATED } else { StatusCode::OK };
    Ok(headers.add_to((status, Json(PutAssocResult { added }))))
}

pub(super) async fn delete(
    State(api): State<Arc<Api>>,
    Path((id1, atype, id2)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let (id1, id2, parts) = (parse_segment(&id1)?, parse_segment(&id2)?, request_parts(request));
    let context = WriteContext::from_request(&parts, &api)?;
    let atype = assoc_type(&api.service.schema(), &atype)?.atype;
    let (changeset, headers) = context.write(&api, Write::AssocDelete { id1, atype, id2 }).await?;
    let WriteResult::AssocDeleted(deleted) = changeset.result else { return Err(unexpected_result()) };
    Ok(headers.add_to(Json(Deleted { deleted })))
}

pub(super) async fn retype(
    State(api): State<Arc<Api>>,
    Path((id1, atype, id2)): Path<(String, String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let (id1, id2) = (parse_segment(&id1)?, parse_segment(&id2)?);
    let (parts, body) = request.into_parts();
    let context = WriteContext::from_request(&parts, &api)?;
    let bytes = body::read(&parts.headers, body, api.body_max).await?;
    let input: Retype = body::parse(&bytes)?;
    let schema = context.schema.clone();
    let (from, to) = (assoc_type(&schema, &atype)?.atype, assoc_type(&schema, &input.to)?.atype);
    let (changeset, headers) = context.write(&api, Write::AssocChangeType { id1, from, id2, to }).await?;
    let WriteResult::AssocChanged(changed) = changeset.result else { return Err(unexpected_result()) };
    Ok(headers.add_to(Json(Retyped { changed })))
}
