//! `POST /v1/transactions`: its bodies and its handler.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::response::Response;
use seawall_net::body;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use xxhash_rust::xxh3::xxh3_64;

use super::objects::to_wire;
use super::problems::{invalid, problem};
use super::wire::{self, Created, Deleted, Fields, FieldsSchema, PutAssocResult, Retyped, Updated, WireId};
use super::{Api, WriteContext, WriteHeaders, assoc_type, object_type, parse_query};
use crate::api::builder::Builder;
use crate::api::ids::IdFormat;
use crate::call::{Data, Placement, Time, Version, Write, WriteResult};
use crate::id::Id;
use crate::schema::{Field, Schema};
use crate::service::Service;
use crate::storage::EdgeKey;
use crate::transaction::{Increment, Operation, OperationResult, Values};

/// utoipa takes the name `Object` to mean any JSON object.
type GraphObject = wire::Object;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TransactionParams {
    #[serde(default)]
    #[param(inline)]
    ids: IdFormat,
}

/// Request to run operations atomically.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TransactionRequest {
    /// Each sees the effects of those before it.
    #[schema(max_items = 1000)]
    operations: Vec<TransactionOperation>,
}

/// An id, or `$N` for the object that the earlier operation N creates, counting from 1.
#[derive(Deserialize, ToSchema)]
#[schema(value_type = String)]
struct IdOrReference(serde_json::Value);

/// A 64-bit integer, as a number or a decimal string.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected a 64-bit integer")]
enum IntValue {
    Number(i64),
    Text(String),
}

impl IntValue {
    fn new(value: i64, format: IdFormat) -> IntValue {
        match format {
            IdFormat::Integer => IntValue::Number(value),
            IdFormat::String => IntValue::Text(value.to_string()),
        }
    }

    fn parse(self) -> Result<i64, Problem> {
        match self {
            IntValue::Number(value) => Ok(value),
            IntValue::Text(text) => {
                text.parse().map_err(|_| invalid(format!("`{text:.64}` is not a 64-bit integer")))
            }
        }
    }
}

/// One operation of a transaction.
#[derive(Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
enum TransactionOperation {
    /// Creates an object.
    AddObject {
        #[serde(rename = "type")]
        otype: String,
        #[serde(default)]
        #[schema(value_type = FieldsSchema)]
        fields: Fields,
        near: Option<IdOrReference>,
        id: Option<WireId>,
    },
    /// Sets or removes fields.
    UpdateObject {
        id: IdOrReference,
        #[serde(default)]
        #[schema(value_type = FieldsSchema)]
        set: Fields,
        #[serde(default)]
        unset: Vec<String>,
        if_version: Option<u64>,
    },
    /// Adds to an `int` field, which counts as 0 if absent. Fails if the sum is below `min` or above `max`.
    Increment { id: IdOrReference, field: String, by: IntValue, min: Option<IntValue>, max: Option<IntValue> },
    /// Deletes an object. With `cascade`, its associations follow in the background.
    DeleteObject {
        id: IdOrReference,
        #[serde(default)]
        cascade: bool,
    },
    /// Fails unless the object has this version. 0 means that the id was never used.
    CheckObject { id: IdOrReference, version: u64 },
    /// Reads an object.
    GetObject { id: IdOrReference },
    /// Adds an association. Overwrites one that exists, unless `if_absent` is set.
    AddAssoc {
        id1: IdOrReference,
        #[serde(rename = "type")]
        atype: String,
        id2: IdOrReference,
        time: Option<u32>,
        #[serde(default)]
        #[schema(value_type = FieldsSchema)]
        fields: Fields,
        #[serde(default)]
        if_absent: bool,
    },
    /// Deletes an association.
    DeleteAssoc {
        id1: IdOrReference,
        #[serde(rename = "type")]
        atype: String,
        id2: IdOrReference,
    },
    /// Changes an association's type.
    RetypeAssoc {
        id1: IdOrReference,
        #[serde(rename = "type")]
        atype: String,
        id2: IdOrReference,
        to: String,
    },
}

/// Response to a transaction.
#[derive(Serialize, ToSchema)]
pub(super) struct TransactionResponse {
    /// One for each operation.
    results: Vec<TransactionOutput>,
}

/// The result of one operation.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum TransactionOutput {
    Created(Created),
    Updated(Updated),
    Deleted(Deleted),
    Added(PutAssocResult),
    Retyped(Retyped),
    Incremented {
        value: IntValue,
    },
    Read {
        #[schema(required)]
        object: Option<GraphObject>,
    },
    Checked {
        checked: bool,
    },
}

pub(super) async fn run(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let params: TransactionParams = parse_query(&mut parts, &api).await?;
    let WriteContext { key, mut ticket, deadline, schema } = WriteContext::from_request(&parts, &api)?;
    let bytes = body::read(&parts.headers, body, api.body_max).await?;
    let input: TransactionRequest = body::parse(&bytes)?;
    let key = key.map(|key| Service::idempotency_of(&key, xxh3_64(&bytes))).transpose().map_err(problem)?;

    let builder = Builder::new(api.service.upstream(), key);
    let mut parser = Parser { service: &api.service, schema: &schema, builder };
    for (position, operation) in (1_usize..).zip(input.operations) {
        let operation = parser
            .parse(operation)
            .map_err(|error| invalid(format!("operation {position}: {}", error.message)))?;
        parser.builder.push(position, operation).map_err(problem)?;
    }

    let transaction = parser.builder.transaction;
    let done = api.service.transact(&schema, transaction, &mut ticket, deadline).await.map_err(problem)?;
    let results = done.results.into_iter().map(|result| output(result, &schema, params.ids)).collect();
    let headers = WriteHeaders { ticket: ticket.text(), replayed: done.replayed };
    Ok(headers.add_to(Json(TransactionResponse { results })))
}

/// Resolves the names and references in operations.
struct Parser<'a> {
    service: &'a Service,
    schema: &'a Schema,
    builder: Builder<'a>,
}

impl Parser<'_> {
    fn parse(&self, operation: TransactionOperation) -> Result<Operation, Problem> {
        Ok(match operation {
            TransactionOperation::AddObject { otype, fields, near, id } => {
                let kind = object_type(self.schema, &otype)?;
                let placement = match (near, id) {
                    (None, None) => Placement::Anywhere,
                    (Some(near), None) => Placement::Near(self.id(near)?),
                    (None, Some(WireId(id))) => Placement::Exactly(id),
                    (Some(_), Some(_)) => {
                        return Err(invalid("near and id cannot be combined; send only one"));
                    }
                };
                let data = self.data(&kind.fields, fields)?;
                Operation::Write(Write::ObjectAdd { otype: kind.otype, data, placement })
            }
            TransactionOperation::UpdateObject { id, set, unset, if_version } => {
                let unset = unset.into_iter().map(String::into_bytes).collect();
                self.builder.update(self.id(id)?, Values::Json(set), unset, if_version.map(Version))
            }
            TransactionOperation::Increment { id, field, by, min, max } => {
                let by = by.parse()?;
                let min = min.map_or(Ok(i64::MIN), IntValue::parse)?;
                let max = max.map_or(Ok(i64::MAX), IntValue::parse)?;
                Operation::Increment(Increment { id: self.id(id)?, field, by, min, max })
            }
            TransactionOperation::DeleteObject { id, cascade } => {
                let id = self.id(id)?;
                Operation::Write(if cascade { Write::ObjectPurge { id } } else { Write::ObjectDelete { id } })
            }
            TransactionOperation::CheckObject { id, version } => {
                Operation::Check(self.id(id)?, Version(version))
            }
            TransactionOperation::GetObject { id } => Operation::Get(self.id(id)?),
            TransactionOperation::AddAssoc { id1, atype, id2, time, fields, if_absent } => {
                let data = self.data(&assoc_type(self.schema, &atype)?.fields, fields)?;
                let time = time.map_or_else(|| self.service.next_time(), Time::from_seconds);
                match self.edge(id1, &atype, id2)? {
                    edge if if_absent => Operation::AssocAddIfAbsent(edge, time, data),
                    EdgeKey { id1, atype, id2 } => {
                        Operation::Write(Write::AssocAdd { id1, atype, id2, time, data })
                    }
                }
            }
            TransactionOperation::DeleteAssoc { id1, atype, id2 } => {
                let EdgeKey { id1, atype, id2 } = self.edge(id1, &atype, id2)?;
                Operation::Write(Write::AssocDelete { id1, atype, id2 })
            }
            TransactionOperation::RetypeAssoc { id1, atype, id2, to } => {
                let EdgeKey { id1, atype: from, id2 } = self.edge(id1, &atype, id2)?;
                let to = assoc_type(self.schema, &to)?.atype;
                Operation::Write(Write::AssocChangeType { id1, from, id2, to })
            }
        })
    }

    fn id(&self, IdOrReference(value): IdOrReference) -> Result<Id, Problem> {
        match WireId::deserialize(&value) {
            Ok(WireId(id)) => Ok(id),
            Err(_) => self
                .builder
                .references
                .resolve(value.as_str().unwrap_or_default().as_bytes())
                .map_err(problem),
        }
    }

    fn edge(&self, id1: IdOrReference, atype: &str, id2: IdOrReference) -> Result<EdgeKey, Problem> {
        Ok(EdgeKey { id1: self.id(id1)?, atype: assoc_type(self.schema, atype)?.atype, id2: self.id(id2)? })
    }

    fn data(&self, fields: &[Field], values: Fields) -> Result<Data, Problem> {
        self.builder.references.encode(fields, Values::Json(values)).map_err(problem)
    }
}

fn output(result: OperationResult, schema: &Schema, ids: IdFormat) -> TransactionOutput {
    match result {
        OperationResult::Write(result) => match result {
            WriteResult::ObjectAdded(id) => {
                TransactionOutput::Created(Created { id: WireId(id), version: 1 })
            }
            WriteResult::ObjectUpdated(Version(version)) => TransactionOutput::Updated(Updated { version }),
            WriteResult::ObjectDeleted(deleted) | WriteResult::AssocDeleted(deleted) => {
                TransactionOutput::Deleted(Deleted { deleted })
            }
            WriteResult::AssocAdded(added) => TransactionOutput::Added(PutAssocResult { added }),
            WriteResult::AssocChanged(changed) => TransactionOutput::Retyped(Retyped { changed }),
        },
        OperationResult::Value(value) => TransactionOutput::Incremented { value: IntValue::new(value, ids) },
        OperationResult::Object(id, state) => {
            TransactionOutput::Read { object: to_wire(schema, id, &state, ids) }
        }
        OperationResult::Done => TransactionOutput::Checked { checked: true },
    }
}
