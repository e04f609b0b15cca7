//! HTTP handlers that find objects without their ids, with their bodies.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use seawall_net::body;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use super::objects::ReadParams;
use super::problems::{bad_query, problem};
// utoipa takes the name `Object` to mean any JSON object.
use super::wire::{Fields, Object as GraphObject, WireId};
use super::{
    Api, deadline, encode_fields, fields_to_json, object_type, parse_query, read_context, request_parts,
};
use crate::api::ids::IdFormat;
use crate::call;
use crate::cursor::InvalidCursor;
use crate::id::Id;
use crate::limits::PAGE_DEFAULT;
use crate::schema::{ObjectKind, Schema};
use crate::storage::{IndexPhase, IndexState};
use crate::unique::UniqueKey;

/// Request to find the object that has a unique value. It is a body, to keep the value out of access logs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FindObject {
    /// The object type's name.
    #[serde(rename = "type")]
    pub otype: String,
    /// The name of a unique field.
    pub field: String,
    /// The value, as a write would send it.
    pub value: Value,
}

/// A page of the objects of one type.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ObjectPage {
    /// In a fixed but arbitrary order. There may be fewer than `limit` before the end.
    pub objects: Vec<GraphObject>,
    /// Pass it as `after` to continue. Absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The indexes of the unique fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Indexes {
    /// One for each unique field.
    pub indexes: Vec<Index>,
}

/// The index of a unique field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Index {
    /// The object type's name.
    #[serde(rename = "type")]
    pub otype: String,
    /// The field's name.
    pub field: String,
    /// Its progress.
    pub state: IndexProgress,
    /// Up to 100 pairs of objects that have the same value. A look-up finds the second of each.
    pub duplicates: Vec<Vec<WireId>>,
}

/// With `duplicates`, the index waits for objects that share a value to be changed or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum IndexProgress {
    Building,
    Duplicates,
    Ready,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListParams {
    #[serde(default)]
    #[param(inline)]
    ids: IdFormat,
    /// The object type's name.
    #[serde(rename = "type")]
    otype: String,
    /// The `next` of an earlier response.
    after: Option<String>,
    /// The maximum number of objects.
    #[param(minimum = 1, maximum = 1000, default = 50)]
    limit: Option<u32>,
}

pub(super) async fn find(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Json<GraphObject>, Problem> {
    let (mut parts, body) = request.into_parts();
    let params: ReadParams = parse_query(&mut parts, &api).await?;
    let context = read_context(&parts, &api, params.consistency.as_ref())?;
    let input: FindObject = body::parse(&body::read(&parts.headers, body, api.body_max).await?)?;

    let schema = api.service.schema();
    let kind = object_type(&schema, &input.otype)?;
    let data = encode_fields(&kind.fields, &Fields::from_iter([(input.field.clone(), input.value)]))?;
    let key = UniqueKey::for_lookup(kind, &data).map_err(problem)?;

    let found = api.service.follower().find(key, &context.options()).await.map_err(problem)?;
    let Some(object) = found else {
        let message = format!("no `{}` has this `{}`", kind.name, input.field);
        return Err(Problem::not_found(message).with_code("no_object"));
    };
    Ok(Json(to_wire(kind, &object, params.ids)))
}

pub(super) async fn list(State(api): State<Arc<Api>>, request: Request) -> Result<Json<ObjectPage>, Problem> {
    let mut parts = request_parts(request);
    let params: ListParams = parse_query(&mut parts, &api).await?;
    let after = params.after.as_deref().map(str::parse::<Id>).transpose();
    let after = after.map_err(|_| bad_query(format!("after: {InvalidCursor}")))?;
    let limit = params.limit.unwrap_or(PAGE_DEFAULT) as usize;

    let schema = api.service.schema();
    let kind = object_type(&schema, &params.otype)?;
    let reading = api.service.upstream().objects_of_type(kind.otype, after, limit, deadline(&parts, &api));
    let page = reading.await.map_err(problem)?;

    Ok(Json(ObjectPage {
        objects: page.objects.iter().map(|object| to_wire(kind, object, params.ids)).collect(),
        next: page.next.map(|id| id.to_string()),
    }))
}

pub(super) async fn indexes(State(api): State<Arc<Api>>, request: Request) -> Result<Json<Indexes>, Problem> {
    let deadline = deadline(&request_parts(request), &api);
    let upstream = api.service.upstream();
    let states = upstream.index_states(deadline).await.map_err(problem)?;

    let schema = upstream.schema();
    let history = upstream.topology().history();
    Ok(Json(Indexes {
        indexes: states.iter().filter_map(|state| describe(state, &schema, history)).collect(),
    }))
}

fn describe(state: &IndexState, schema: &Schema, history: u64) -> Option<Index> {
    let (kind, field) = state.index.resolve(schema)?;
    Some(Index {
        otype: kind.name.to_string(),
        field: field.name.to_string(),
        state: match state.phase {
            IndexPhase::Done if state.history == history => IndexProgress::Ready,
            IndexPhase::Duplicates => IndexProgress::Duplicates,
            _ => IndexProgress::Building,
        },
        duplicates: state.duplicates.iter().map(|(id, holder)| vec![WireId(*id), WireId(*holder)]).collect(),
    })
}

fn to_wire(kind: &ObjectKind, object: &call::Object, ids: IdFormat) -> GraphObject {
    GraphObject {
        id: WireId(object.id),
        otype: kind.name.to_string(),
        version: object.version.0,
        fields: fields_to_json(&kind.fields, object.data.bytes(), ids),
    }
}
