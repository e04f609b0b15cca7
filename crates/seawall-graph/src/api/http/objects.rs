//! HTTP handlers for objects.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use seawall_net::body;
use seawall_net::problem::Problem;
use serde::Deserialize;
use utoipa::IntoParams;

use super::problems::{invalid, problem};
use super::wire::{Created, Deleted, GetObjects, NewObject, Object, Objects, UpdateObject, Updated, WireId};
use super::{
    Api, Consistency, ReadContext, WriteContext, encode_fields, fields_to_json, object_type, parse_query,
    parse_segment, read_context, read_response, request_parts,
};
use crate::api::ids::IdFormat;
use crate::call::{GraphError, Placement, Version, Write, WriteResult};
use crate::id::Id;
use crate::message::{Change, Changeset, ObjectState};
use crate::schema::{ObjectKind, Schema, unset};

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadParams {
    #[serde(default)]
    #[param(inline)]
    pub(super) ids: IdFormat,
    #[param(inline)]
    pub(super) consistency: Option<Consistency>,
}

// Other parameters are accepted, as they were before this route had any.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeleteParams {
    /// Also delete its lists and their inverses, in the background.
    #[param(default = false)]
    cascade: Option<bool>,
}

pub(super) async fn add(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let context = WriteContext::from_request(&parts, &api)?;
    let bytes = body::read(&parts.headers, body, api.body_max).await?;
    let input: NewObject = body::parse(&bytes)?;
    let schema = context.schema.clone();
    let kind = object_type(&schema, &input.otype)?;
    let placement = match (input.near, input.id) {
        (None, None) => Placement::Anywhere,
        (Some(WireId(near)), None) => Placement::Near(near),
        (None, Some(WireId(id))) => Placement::Exactly(id),
        (Some(_), Some(_)) => return Err(invalid("near and id cannot be combined; send only one")),
    };
    let data = encode_fields(&kind.fields, &input.fields)?;
    let (changeset, headers) =
        context.write(&api, Write::ObjectAdd { otype: kind.otype, data, placement }).await?;
    let WriteResult::ObjectAdded(id) = changeset.result else { return Err(unexpected_result()) };
    let created = Created { id: WireId(id), version: version_of(&changeset, id).unwrap_or(Version(1)).0 };
    Ok(headers.add_to((StatusCode::CREATED, Json(created))))
}

pub(super) async fn get(
    State(api): State<Arc<Api>>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, mut parts) = (parse_segment(&id)?, request_parts(request));
    let params: ReadParams = parse_query(&mut parts, &api).await?;
    let context = read_context(&parts, &api, params.consistency.as_ref())?;
    let result = api.service.follower().object(id, &context.options()).await.map_err(problem)?;
    let object = to_wire(&api.service.schema(), id, &result.value, params.ids);

    // An absence can be stale too.
    Ok(read_response(result, |_| match object {
        Some(object) => Json(object).into_response(),
        None => problem(GraphError::NoObject(id)).into_response(),
    }))
}

pub(super) async fn multi_get(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let params: ReadParams = parse_query(&mut parts, &api).await?;
    let context = read_context(&parts, &api, params.consistency.as_ref())?;
    let bytes = body::read(&parts.headers, body, api.body_max).await?;
    let input: GetObjects = body::parse(&bytes)?;
    let ids = super::multi_get_ids(input.ids)?;
    let result = api.service.follower().objects(&ids, &context.options()).await.map_err(problem)?;
    let schema = api.service.schema();
    Ok(read_response(result, |states| {
        let objects =
            ids.iter().zip(&states).map(|(id, state)| to_wire(&schema, *id, state, params.ids)).collect();
        Json(Objects { objects }).into_response()
    }))
}

pub(super) async fn update(
    State(api): State<Arc<Api>>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let id = parse_segment(&id)?;
    let (parts, body) = request.into_parts();
    let context = WriteContext::from_request(&parts, &api)?;
    let bytes = body::read(&parts.headers, body, api.body_max).await?;
    let input: UpdateObject = body::parse(&bytes)?;
    let schema = context.schema.clone();
    let kind = kind_of(&api, &schema, id, &context).await?;
    let set = encode_fields(&kind.fields, &input.set)?;
    let names = input.unset.iter().map(String::as_bytes);
    let unset = unset(&kind.fields, names, &set).map_err(invalid)?;
    let write = Write::ObjectUpdate { id, set, unset, if_version: input.if_version.map(Version) };
    let (changeset, headers) = context.write(&api, write).await?;
    let WriteResult::ObjectUpdated(version) = changeset.result else { return Err(unexpected_result()) };
    Ok(headers.add_to(Json(Updated { version: version.0 })))
}

/// Looks up an object's type. It never changes, so a cached one is correct. A cached absence is confirmed
/// with a critical read, because the object may have just been created.
async fn kind_of<'s>(
    api: &Api,
    schema: &'s Schema,
    id: Id,
    context: &WriteContext,
) -> Result<&'s ObjectKind, Problem> {
    for critical in [false, true] {
        let read_context = ReadContext { ticket: None, critical, deadline: context.deadline };
        let state = api.service.follower().object(id, &read_context.options()).await.map_err(problem)?.value;
        if let Some((otype, _)) = state.object {
            return schema.object_kind(otype).ok_or_else(|| problem(GraphError::NoObject(id)));
        }
    }
    Err(problem(GraphError::NoObject(id)))
}

pub(super) async fn delete(
    State(api): State<Arc<Api>>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let id = parse_segment(&id)?;
    let mut parts = request_parts(request);
    let params: DeleteParams = parse_query(&mut parts, &api).await?;
    let write =
        if params.cascade == Some(true) { Write::ObjectPurge { id } } else { Write::ObjectDelete { id } };

    let context = WriteContext::from_request(&parts, &api)?;
    let (changeset, headers) = context.write(&api, write).await?;
    let WriteResult::ObjectDeleted(deleted) = changeset.result else { return Err(unexpected_result()) };
    Ok(headers.add_to(Json(Deleted { deleted })))
}

/// The wire form of an object; `None` if it does not exist or its type was retired.
pub(super) fn to_wire(schema: &Schema, id: Id, state: &ObjectState, ids: IdFormat) -> Option<Object> {
    let (otype, data) = state.object.as_ref()?;
    let kind = schema.object_kind(*otype)?;
    Some(Object {
        id: WireId(id),
        otype: kind.name.to_string(),
        version: state.version.0,
        fields: fields_to_json(&kind.fields, data.bytes(), ids),
    })
}

fn version_of(changeset: &Changeset, id: Id) -> Option<Version> {
    changeset.changes.iter().find_map(|record| match &record.change {
        Change::Object { id: changed_id, version, .. } if *changed_id == id => Some(*version),
        _ => None,
    })
}

/// The error for a write result of the wrong variant, which is a bug.
pub(super) fn unexpected_result() -> Problem {
    problem(GraphError::Internal("the write returned a result of the wrong kind".to_owned()))
}
