//! Decides which operations of `/v1/txn` make the servers' entries for this node equal the local ones.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::api::limits::OUTPUT_MAX;
use crate::api::transaction::OPERATIONS_MAX;
use crate::machine::model::OWN_CHECK;
use crate::machine::{Check, Machine, Service};

/// Half of the servers' limit on a request body.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Services sort first, because a check needs its service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Id {
    Service(String),
    Check(String),
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Id::Service(id) => write!(f, "service {id:?}"),
            Id::Check(id) => write!(f, "check {id:?}"),
        }
    }
}

impl Id {
    /// The service of a check that has one, or else the record itself.
    pub(super) fn owner(&self, machine: &Machine, node: &str) -> Id {
        let Id::Check(id) = self else { return self.clone() };
        let check = machine.check(node, id).filter(|check| !check.service_id.is_empty());
        check.map_or_else(|| self.clone(), |check| Id::Service(check.service_id.clone()))
    }
}

/// Records as a transaction writes them.
pub(super) type Records = BTreeMap<Id, Value>;

/// Sets a record, or removes it.
pub(super) struct Write {
    pub(super) id: Id,
    pub(super) record: Option<Value>,
}

/// One transaction.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) writes: Vec<Write>,
    operations: Vec<String>,
    bytes: usize,
}

impl Batch {
    pub(super) fn body(&self) -> String {
        format!("[{}]", self.operations.join(","))
    }
}

pub(super) fn service_record(service: &Service) -> Value {
    let tagged = service
        .tagged
        .iter()
        .map(|(name, at)| (name.clone(), json!({ "Address": at.address, "Port": at.port })));
    json!({
        "ID": service.id,
        "Service": service.name,
        "Tags": service.tags,
        "Address": service.address,
        "Port": service.port,
        "SocketPath": service.socket_path,
        "Meta": service.meta,
        "TaggedAddresses": tagged.collect::<Map<_, _>>(),
        "Weights": { "Passing": service.weights.passing, "Warning": service.weights.warning },
        "EnableTagOverride": service.enable_tag_override,
    })
}

/// Without the TTL and the probe: only the agent runs its checks.
pub(super) fn check_record(check: &Check) -> Value {
    // With the note that it was truncated, the servers would truncate it again, and the records would never be equal.
    let end = (0..=check.output.len().min(OUTPUT_MAX))
        .rfind(|end| check.output.is_char_boundary(*end))
        .unwrap_or(0);
    json!({
        "CheckID": check.id,
        "Name": check.name,
        "Status": check.status,
        "Notes": check.notes,
        "Output": check.output[..end],
        "ServiceID": check.service_id,
        "Type": check.kind,
    })
}

fn local_record(machine: &Machine, node: &str, id: &Id) -> Option<Value> {
    match id {
        Id::Service(id) => machine.service(node, id).map(|service| service_record(service)),
        Id::Check(id) => machine.check(node, id).map(|check| check_record(check)),
    }
}

/// The transactions for those of `ids` whose record in `machine` differs from the one in `remote`. The node is called
/// `node` in `machine`, and `remote_node` on the servers.
pub(super) fn plan(
    machine: &Machine,
    (node, remote_node): (&str, &str),
    ids: &BTreeSet<Id>,
    remote: &Records,
) -> Vec<Batch> {
    // Additions come last and apart, so that servers at their limit still take removals and changes of health.
    let (mut changes, mut additions) = (Vec::new(), Vec::new());
    for id in ids.iter().filter(|id| !matches!(id, Id::Check(id) if id == OWN_CHECK)) {
        let record = local_record(machine, node, id);
        let lacks_service = |record: &Value| {
            let service = record["ServiceID"].as_str().filter(|service| !service.is_empty());
            service.is_some_and(|service| !remote.contains_key(&Id::Service(service.to_owned())))
        };
        if record.as_ref() != remote.get(id) {
            let is_addition = !remote.contains_key(id) || record.as_ref().is_some_and(lacks_service);
            let write = Write { id: id.clone(), record };
            if is_addition { additions.push(write) } else { changes.push(write) }
        }
    }
    // A service and its checks share a transaction, or the instance would appear healthy for a moment.
    let mut by_service = BTreeMap::<String, Vec<Write>>::new();
    for write in additions {
        let service = match (&write.id, &write.record) {
            (Id::Service(id), _) => id.as_str(),
            (Id::Check(_), record) => {
                record.as_ref().and_then(|check| check["ServiceID"].as_str()).unwrap_or_default()
            }
        };
        by_service.entry(service.to_owned()).or_default().push(write);
    }
    let mut all = batches(changes.into_iter().map(|write| vec![write]).collect(), remote_node);
    all.extend(batches(by_service.into_values().collect(), remote_node));
    all
}

/// Splits a group only if it does not fit a transaction of its own.
fn batches(groups: Vec<Vec<Write>>, node: &str) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    for group in groups {
        let operations: Vec<_> = group.iter().map(|write| operation(write, node)).collect();
        let mut needed = (operations.len(), operations.iter().map(String::len).sum::<usize>());
        for (write, operation) in group.into_iter().zip(operations) {
            let (count, bytes) = std::mem::take(&mut needed).max((1, operation.len()));
            let fits = |batch: &Batch| {
                batch.writes.len() + count <= OPERATIONS_MAX && batch.bytes + bytes <= BATCH_BYTES_MAX
            };
            let mut batch = batches.pop_if(|batch| fits(batch)).unwrap_or_default();
            batch.bytes += operation.len();
            batch.writes.push(write);
            batch.operations.push(operation);
            batches.push(batch);
        }
    }
    batches
}

fn operation(Write { id, record }: &Write, node: &str) -> String {
    operation_with(if record.is_some() { "set" } else { "delete" }, id, record.clone(), node).to_string()
}

/// A transaction that would set `records`, but for an index that no record has.
pub(super) fn dry_run(records: impl Iterator<Item = (Id, Value)>, node: &str) -> String {
    let operation = |(id, mut record): (Id, Value)| {
        record["ModifyIndex"] = u64::MAX.into();
        operation_with("cas", &id, Some(record), node)
    };
    records.map(operation).collect::<Value>().to_string()
}

fn operation_with(verb: &str, id: &Id, record: Option<Value>, node: &str) -> Value {
    match id {
        Id::Service(id) => {
            let service = record.unwrap_or_else(|| json!({ "ID": id }));
            json!({ "Service": { "Verb": verb, "Node": node, "Service": service } })
        }
        Id::Check(id) => {
            let mut check = record.unwrap_or_else(|| json!({ "CheckID": id }));
            check["Node"] = node.into();
            json!({ "Check": { "Verb": verb, "Check": check } })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{check, node, register, web};

    #[test]
    fn instances_are_batched_with_their_checks_and_sent_once() {
        let (mut machine, mut ids, mut remote) = (Machine::new(), BTreeSet::new(), Records::new());
        for number in 0..1000 {
            let [id, first, second] = ["web", "a", "b"].map(|prefix| format!("{prefix}-{number}"));
            let checks = vec![check(&first, &id), check(&second, &id)];
            machine.apply(machine.index() + 1, &register(node("n1"), Some(web(&id)), checks));
            ids.extend([Id::Service(id), Id::Check(first), Id::Check(second)]);
        }
        let batches = plan(&machine, ("n1", "n1"), &ids, &remote);
        assert_eq!(batches.len(), 1000usize.div_ceil(OPERATIONS_MAX / 3));
        for batch in batches {
            assert!(
                batch.writes.chunks(3).all(|group| matches!(group, [Write { id: Id::Service(_), .. }, _, _]))
            );
            remote.extend(batch.writes.into_iter().map(|write| (write.id, write.record.unwrap())));
        }
        assert!(plan(&machine, ("n1", "n1"), &ids, &remote).is_empty());
    }
}
