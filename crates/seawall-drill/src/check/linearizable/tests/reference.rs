//! Generates histories from a sequential reference registry, and provides a brute-force checker as an oracle.

use std::collections::HashMap;

use seawall_policy::Rng;

use super::super::key::{Key, KeyResponse, KeyValue, Operation};
use super::super::{Call, History, Model, Outcome};

pub(super) struct HistoryOptions {
    pub(super) clients: u64,
    pub(super) keys: u64,
    pub(super) calls: u64,
    /// Percentage of calls whose client gives up. Half of them still take effect later.
    pub(super) unknown_percent: u64,
}

/// A minimal registry, written from Consul's documentation independently of the model.
#[derive(Default)]
struct Registry {
    index: u64,
    keys: HashMap<String, KeyValue>,
}

impl Registry {
    fn call(&mut self, key: &str, operation: Operation) -> KeyResponse {
        self.index += 1;
        let index = self.index;
        let old = self.keys.get(key).copied();
        let modified = old.map_or(0, |old| old.index);
        let holder = old.and_then(|old| old.session);
        let lock_index = old.map_or(0, |old| old.lock_index);
        let new = match operation {
            Operation::Read => return KeyResponse::Value(old),
            Operation::Write { value } => KeyValue { value, index, lock_index, session: holder },
            Operation::Cas { value, index: expected } if expected == modified => {
                KeyValue { value, index, lock_index, session: holder }
            }
            Operation::Delete => {
                self.keys.remove(key);
                return KeyResponse::Done;
            }
            Operation::DeleteCas { index: expected } if old.is_none() || expected == modified => {
                self.keys.remove(key);
                return KeyResponse::Done;
            }
            Operation::Acquire { value, session } if holder.is_none_or(|holder| holder == session) => {
                let lock_index = if holder.is_none() { lock_index + 1 } else { lock_index };
                KeyValue { value, index, lock_index, session: Some(session) }
            }
            Operation::Release { value, session } if holder == Some(session) => {
                KeyValue { value, index, lock_index, session: None }
            }
            Operation::EndSession { session } => match old {
                Some(old) if holder == Some(session) => KeyValue { index, session: None, ..old },
                _ => return KeyResponse::Done,
            },
            _ => return KeyResponse::Rejected,
        };
        self.keys.insert(key.to_owned(), new);
        KeyResponse::Done
    }
}

/// A call in progress. It takes three steps: invocation, effect and response.
struct PendingCall {
    key: String,
    operation: Operation,
    start: u64,
    response: Option<KeyResponse>,
}

/// Generates a history by interleaving the clients' steps at random, each step at its own timestamp.
pub(super) fn generate_history(options: &HistoryOptions, rng: &mut Rng) -> History<Key> {
    let mut registry = Registry::default();
    let mut history = History::default();
    let mut clients: Vec<Option<PendingCall>> = (0..options.clients).map(|_| None).collect();
    // Calls that their client abandoned but that will still take effect.
    let mut abandoned: Vec<(String, Operation)> = Vec::new();
    let mut last_seen: HashMap<String, u64> = HashMap::new();
    let (mut started, mut ended) = (0, 0);
    for now in 0.. {
        if ended == options.calls {
            break;
        }
        if !abandoned.is_empty() && rng.below(20) == 0 {
            let (key, operation) = abandoned.swap_remove(rng.below(abandoned.len() as u64) as usize);
            registry.call(&key, operation);
        }
        let number = rng.below(options.clients);
        let slot = &mut clients[number as usize];
        match slot {
            None if started == options.calls => {}
            None => {
                started += 1;
                let key = format!("key-{}", rng.below(options.keys));
                let seen = last_seen.get(&key).copied().unwrap_or(0);
                let operation = random_operation(started, number, seen, rng);
                *slot = Some(PendingCall { key, operation, start: now, response: None });
            }
            Some(client) if client.response.is_none() && rng.below(100) >= options.unknown_percent => {
                client.response = Some(registry.call(&client.key, client.operation));
            }
            Some(client) => {
                let PendingCall { key, operation, start, response } = client;
                if let Some(KeyResponse::Value(Some(seen))) = response {
                    last_seen.insert(key.clone(), seen.index);
                }
                if response.is_none() && rng.below(2) == 0 {
                    abandoned.push((key.clone(), *operation));
                }
                let outcome = response.map_or(Outcome::Unknown, Outcome::Completed);
                let call = Call { client: number, operation: *operation, outcome, start: *start, end: now };
                history.push(key, call);
                *slot = None;
                ended += 1;
            }
        }
    }
    history
}

fn random_operation(value: u64, session: u64, index: u64, rng: &mut Rng) -> Operation {
    match rng.below(20) {
        0..8 => Operation::Read,
        8..12 => Operation::Write { value },
        12..15 => Operation::Cas { value, index },
        15 => Operation::Delete,
        16 => Operation::DeleteCas { index },
        17 => Operation::Acquire { value, session },
        18 => Operation::Release { value, session },
        _ => Operation::EndSession { session },
    }
}

/// Corrupts one response: flips a write's result, or replaces a read's with another from the same key.
pub(super) fn corrupt(history: &mut History<Key>, rng: &mut Rng) {
    let key_index = rng.below(history.keys.len() as u64) as usize;
    let Some(calls) = history.keys.values_mut().nth(key_index) else { return };
    let responses: Vec<KeyResponse> = calls.iter().filter_map(|call| call.response().copied()).collect();
    let victim = rng.below(calls.len() as u64) as usize;
    let reads: Vec<KeyResponse> =
        responses.into_iter().filter(|response| matches!(response, KeyResponse::Value(_))).collect();
    match &mut calls[victim].outcome {
        Outcome::Completed(response @ KeyResponse::Done) => *response = KeyResponse::Rejected,
        Outcome::Completed(response @ KeyResponse::Rejected) => *response = KeyResponse::Done,
        Outcome::Completed(response) => *response = reads[rng.below(reads.len() as u64) as usize],
        Outcome::Failed | Outcome::Unknown => {}
    }
}

/// Tries every order of the calls.
pub(super) fn brute_force(key: &Key, calls: &[Call<Key>]) -> bool {
    fn explains(key: &Key, state: &<Key as Model>::State, remaining: &[&Call<Key>]) -> bool {
        let is_next = |call: &Call<Key>| {
            remaining.iter().all(|other| other.response().is_none() || other.end >= call.start)
        };
        remaining.iter().all(|call| call.response().is_none())
            || remaining.iter().enumerate().filter(|(_, call)| is_next(call)).any(|(index, call)| {
                let rest = [&remaining[..index], &remaining[index + 1..]].concat();
                let next = key.apply(state, &call.operation, call.response());
                next.is_some_and(|state| explains(key, &state, &rest))
            })
    }
    explains(key, &Default::default(), &calls.iter().collect::<Vec<_>>())
}
