//! Sequential model of a registry key as Consul documents it: a value, an index that increases with every
//! change, and a lock.
//!
//! Only reads reveal a value's index; a write's response does not. The state may therefore hold just a lower
//! bound ("above 17") until a response reveals the exact index. A check-and-set on an index that was never
//! read can only be checked against that bound.
//!
//! Values should be unique within a history, because a stale 7 looks like a fresh 7. With unique values, a
//! read also reveals the index of the write, and thus the order of all observed writes.

use std::collections::HashMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Call, Model};

#[derive(Debug, Clone, Default)]
pub struct Key {
    /// Every value that was read, with the index of its write if that is certain.
    observed: HashMap<u64, Option<u64>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Operation {
    /// `GET ?consistent`
    Read,
    /// `PUT`. Ignores locks.
    Write { value: u64 },
    /// `PUT ?cas=`
    Cas {
        value: u64,
        /// The expected index; 0 means that the key must not exist.
        index: u64,
    },
    /// `DELETE`
    Delete,
    /// `DELETE ?cas=`
    DeleteCas { index: u64 },
    /// `PUT ?acquire=`
    Acquire { value: u64, session: u64 },
    /// `PUT ?release=`
    Release { value: u64, session: u64 },
    /// A session ends, releasing the key if it holds it (behaviour "release"). For a session that can expire,
    /// record this with [`super::Outcome::Unknown`] from the session's start, on each key that it may lock.
    EndSession { session: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum KeyResponse {
    /// `true`
    Done,
    /// `false`: nothing was changed.
    Rejected,
    /// The result of a read.
    Value(Option<KeyValue>),
}

/// A key as returned by a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyValue {
    pub value: u64,
    /// `ModifyIndex`
    pub index: u64,
    /// `LockIndex`: the number of acquisitions.
    pub lock_index: u64,
    /// `Session`: the lock holder.
    pub session: Option<u64>,
}

/// What is known about a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    entry: Option<Entry>,
    /// Index of the last change, or an exclusive lower bound unless `is_exact`.
    index: u64,
    is_exact: bool,
    /// The holder's session ended, so the free lock cannot be acquired during `LockDelay`.
    is_delayed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    value: u64,
    lock_index: u64,
    session: Option<u64>,
}

impl State {
    /// Sets the entry. Writing an identical entry changes nothing, not even the index.
    fn with_entry(self, entry: Option<Entry>) -> State {
        if entry == self.entry { self } else { State { entry, is_exact: false, ..self } }
    }

    /// Pins the index to `index`, if that is consistent with this state.
    fn with_index(self, index: u64) -> Option<State> {
        let is_consistent = if self.is_exact { index == self.index } else { index > self.index };
        is_consistent.then_some(State { index, is_exact: true, ..self })
    }

    fn write(self, value: u64) -> State {
        let Entry { lock_index, session, .. } =
            self.entry.unwrap_or(Entry { value, lock_index: 0, session: None });
        self.with_entry(Some(Entry { value, lock_index, session }))
    }

    fn session(&self) -> Option<u64> {
        self.entry.and_then(|entry| entry.session)
    }

    fn observe(self, observed: Option<KeyValue>) -> Option<State> {
        match (self.entry, observed) {
            (None, None) => Some(self),
            (Some(entry), Some(KeyValue { value, index, lock_index, session })) => {
                (entry == Entry { value, lock_index, session }).then(|| self.with_index(index))?
            }
            _ => None,
        }
    }

    /// The state after the operation succeeds, or `None` if it would be rejected.
    fn apply_success(self, operation: Operation) -> Option<State> {
        match operation {
            Operation::Read => Some(self),
            Operation::Write { value } => Some(self.write(value)),
            Operation::Cas { value, index: 0 } => self.entry.is_none().then(|| self.write(value)),
            Operation::Cas { value, index } => {
                self.entry?;
                Some(self.with_index(index)?.write(value))
            }
            Operation::Delete => Some(self.with_entry(None)),
            // Deleting a missing key succeeds for any index.
            Operation::DeleteCas { .. } if self.entry.is_none() => Some(self),
            Operation::DeleteCas { index } => Some(self.with_index(index)?.with_entry(None)),
            Operation::Acquire { value, session } => {
                let lock_index = self.entry.map_or(0, |entry| entry.lock_index);
                let lock_index = match self.session() {
                    None => lock_index + 1,
                    Some(holder) if holder == session => lock_index,
                    Some(_) => return None,
                };
                let held = self.with_entry(Some(Entry { value, lock_index, session: Some(session) }));
                Some(State { is_delayed: false, ..held })
            }
            Operation::Release { value, session } => {
                let entry = self.entry.filter(|entry| entry.session == Some(session))?;
                Some(self.with_entry(Some(Entry { value, session: None, ..entry })))
            }
            Operation::EndSession { session } => match self.entry {
                Some(entry) if entry.session == Some(session) => {
                    let free = self.with_entry(Some(Entry { session: None, ..entry }));
                    Some(State { is_delayed: true, ..free })
                }
                _ => Some(self),
            },
        }
    }

    /// Whether the operation can return `false` in this state.
    fn can_reject(&self, operation: Operation) -> bool {
        let is_surely_at = |index| self.is_exact && self.index == index;
        match operation {
            Operation::Read | Operation::Write { .. } | Operation::Delete | Operation::EndSession { .. } => {
                false
            }
            Operation::Cas { index: 0, .. } => self.entry.is_some(),
            Operation::Cas { index, .. } => self.entry.is_none() || !is_surely_at(index),
            Operation::DeleteCas { index } => self.entry.is_some() && !is_surely_at(index),
            Operation::Acquire { session, .. } => {
                self.session().map_or(self.is_delayed, |holder| holder != session)
            }
            Operation::Release { session, .. } => self.session() != Some(session),
        }
    }
}

impl Operation {
    /// The value that the operation writes.
    fn value(&self) -> Option<u64> {
        match *self {
            Operation::Write { value }
            | Operation::Cas { value, .. }
            | Operation::Acquire { value, .. }
            | Operation::Release { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Replaces the written value, if there is one.
    fn with_value(self, value: u64) -> Operation {
        match self {
            Operation::Write { .. } => Operation::Write { value },
            Operation::Cas { index, .. } => Operation::Cas { value, index },
            Operation::Acquire { session, .. } => Operation::Acquire { value, session },
            Operation::Release { session, .. } => Operation::Release { value, session },
            other => other,
        }
    }
}

impl Key {
    /// Whether the operation writes a value that was never read.
    fn is_unobserved(&self, operation: &Operation) -> bool {
        operation.value().is_some_and(|value| !self.observed.contains_key(&value))
    }
}

impl Model for Key {
    type Operation = Operation;
    type Response = KeyResponse;
    type State = State;

    fn from_calls(calls: &[Call<Key>]) -> Key {
        let mut writers: HashMap<u64, u32> = HashMap::new();
        for value in calls.iter().filter_map(|call| call.operation.value()) {
            *writers.entry(value).or_default() += 1;
        }
        let mut observed = HashMap::new();
        for call in calls {
            if let Some(KeyResponse::Value(Some(KeyValue { value, index, lock_index, session }))) =
                call.response()
            {
                // When a session ends, the same value gets a second index.
                let is_first = *lock_index == 0 || session.is_some();
                let is_certain = is_first && writers.get(value) == Some(&1);
                let known: &mut Option<u64> = observed.entry(*value).or_default();
                *known = known.or(is_certain.then_some(*index));
            }
        }
        Key { observed }
    }

    fn apply(&self, state: &State, operation: &Operation, response: Option<&KeyResponse>) -> Option<State> {
        match response {
            None | Some(KeyResponse::Done) => {
                let next = state.apply_success(*operation)?;
                let written = operation.value().filter(|_| next.entry != state.entry);
                match written.and_then(|value| *self.observed.get(&value)?) {
                    Some(index) => next.with_index(index),
                    None => Some(next),
                }
            }
            Some(KeyResponse::Rejected) => state.can_reject(*operation).then_some(*state),
            Some(KeyResponse::Value(observed)) => state.observe(*observed),
        }
    }

    fn are_equivalent(&self, a: &Operation, b: &Operation) -> bool {
        a == b || (self.is_unobserved(a) && self.is_unobserved(b) && a.with_value(0) == b.with_value(0))
    }

    fn is_read_only(operation: &Operation, response: Option<&KeyResponse>) -> bool {
        *operation == Operation::Read || response == Some(&KeyResponse::Rejected)
    }

    fn subject(operation: &Operation, response: Option<&KeyResponse>) -> Option<u64> {
        match response {
            Some(KeyResponse::Value(observed)) => observed.map(|observed| observed.value),
            _ => operation.value(),
        }
    }

    fn subject_of(state: &State) -> Option<u64> {
        state.entry.map(|entry| entry.value)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Read => write!(f, "read"),
            Operation::Write { value } => write!(f, "write {value}"),
            Operation::Cas { value, index } => write!(f, "write {value} over index {index}"),
            Operation::Delete => write!(f, "delete"),
            Operation::DeleteCas { index } => write!(f, "delete index {index}"),
            Operation::Acquire { value, session } => write!(f, "acquire for session {session} with {value}"),
            Operation::Release { value, session } => write!(f, "release by session {session} with {value}"),
            Operation::EndSession { session } => write!(f, "end of session {session}"),
        }
    }
}

impl fmt::Display for KeyResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyResponse::Done => write!(f, "done"),
            KeyResponse::Rejected => write!(f, "rejected"),
            KeyResponse::Value(None) => write!(f, "nothing"),
            KeyResponse::Value(Some(KeyValue { value, index, lock_index, session })) => {
                write!(f, "{value} (index {index}{})", describe_lock(*lock_index, *session))
            }
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Entry { value, lock_index, session }) = self.entry else { return write!(f, "nothing") };
        let above = if self.is_exact { "" } else { "above " };
        write!(f, "{value} (index {above}{}{})", self.index, describe_lock(lock_index, session))
    }
}

/// Describes the lock; empty if it was never acquired.
fn describe_lock(lock_index: u64, session: Option<u64>) -> String {
    match (lock_index, session) {
        (0, None) => String::new(),
        (_, None) => format!(", lock {lock_index} free"),
        (_, Some(session)) => format!(", lock {lock_index} held by session {session}"),
    }
}
