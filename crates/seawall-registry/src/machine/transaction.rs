//! Atomic transactions over keys and catalog records.
//!
//! Each operation sees the effects of earlier ones. All are evaluated even after a failure, so the client
//! gets every error at once; any error rolls the transaction back. The error messages are Consul's.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::command::{CheckSpec, NodeSpec, Reply, ServiceSpec};
use super::effects::Effects;
use super::model::{Check, Entry, Node, Service, Shared, plain_bytes};
use super::{Machine, reserved};

/// Maximum bytes of keys and values that a transaction returns. Without it, a 5 KB body could request all
/// keys 128 times. Read large trees with `?recurse` instead.
pub const RESULT_BYTES_MAX: usize = 8 << 20;
/// An entry's size in a response, besides its key and value.
const ENTRY_BYTES: usize = 128;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Operation {
    #[serde(rename = "Ask")]
    Read(ReadOp),
    #[serde(rename = "Change")]
    Write(WriteOp),
}

/// A read or precondition. Unless noted, it fails if the record is missing or the condition is false.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ReadOp {
    /// Gets a key with its value.
    Key { key: String },
    /// Gets a key, or an empty entry; never fails.
    KeyOrEmpty { key: String },
    /// Gets all keys with a prefix; an empty result is not a failure.
    Tree { prefix: String },
    /// Requires this modify index.
    Modified { key: String, modified: u64 },
    /// Requires this session to hold the lock; an empty session requires it to be free.
    Held { key: String, session: String },
    /// Requires the key not to exist.
    Absent { key: String },
    /// Gets a node, service or check.
    Record(Box<Record>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum WriteOp {
    Put {
        key: String,
        #[serde(with = "plain_bytes")]
        value: Vec<u8>,
        flags: u64,
        cas: Option<u64>,
    },
    /// Writes a key and acquires or releases its lock.
    Lock {
        key: String,
        #[serde(with = "plain_bytes")]
        value: Vec<u8>,
        flags: u64,
        session: String,
        #[serde(rename = "take")]
        acquire: bool,
    },
    Delete {
        key: String,
        cas: Option<u64>,
    },
    DeleteTree {
        prefix: String,
    },
    /// Like `DeleteTree`, but spares the [`reserved`] directories.
    DeleteUserTree {
        prefix: String,
    },
    /// Registers a node, service or check. With `cas`, only at that modify index; 0 means only if absent.
    Set {
        record: Box<Record>,
        cas: Option<u64>,
    },
    /// Deregisters a record. With `cas`, only at that modify index.
    Remove {
        record: Box<Record>,
        cas: Option<u64>,
    },
}

/// A catalog record. Reads and deletes use only its identifying fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Record {
    Node(NodeSpec),
    Service { node: String, spec: ServiceSpec },
    Check { node: String, spec: CheckSpec },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Key(String, Shared<Entry>),
    Node(Shared<Node>),
    Service(Shared<Service>),
    Check(Shared<Check>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The operation's position, from 0.
    pub operation: u32,
    /// Consul's error message.
    #[serde(rename = "what")]
    pub message: String,
}

/// A transaction's results, or all the errors that rolled it back.
pub type TransactionResult = Result<Vec<Outcome>, Vec<Failure>>;

type OpResult = Result<Vec<Outcome>, String>;

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Record::Node(spec) => write!(f, "node {:?}", spec.name),
            Record::Service { node, spec } => write!(f, "service {:?} on node {node:?}", spec.id),
            Record::Check { node, spec } => write!(f, "check {:?} on node {node:?}", spec.id),
        }
    }
}

impl Record {
    pub(crate) fn find(&self, m: &Machine) -> Option<Outcome> {
        match self {
            Record::Node(spec) => m.node(&spec.name).cloned().map(Outcome::Node),
            Record::Service { node, spec } => m.service(node, &spec.id).cloned().map(Outcome::Service),
            Record::Check { node, spec } => m.check(node, &spec.id).cloned().map(Outcome::Check),
        }
    }
}

impl Outcome {
    fn modified(&self) -> u64 {
        match self {
            Outcome::Key(_, entry) => entry.modified,
            Outcome::Node(node) => node.modified,
            Outcome::Service(service) => service.modified,
            Outcome::Check(check) => check.modified,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Outcome::Key(key, entry) => key.len() + entry.value.len() + ENTRY_BYTES,
            _ => 0,
        }
    }
}

#[derive(Default)]
struct Results {
    outcomes: Vec<Outcome>,
    failures: Vec<Failure>,
    bytes: usize,
}

impl Results {
    /// Unlisted keys count towards the limit, as in release 0.2.0: all servers must agree whether a transaction fails.
    fn add_read(&mut self, operation: u32, read: &ReadOp, result: OpResult) {
        let start = self.outcomes.len();
        self.add(operation, result);

        if let ReadOp::Tree { prefix } = read {
            let mut tree = self.outcomes.split_off(start);
            tree.retain(
                |outcome| matches!(outcome, Outcome::Key(key, _) if reserved::is_listed(prefix, key)),
            );
            self.outcomes.append(&mut tree);
        }
    }

    fn add(&mut self, operation: u32, result: OpResult) {
        let bytes = result.iter().flatten().map(Outcome::bytes).sum::<usize>();
        self.bytes += bytes;
        match result {
            Ok(_) if self.bytes > RESULT_BYTES_MAX => {
                self.failures.push(Failure { operation, message: too_large_message() });
                self.bytes -= bytes;
            }
            Ok(outcomes) => self.outcomes.extend(outcomes),
            Err(message) => self.failures.push(Failure { operation, message }),
        }
    }

    fn result(self) -> TransactionResult {
        if self.failures.is_empty() { Ok(self.outcomes) } else { Err(self.failures) }
    }
}

fn too_large_message() -> String {
    format!("the results exceed {RESULT_BYTES_MAX} bytes; read large trees with ?recurse")
}

impl Machine {
    pub fn transact_read_only<'a>(&self, reads: impl IntoIterator<Item = &'a ReadOp>) -> TransactionResult {
        let mut results = Results::default();
        for (position, read) in (0..).zip(reads) {
            results.add_read(position, read, self.eval_read(read));
        }
        results.result()
    }

    pub(super) fn transact(
        &mut self,
        index: u64,
        operations: &[Operation],
        effects: &mut Effects,
    ) -> TransactionResult {
        let before = self.clone();
        let mut results = Results::default();
        for (position, operation) in (0..).zip(operations) {
            match operation {
                Operation::Read(read) => results.add_read(position, read, self.eval_read(read)),
                Operation::Write(write) => results.add(position, self.eval_write(index, write, effects)),
            }
        }
        let result = results.result();
        if result.is_err() {
            *self = before;
            *effects = Effects::default();
        }
        result
    }

    fn eval_read(&self, read: &ReadOp) -> OpResult {
        let with_value = |key: &str, entry: &Shared<Entry>| Outcome::Key(key.to_owned(), entry.clone());
        match read {
            ReadOp::Key { key } => match self.kv.get(key) {
                Some(entry) => Ok(vec![with_value(key, entry)]),
                None => Err(format!("key {key:?} doesn't exist")),
            },
            ReadOp::KeyOrEmpty { key } => {
                Ok(vec![self.kv.get(key).map_or_else(|| empty_entry(key), |entry| with_value(key, entry))])
            }
            ReadOp::Tree { prefix } => self.tree(prefix),
            ReadOp::Modified { key, modified } => match self.kv.get(key) {
                None => Err(format!("failed to check index, key {key:?} doesn't exist")),
                Some(entry) if entry.modified != *modified => Err(format!(
                    "failed index check for key {key:?}, current modify index {} != {modified}",
                    entry.modified
                )),
                Some(entry) => Ok(vec![without_value(key, entry)]),
            },
            ReadOp::Held { key, session } => match self.kv.get(key) {
                None => Err(format!("failed to check session, key {key:?} doesn't exist")),
                Some(entry) => match entry.session.as_deref().unwrap_or_default() {
                    holder if holder == session => Ok(vec![without_value(key, entry)]),
                    holder => Err(format!(
                        "failed session check for key {key:?}, current session {holder:?} != {session:?}"
                    )),
                },
            },
            ReadOp::Absent { key } if self.kv.get(key).is_some() => Err(format!("key {key:?} exists")),
            ReadOp::Absent { .. } => Ok(Vec::new()),
            ReadOp::Record(record) => match record.find(self) {
                Some(found) => Ok(vec![found]),
                None => Err(format!("{record} doesn't exist")),
            },
        }
    }

    fn tree(&self, prefix: &str) -> OpResult {
        let (mut outcomes, mut bytes) = (Vec::new(), 0);
        for (key, entry) in self.kv.under(prefix) {
            let outcome = Outcome::Key(key.as_str().to_owned(), entry.clone());
            bytes += outcome.bytes();
            if bytes > RESULT_BYTES_MAX {
                return Err(too_large_message());
            }
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    fn eval_write(&mut self, index: u64, write: &WriteOp, effects: &mut Effects) -> OpResult {
        match write {
            WriteOp::Put { key, value, flags, cas } => {
                match self.kv.put(index, (key, value, *flags), *cas, effects) {
                    Reply::Conflict => Err(format!("failed to set key {key:?}, index is stale")),
                    _ => Ok(self.write_result(key)),
                }
            }
            WriteOp::Lock { key, value, flags, session, acquire } => {
                match self.lock(index, (key, value, *flags), (session, *acquire), effects) {
                    Reply::Invalid(message) => Err(message),
                    Reply::Conflict if *acquire => {
                        Err(format!("failed to lock key {key:?}, lock is already held"))
                    }
                    Reply::Conflict => Err(format!(
                        "failed to unlock key {key:?}, lock isn't held, or is held by another session"
                    )),
                    _ => Ok(self.write_result(key)),
                }
            }
            WriteOp::Delete { key, cas } => match self.kv.delete(index, key, *cas, effects) {
                Reply::Conflict => Err(format!("failed to delete key {key:?}, index is stale")),
                _ => Ok(Vec::new()),
            },
            WriteOp::DeleteTree { prefix } => {
                self.kv.delete_tree(index, prefix, effects);
                Ok(Vec::new())
            }
            WriteOp::DeleteUserTree { prefix } => {
                self.kv.delete_user_tree(index, prefix, effects);
                Ok(Vec::new())
            }
            WriteOp::Set { record, cas } => {
                let modified = record.find(self).map_or(0, |found| found.modified());
                if cas.is_some_and(|expected| expected != modified) {
                    return Err(format!("failed to set {record}, index is stale"));
                }
                self.set(index, record, effects)?;
                Ok(record.find(self).into_iter().collect())
            }
            WriteOp::Remove { record, cas } => {
                let modified = record.find(self).map(|found| found.modified());
                if cas.is_some() && *cas != modified {
                    return Err(format!("failed to delete {record}, index is stale"));
                }
                // Deleting a missing record succeeds.
                match &**record {
                    Record::Node(spec) => self.deregister_node(index, &spec.name, effects),
                    Record::Service { node, spec } => self.deregister_service(index, node, &spec.id, effects),
                    Record::Check { node, spec } => self.deregister_check(index, node, &spec.id, effects),
                };
                Ok(Vec::new())
            }
        }
    }

    fn set(&mut self, index: u64, record: &Record, effects: &mut Effects) -> Result<(), String> {
        match record {
            Record::Node(spec) => self.put_node(index, spec, false, effects),
            Record::Service { node, .. } | Record::Check { node, .. } if self.node(node).is_none() => {
                return Err("Missing node registration".to_owned());
            }
            Record::Service { node, spec } => self.put_service(index, node, spec, effects),
            Record::Check { node, spec } => {
                if !spec.service_id.is_empty() && self.service(node, &spec.service_id).is_none() {
                    return Err("Missing service registration".to_owned());
                }
                self.put_check(index, node, spec, effects);
            }
        }
        Ok(())
    }

    fn write_result(&self, key: &str) -> Vec<Outcome> {
        self.kv.get(key).map(|entry| without_value(key, entry)).into_iter().collect()
    }
}

/// Only explicit reads return the value.
fn without_value(key: &str, entry: &Entry) -> Outcome {
    let bare = Entry { value: Vec::new(), session: entry.session.clone(), ..*entry };
    Outcome::Key(key.to_owned(), Shared::new(bare))
}

fn empty_entry(key: &str) -> Outcome {
    let empty = Entry { value: Vec::new(), flags: 0, created: 0, modified: 0, lock_index: 0, session: None };
    Outcome::Key(key.to_owned(), Shared::new(empty))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{acquire, check, node, register, session, web};
    use super::Operation::{Read, Write};
    use super::*;
    use crate::machine::{Command, SessionSpec, Status};

    fn put(key: &str, value: usize, cas: Option<u64>) -> Operation {
        Write(WriteOp::Put { key: key.into(), value: vec![b'x'; value], flags: 0, cas })
    }

    fn transact(m: &mut Machine, operations: Vec<Operation>) -> TransactionResult {
        match m.apply(m.index() + 1, &Command::Transaction(operations)).0 {
            Reply::Transaction(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn machine() -> Machine {
        let mut m = Machine::new();
        m.apply(2, &register(node("n1"), Some(web("web")), vec![check("c", "web")]));
        m.apply(3, &Command::CreateSession(Box::new(session("s"))));
        m.apply(4, &Command::CreateSession(Box::new(session("rival"))));
        m.apply(5, &acquire("held", "s"));
        m
    }

    #[test]
    fn operations_see_earlier_writes() {
        let mut m = machine();
        let operations = vec![
            put("a", 1, Some(0)),
            Read(ReadOp::Modified { key: "a".into(), modified: 6 }),
            put("a", 2, Some(6)),
            Read(ReadOp::Key { key: "a".into() }),
            Write(WriteOp::Delete { key: "a".into(), cas: None }),
            Read(ReadOp::Absent { key: "a".into() }),
        ];
        let outcomes = transact(&mut m, operations).unwrap();
        let value_len = |outcome: &Outcome| match outcome {
            Outcome::Key(_, entry) => entry.value.len(),
            other => panic!("{other:?}"),
        };
        let lens: Vec<_> = outcomes.iter().map(value_len).collect();
        assert_eq!(lens, [0, 0, 0, 2], "only a get returns the value");
        assert!(m.key("a").is_none());
    }

    #[test]
    fn all_failures_are_reported_with_consul_messages() {
        let mut m = machine();
        let lock = |session: &str, acquire| {
            let (key, session) = ("held".into(), session.into());
            Write(WriteOp::Lock { key, value: vec![], flags: 0, session, acquire })
        };
        let spec = check("c", "web");
        let on = |node: &str| Box::new(Record::Check { node: node.into(), spec: spec.clone() });
        let on_missing_node = Box::new(Record::Service { node: "n9".into(), spec: web("web") });
        let key = || "held".to_owned();
        let cases = [
            (put("held", 1, Some(1)), r#"failed to set key "held", index is stale"#),
            (lock("rival", true), r#"failed to lock key "held", lock is already held"#),
            (lock("nobody", true), r#"invalid session "nobody""#),
            (
                lock("rival", false),
                r#"failed to unlock key "held", lock isn't held, or is held by another session"#,
            ),
            (Read(ReadOp::Key { key: "x".into() }), r#"key "x" doesn't exist"#),
            (Read(ReadOp::Absent { key: key() }), r#"key "held" exists"#),
            (
                Read(ReadOp::Modified { key: key(), modified: 1 }),
                r#"failed index check for key "held", current modify index 5 != 1"#,
            ),
            (
                Read(ReadOp::Held { key: key(), session: "rival".into() }),
                r#"failed session check for key "held", current session "s" != "rival""#,
            ),
            (
                Write(WriteOp::Delete { key: key(), cas: Some(1) }),
                r#"failed to delete key "held", index is stale"#,
            ),
            (Read(ReadOp::Record(on("n2"))), r#"check "c" on node "n2" doesn't exist"#),
            (
                Write(WriteOp::Set { record: on("n1"), cas: Some(9) }),
                r#"failed to set check "c" on node "n1", index is stale"#,
            ),
            (
                Write(WriteOp::Remove { record: on("n2"), cas: Some(0) }),
                r#"failed to delete check "c" on node "n2", index is stale"#,
            ),
            (Write(WriteOp::Set { record: on_missing_node, cas: None }), "Missing node registration"),
        ];
        let (operations, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
        let failures = transact(&mut m, operations).unwrap_err();
        let actual: Vec<_> = failures.iter().map(|failure| failure.message.as_str()).collect();
        assert_eq!(actual, expected);
        assert_eq!(failures.last().map(|failure| failure.operation), Some(12));
    }

    #[test]
    fn critical_check_frees_lock_for_next_operation() {
        let mut m = machine();
        let passing = CheckSpec { status: Status::Passing, keep_status: false, ..check("c", "web") };
        m.apply(6, &register(node("n1"), None, vec![passing]));
        let guarded = SessionSpec { node_checks: vec!["c".into()], ..session("guarded") };
        m.apply(7, &Command::CreateSession(Box::new(guarded)));
        m.apply(8, &acquire("lock", "guarded"));
        let critical =
            Record::Check { node: "n1".into(), spec: CheckSpec { keep_status: false, ..check("c", "web") } };
        let lock = WriteOp::Lock {
            key: "lock".into(),
            value: vec![],
            flags: 0,
            session: "rival".into(),
            acquire: true,
        };
        let set = WriteOp::Set { record: Box::new(critical), cas: None };
        assert!(transact(&mut m, vec![Write(set), Write(lock)]).is_ok());
        assert_eq!(m.key("lock").unwrap().session.as_deref(), Some("rival"));
    }

    #[test]
    fn result_size_is_bounded() {
        let mut m = machine();
        for n in 0..5 {
            transact(&mut m, vec![put(&format!("t/{n}"), RESULT_BYTES_MAX / 8, None)]).unwrap();
        }
        let tree = || ReadOp::Tree { prefix: "t/".into() };
        assert_eq!(m.transact_read_only(&[tree()]).unwrap().len(), 5);
        let failures =
            m.transact_read_only(&[tree(), tree(), ReadOp::Key { key: "t/0".into() }]).unwrap_err();
        assert_eq!(failures.iter().map(|failure| failure.operation).collect::<Vec<_>>(), [1]);
    }
}
