//! `/v1/txn`: a list of operations, and what came of them.

use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;

use super::bodies::{catalog_check, catalog_service, named, node};
use super::encode::{self, CheckJson, EntryJson, NodeJson, ServiceJson, json};
use super::fields::{Fields, Result};
use super::parse::{KEY_MAX, Rules};
use super::refusal::Refusal;
use crate::machine::transaction::{Ask, Change, Operation, Outcome, Record};
use crate::service::Transacted;

/// Operations in one transaction (Consul's limit).
pub const OPERATIONS_MAX: usize = 128;

/// The body of `/v1/txn`.
///
/// # Errors
/// 400 with what is wrong, 413 for too many operations and too long values.
pub fn operations(body: &[u8], rules: &Rules) -> Result<Vec<Operation>> {
    let bodies = Fields::parse_list(body)?;
    if bodies.len() > OPERATIONS_MAX {
        let text = format!("Transaction contains too many operations ({} > {OPERATIONS_MAX})", bodies.len());
        return Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    bodies.into_iter().map(|body| operation(body, rules)).collect()
}

fn operation(mut fields: Fields, rules: &Rules) -> Result<Operation> {
    if let Some(body) = fields.object("kv")? {
        return key_operation(body, rules);
    }
    if let Some(mut body) = fields.object("node")? {
        let verb = body.text("verb")?;
        let mut about = body.object("node")?.unwrap_or_default();
        let cas = modified(&mut about)?;
        let spec = node(&mut about, "meta", rules)?;
        about.finish(&[])?;
        body.finish(&[])?;
        if spec.name.is_empty() {
            return Err(Refusal::bad("Must provide node"));
        }
        if spec.address.is_empty() && sets(&verb) {
            return Err(Refusal::bad("Must provide address"));
        }
        return on_record(&verb, "Node", Record::Node(spec), cas);
    }
    if let Some(mut body) = fields.object("service")? {
        let (verb, node) = (body.text("verb")?, named("Node", body.text("node")?)?);
        let mut about = body.object("service")?.unwrap_or_default();
        let cas = modified(&mut about)?;
        let spec = catalog_service(&mut about)?;
        body.finish(&[])?;
        if node.is_empty() || spec.id.is_empty() {
            return Err(Refusal::bad("Must provide node and service ID"));
        }
        if spec.name.is_empty() && sets(&verb) {
            return Err(Refusal::bad("Must provide service name (Service.Service)"));
        }
        return on_record(&verb, "Service", Record::Service { node, spec }, cas);
    }
    if let Some(mut body) = fields.object("check")? {
        let verb = body.text("verb")?;
        let mut about = body.object("check")?.unwrap_or_default();
        let (cas, node) = (modified(&mut about)?, named("Node", about.text("node")?)?);
        if node.is_empty() {
            return Err(Refusal::bad("Must provide node"));
        }
        let spec = catalog_check(&mut about)?;
        body.finish(&[])?;
        return on_record(&verb, "Check", Record::Check { node, spec }, cas);
    }
    Err(Refusal::bad("A transaction's operation is one of KV, Node, Service and Check"))
}

fn modified(fields: &mut Fields) -> Result<u64> {
    Ok(fields.number("modifyindex", u64::MAX)?.unwrap_or(0))
}

fn sets(verb: &str) -> bool {
    matches!(verb, "set" | "cas")
}

fn unknown(what: &str, verb: &str) -> Refusal {
    Refusal::bad(format!("unknown {what} verb {verb:?}"))
}

fn on_record(verb: &str, what: &str, record: Record, modified: u64) -> Result<Operation> {
    let record = Box::new(record);
    Ok(Operation::Change(match verb {
        "get" => return Ok(Operation::Ask(Ask::Record(record))),
        "set" => Change::Set { record, cas: None },
        "cas" => Change::Set { record, cas: Some(modified) },
        "delete" => Change::Remove { record, cas: None },
        "delete-cas" => Change::Remove { record, cas: Some(modified) },
        other => return Err(unknown(what, other)),
    }))
}

fn key_operation(mut body: Fields, rules: &Rules) -> Result<Operation> {
    let (verb, key) = (body.text("verb")?, body.text("key")?);
    if key.is_empty() && !matches!(verb.as_str(), "get-tree" | "delete-tree") {
        return Err(Refusal::bad("Must provide key"));
    }
    if key.len() > KEY_MAX {
        let text = format!("The key is {} bytes long; at most {KEY_MAX} are taken", key.len());
        return Err(Refusal::bad(text));
    }
    let (value, flags) = (body.bytes("value")?, body.number("flags", u64::MAX)?.unwrap_or(0));
    if value.len() > rules.kv_value_max {
        let text =
            format!("Value for key {key:?} is too large ({} > {} bytes)", value.len(), rules.kv_value_max);
        return Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    let modified = body.number("index", u64::MAX)?.unwrap_or(0);
    let session = body.text("session")?;
    body.finish(&["lockindex"])?;
    if session.is_empty() && matches!(verb.as_str(), "lock" | "unlock") {
        return Err(Refusal::bad("Missing session"));
    }
    let ask = match verb.as_str() {
        "get" => Ask::Key { key },
        "get-or-empty" => Ask::KeyOrEmpty { key },
        "get-tree" => Ask::Tree { prefix: key },
        "check-index" => Ask::Modified { key, modified },
        "check-session" => Ask::Held { key, session },
        "check-not-exists" => Ask::Absent { key },
        _ => return key_change(&verb, (key, value, flags), modified, session).map(Operation::Change),
    };
    Ok(Operation::Ask(ask))
}

fn key_change(
    verb: &str,
    (key, value, flags): (String, Vec<u8>, u64),
    modified: u64,
    session: String,
) -> Result<Change> {
    Ok(match verb {
        "set" => Change::Put { key, value, flags, cas: None },
        "cas" => Change::Put { key, value, flags, cas: Some(modified) },
        "lock" => Change::Lock { key, value, flags, session, take: true },
        "unlock" => Change::Lock { key, value, flags, session, take: false },
        "delete" => Change::Delete { key, cas: None },
        "delete-cas" => Change::Delete { key, cas: Some(modified) },
        "delete-tree" => Change::DeleteTree { prefix: key },
        other => return Err(unknown("KV", other)),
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

/// Status and body of the answer: 200 with results, or 409 with errors.
#[must_use]
pub fn result(result: &Transacted, pretty: bool) -> (StatusCode, Bytes) {
    let (status, shown) = match result {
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
            let errors = failures.iter().map(|f| FailureJson { op_index: f.operation, what: &f.what });
            (StatusCode::CONFLICT, ResultJson { results: None, errors: Some(errors.collect()) })
        }
    };
    (status, json(&shown, pretty))
}
