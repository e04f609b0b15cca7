//! Parses `/v1/txn` requests and encodes their results.

use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;

use super::access::check_readable;
use super::bodies::{catalog_service, node};
use super::check_bodies::catalog_check;
use super::encode::{self, CheckJson, EntryJson, NodeJson, ServiceJson, json};
use super::error::ApiError;
use super::fields::{Fields, Result};
use super::limits::{check_key_len, limit_len};
use super::options::ParseOptions;
use crate::machine::transaction::{Operation, Outcome, ReadOp, Record, TransactionResult, WriteOp};

/// Maximum operations per transaction (Consul's limit).
pub const OPERATIONS_MAX: usize = 128;

/// Parses the body of `/v1/txn`.
///
/// # Errors
/// 400 for an invalid body, 413 for too many operations or an oversized value.
pub fn operations(body: &[u8], options: &ParseOptions) -> Result<Vec<Operation>> {
    let bodies = Fields::parse_list(body)?;
    if bodies.len() > OPERATIONS_MAX {
        let message =
            format!("Transaction contains too many operations ({} > {OPERATIONS_MAX})", bodies.len());
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    bodies.into_iter().map(|body| operation(body, options)).collect()
}

fn operation(mut fields: Fields, options: &ParseOptions) -> Result<Operation> {
    if let Some(body) = fields.object("kv")? {
        return key_operation(body, options);
    }
    if let Some(mut body) = fields.object("node")? {
        let verb = body.string("verb")?;
        let mut record = body.object("node")?.unwrap_or_default();
        let cas = modify_index(&mut record)?;
        let spec = node(&mut record, "meta", options)?;
        record.finish(&[])?;
        body.finish(&[])?;
        if spec.name.is_empty() {
            return Err(ApiError::bad_request("Must provide node"));
        }
        if spec.address.is_empty() && is_set_verb(&verb) {
            return Err(ApiError::bad_request("Must provide address"));
        }
        return record_operation(&verb, "Node", Record::Node(spec), cas);
    }
    if let Some(mut body) = fields.object("service")? {
        let (verb, node) = (body.string("verb")?, limit_len("Node", body.string("node")?)?);
        let mut record = body.object("service")?.unwrap_or_default();
        let cas = modify_index(&mut record)?;
        let spec = catalog_service(&mut record)?;
        body.finish(&[])?;
        if node.is_empty() || spec.id.is_empty() {
            return Err(ApiError::bad_request("Must provide node and service ID"));
        }
        if spec.name.is_empty() && is_set_verb(&verb) {
            return Err(ApiError::bad_request("Must provide service name (Service.Service)"));
        }
        return record_operation(&verb, "Service", Record::Service { node, spec }, cas);
    }
    if let Some(mut body) = fields.object("check")? {
        let verb = body.string("verb")?;
        let mut record = body.object("check")?.unwrap_or_default();
        let (cas, node) = (modify_index(&mut record)?, limit_len("Node", record.string("node")?)?);
        if node.is_empty() {
            return Err(ApiError::bad_request("Must provide node"));
        }
        let spec = catalog_check(&mut record)?;
        body.finish(&[])?;
        return record_operation(&verb, "Check", Record::Check { node, spec }, cas);
    }
    Err(ApiError::bad_request("A transaction operation must be one of KV, Node, Service and Check"))
}

fn modify_index(fields: &mut Fields) -> Result<u64> {
    Ok(fields.number("modifyindex", u64::MAX)?.unwrap_or(0))
}

fn is_set_verb(verb: &str) -> bool {
    matches!(verb, "set" | "cas")
}

fn unknown_verb(kind: &str, verb: &str) -> ApiError {
    ApiError::bad_request(format!("unknown {kind} verb {verb:?}"))
}

fn record_operation(verb: &str, kind: &str, record: Record, modified: u64) -> Result<Operation> {
    let record = Box::new(record);
    Ok(Operation::Write(match verb {
        "get" => return Ok(Operation::Read(ReadOp::Record(record))),
        "set" => WriteOp::Set { record, cas: None },
        "cas" => WriteOp::Set { record, cas: Some(modified) },
        "delete" => WriteOp::Remove { record, cas: None },
        "delete-cas" => WriteOp::Remove { record, cas: Some(modified) },
        other => return Err(unknown_verb(kind, other)),
    }))
}

fn key_operation(mut body: Fields, options: &ParseOptions) -> Result<Operation> {
    let (verb, key) = (body.string("verb")?, body.string("key")?);
    if key.is_empty() && !matches!(verb.as_str(), "get-tree" | "delete-tree") {
        return Err(ApiError::bad_request("Must provide key"));
    }
    check_key_len(&key)?;
    check_readable(&key)?;
    let (value, flags) = (body.bytes("value")?, body.number("flags", u64::MAX)?.unwrap_or(0));
    if value.len() > options.kv_value_max {
        let message =
            format!("Value for key {key:?} is too large ({} > {} bytes)", value.len(), options.kv_value_max);
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    let modified = body.number("index", u64::MAX)?.unwrap_or(0);
    let session = body.string("session")?;
    body.finish(&["lockindex"])?;
    if session.is_empty() && matches!(verb.as_str(), "lock" | "unlock") {
        return Err(ApiError::bad_request("Missing session"));
    }
    let read = match verb.as_str() {
        "get" => ReadOp::Key { key },
        "get-or-empty" => ReadOp::KeyOrEmpty { key },
        "get-tree" => ReadOp::Tree { prefix: key },
        "check-index" => ReadOp::Modified { key, modified },
        "check-session" => ReadOp::Held { key, session },
        "check-not-exists" => ReadOp::Absent { key },
        _ => return key_write(&verb, (key, value, flags), modified, session).map(Operation::Write),
    };
    Ok(Operation::Read(read))
}

fn key_write(
    verb: &str,
    (key, value, flags): (String, Vec<u8>, u64),
    modified: u64,
    session: String,
) -> Result<WriteOp> {
    Ok(match verb {
        "set" => WriteOp::Put { key, value, flags, cas: None },
        "cas" => WriteOp::Put { key, value, flags, cas: Some(modified) },
        "lock" => WriteOp::Lock { key, value, flags, session, acquire: true },
        "unlock" => WriteOp::Lock { key, value, flags, session, acquire: false },
        "delete" => WriteOp::Delete { key, cas: None },
        "delete-cas" => WriteOp::Delete { key, cas: Some(modified) },
        "delete-tree" => WriteOp::DeleteTree { prefix: key },
        other => return Err(unknown_verb("KV", other)),
    })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ResultJson<'a> {
    results: Option<Vec<OutcomeJson<'a>>>,
    errors: Option<Vec<FailureJson<'a>>>,
}

#[derive(Serialize)]
enum OutcomeJson<'a> {
    #[serde(rename = "KV")]
    Key(EntryJson<'a>),
    Node(NodeJson<'a>),
    Service(ServiceJson<'a>),
    Check(CheckJson<'a>),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct FailureJson<'a> {
    op_index: u32,
    what: &'a str,
}

/// Encodes the response: 200 with results, or 409 with errors.
#[must_use]
pub fn result(result: &TransactionResult, pretty: bool) -> (StatusCode, Bytes) {
    let (status, body) = match result {
        Ok(outcomes) => {
            let results = outcomes.iter().map(|outcome| match outcome {
                Outcome::Key(key, entry) => OutcomeJson::Key(encode::entry(key, entry)),
                Outcome::Node(node) => OutcomeJson::Node(encode::node(node)),
                Outcome::Service(service) => OutcomeJson::Service(encode::service(service)),
                Outcome::Check(check) => OutcomeJson::Check(encode::check(check)),
            });
            (StatusCode::OK, ResultJson { results: Some(results.collect()), errors: None })
        }
        Err(failures) => {
            let errors = failures.iter().map(|f| FailureJson { op_index: f.operation, what: &f.message });
            (StatusCode::CONFLICT, ResultJson { results: None, errors: Some(errors.collect()) })
        }
    };
    (status, json(&body, pretty))
}
