//! A client-side record of every write and its outcome, verified afterwards by reading the writes back.
//!
//! A write has three outcomes. *Acknowledged*: it must be durable. *Failed*: the server reported that it had
//! no effect. *Unknown*: there was no response, so it may or may not exist, but a retry with the same key
//! must not apply it twice. Counting unknown as failed would hide lost responses; counting it as acknowledged
//! would report losses that are not real.
//!
//! Every write has a unique idempotency key and unique content. An acknowledgement carries a server-chosen
//! value (a link's code) by which the content can be read back.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::{Mono, Rng};
use serde::{Deserialize, Serialize};

/// Limit on the problems described in a report; the counts are always complete.
const EXAMPLES_MAX: usize = 10;

/// All writes of one run, shared by its clients.
#[derive(Debug)]
pub struct Ledger {
    writes_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    writes: HashMap<String, Write>,
    /// Keys in order of acknowledgement, for random sampling.
    acknowledged: Vec<String>,
    errors: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct Write {
    content: String,
    acknowledged: Option<AcknowledgedWrite>,
    /// Values returned for the same key that differ from the first.
    conflicting_values: Vec<String>,
    unknown: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcknowledgedWrite {
    pub key: String,
    /// What was written.
    pub content: String,
    /// The server-chosen value that identifies it.
    pub value: String,
    /// Time of the first acknowledgement.
    pub at: Mono,
}

/// The ledger has reached its capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the ledger is full")]
pub struct LedgerFull;

/// The result of reading an acknowledged write back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadBack {
    /// The server returned this content.
    Found(String),
    /// The server reported that it does not exist.
    Absent,
    /// The read failed for this reason: the write is neither verified nor lost.
    Unreadable(String),
}

/// The result of reading all acknowledged writes back.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Verification {
    /// Distinct keys attempted.
    pub attempted: u64,
    /// Writes that the server acknowledged.
    pub acknowledged: u64,
    /// Acknowledged writes found with the right content.
    pub found: u64,
    /// Acknowledged writes that are missing or have different content.
    pub lost: u64,
    /// Age in seconds of the oldest lost write at verification; 0 if none was lost.
    pub rpo_s: f64,
    /// Values returned for two different keys, plus keys that returned two different values.
    pub duplicated: u64,
    /// Acknowledged writes that could not be read: neither verified nor lost.
    pub unreadable: u64,
    /// Writes whose outcome is still unknown.
    pub unknown: u64,
    /// Errors the client saw, by kind.
    pub errors: BTreeMap<String, u64>,
    /// Descriptions of the first few problems.
    #[serde(rename = "named")]
    pub examples: Vec<String>,
}

impl Ledger {
    /// Creates a ledger for at most `writes_max` writes (about 300 bytes each).
    #[must_use]
    pub fn new(writes_max: usize) -> Ledger {
        Ledger { writes_max, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records a write as unknown; call it before sending the request. A retry with the same key keeps the
    /// first content.
    ///
    /// # Errors
    /// If the ledger is full. The write must then not be sent.
    pub fn record_attempt(&self, key: &str, content: &str) -> Result<(), LedgerFull> {
        let mut state = self.state();
        if state.writes.len() >= self.writes_max && !state.writes.contains_key(key) {
            return Err(LedgerFull);
        }
        state.writes.entry(key.to_owned()).or_insert_with(|| Write {
            content: content.to_owned(),
            acknowledged: None,
            conflicting_values: Vec::new(),
            unknown: true,
        });
        Ok(())
    }

    /// Records an acknowledgement with `value`. Returns whether it agrees with any earlier one for `key`.
    pub fn record_ack(&self, key: &str, value: &str, now: Mono) -> bool {
        let mut state = self.state();
        let state = &mut *state;
        let Some(write) = state.writes.get_mut(key) else { return false };
        write.unknown = false;
        match &write.acknowledged {
            None => {
                write.acknowledged = Some(AcknowledgedWrite {
                    key: key.to_owned(),
                    content: write.content.clone(),
                    value: value.to_owned(),
                    at: now,
                });
                state.acknowledged.push(key.to_owned());
                true
            }
            Some(first) if first.value == value => true,
            Some(_) => {
                write.conflicting_values.push(value.to_owned());
                false
            }
        }
    }

    /// Records that the write definitely had no effect.
    pub fn record_failure(&self, key: &str, kind: &str) {
        let mut state = self.state();
        if let Some(write) = state.writes.get_mut(key) {
            write.unknown = false;
        }
        *state.errors.entry(kind.to_owned()).or_default() += 1;
    }

    /// Counts an error that leaves a write's outcome unknown.
    pub fn record_unknown(&self, kind: &str) {
        *self.state().errors.entry(kind.to_owned()).or_default() += 1;
    }

    /// Picks a random acknowledged write, to read or to resend.
    #[must_use]
    pub fn sample(&self, rng: &mut Rng) -> Option<AcknowledgedWrite> {
        let state = self.state();
        let key = state.acknowledged.get(rng.below(state.acknowledged.len() as u64) as usize)?;
        state.writes.get(key)?.acknowledged.clone()
    }

    /// Keys and contents of the writes with an unknown outcome, for retrying with the same key.
    #[must_use]
    pub fn unresolved(&self) -> Vec<(String, String)> {
        let state = self.state();
        let pending = state.writes.iter().filter(|(_, w)| w.unknown && w.acknowledged.is_none());
        let mut pending: Vec<_> = pending.map(|(key, write)| (key.clone(), write.content.clone())).collect();
        pending.sort();
        pending
    }

    /// All acknowledged writes, oldest first.
    #[must_use]
    pub fn all_acknowledged(&self) -> Vec<AcknowledgedWrite> {
        let state = self.state();
        state.acknowledged.iter().filter_map(|key| state.writes.get(key)?.acknowledged.clone()).collect()
    }

    /// Reads every acknowledged write back. The age of a lost write is measured up to `now`.
    pub async fn verify<R>(&self, now: Mono, mut read: R) -> Verification
    where
        R: AsyncFnMut(&AcknowledgedWrite) -> ReadBack,
    {
        let mut verification = self.count();
        let mut rpo = Duration::ZERO;
        for write in self.all_acknowledged() {
            match read(&write).await {
                ReadBack::Found(content) if content == write.content => verification.found += 1,
                ReadBack::Unreadable(reason) => {
                    verification.unreadable += 1;
                    verification.add_example(format!("{} could not be read: {reason}", write.value));
                }
                wrong => {
                    let age = now.since(write.at);
                    rpo = rpo.max(age);
                    verification.lost += 1;
                    let found = match wrong {
                        ReadBack::Found(other) => format!("contains {other}"),
                        _ => "is missing".to_owned(),
                    };
                    verification.add_example(format!(
                        "lost: {} ({}), acknowledged {:.1} s earlier, {found}",
                        write.value,
                        write.content,
                        age.as_secs_f64()
                    ));
                }
            }
        }
        verification.rpo_s = rpo.as_secs_f64();
        verification
    }

    /// The checks that need no reads: counts, and duplicate keys or values.
    fn count(&self) -> Verification {
        let state = self.state();
        let mut verification = Verification {
            attempted: state.writes.len() as u64,
            acknowledged: state.acknowledged.len() as u64,
            unknown: state.writes.values().filter(|w| w.unknown).count() as u64,
            errors: state.errors.clone(),
            ..Verification::default()
        };
        let mut owner: HashMap<&str, &str> = HashMap::new();
        for key in &state.acknowledged {
            let Some(write) = state.writes.get(key) else { continue };
            if !write.conflicting_values.is_empty() {
                verification.duplicated += 1;
                verification.add_example(format!(
                    "duplicated: key {key} also returned {}",
                    write.conflicting_values.join(", ")
                ));
            }
            let first = write.acknowledged.iter().map(|a| &a.value);
            for value in first.chain(&write.conflicting_values) {
                if let Some(other) = owner.insert(value, key).filter(|other| other != key) {
                    verification.duplicated += 1;
                    verification.add_example(format!(
                        "duplicated: {value} was returned for both key {other} and key {key}"
                    ));
                }
            }
        }
        verification
    }
}

impl Verification {
    fn add_example(&mut self, description: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(description);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(s: u64) -> Mono {
        Mono(s * 1_000_000_000)
    }

    /// A ledger with these acknowledged (key, content, value) writes, one per second from second 0.
    fn ledger_with(writes: &[(&str, &str, &str)]) -> Ledger {
        let ledger = Ledger::new(100);
        for (i, (key, content, value)) in writes.iter().enumerate() {
            ledger.record_attempt(key, content).unwrap();
            ledger.record_ack(key, value, at(i as u64));
        }
        ledger
    }

    fn verify(ledger: &Ledger, server: &[(&str, &str)]) -> Verification {
        crate::block_on(ledger.verify(at(10), async |write: &AcknowledgedWrite| {
            match server.iter().find(|(value, _)| *value == write.value) {
                Some((_, "?")) => ReadBack::Unreadable("status 503".to_owned()),
                Some((_, content)) => ReadBack::Found((*content).to_owned()),
                None => ReadBack::Absent,
            }
        }))
        .unwrap()
    }

    #[test]
    fn intact_server_passes_verification() {
        let v = verify(&ledger_with(&[("k1", "a", "1"), ("k2", "b", "2")]), &[("1", "a"), ("2", "b")]);
        assert_eq!((v.acknowledged, v.found, v.lost, v.duplicated, v.rpo_s), (2, 2, 0, 0, 0.0));
        assert!(v.examples.is_empty());
    }

    #[test]
    fn rpo_is_age_of_oldest_lost_write() {
        let v = verify(&ledger_with(&[("k1", "a", "1"), ("k2", "b", "2"), ("k3", "c", "3")]), &[("1", "a")]);
        assert_eq!((v.found, v.lost, v.rpo_s), (1, 2, 9.0));
        assert!(v.examples[0].contains("2 (b)"), "{:?}", v.examples);
    }

    #[test]
    fn different_content_counts_as_lost() {
        let v = verify(&ledger_with(&[("k1", "a", "1")]), &[("1", "somebody else's")]);
        assert_eq!((v.found, v.lost), (0, 1));
    }

    #[test]
    fn one_value_for_two_keys_is_a_duplicate() {
        let v = verify(&ledger_with(&[("k1", "a", "1"), ("k2", "b", "1")]), &[("1", "b")]);
        assert_eq!((v.duplicated, v.lost), (1, 1));
    }

    #[test]
    fn two_values_for_one_key_is_a_duplicate() {
        let ledger = ledger_with(&[("k1", "a", "1")]);
        assert!(ledger.record_ack("k1", "1", at(1)), "a repeated identical acknowledgement is consistent");
        assert!(!ledger.record_ack("k1", "7", at(2)));
        assert_eq!(verify(&ledger, &[("1", "a"), ("7", "a")]).duplicated, 1);
    }

    #[test]
    fn unknown_write_is_neither_lost_nor_failed() {
        let ledger = Ledger::new(10);
        ledger.record_attempt("k1", "a").unwrap();
        ledger.record_unknown("timeout");
        ledger.record_attempt("k2", "b").unwrap();
        ledger.record_failure("k2", "status 400");
        assert_eq!(ledger.unresolved(), [("k1".to_owned(), "a".to_owned())]);
        let v = verify(&ledger, &[]);
        assert_eq!((v.attempted, v.unknown, v.lost, v.acknowledged), (2, 1, 0, 0));
        assert_eq!((v.errors["timeout"], v.errors["status 400"]), (1, 1));
        ledger.record_ack("k1", "1", at(3));
        assert_eq!(verify(&ledger, &[("1", "a")]).unknown, 0);
    }

    #[test]
    fn unreadable_write_is_not_counted_as_lost() {
        let v = verify(&ledger_with(&[("k1", "a", "1")]), &[("1", "?")]);
        assert_eq!((v.lost, v.unreadable, v.found), (0, 1, 0));
    }

    #[test]
    fn full_ledger_rejects_only_new_keys() {
        let ledger = Ledger::new(1);
        ledger.record_attempt("k1", "a").unwrap();
        assert_eq!(ledger.record_attempt("k2", "b"), Err(LedgerFull));
        assert_eq!(ledger.record_attempt("k1", "a"), Ok(()));
    }

    #[test]
    fn sample_returns_only_acknowledged_writes() {
        let ledger = ledger_with(&[("k1", "a", "1")]);
        ledger.record_attempt("k2", "b").unwrap();
        let mut rng = Rng::new(1);
        assert!((0..20).all(|_| ledger.sample(&mut rng).unwrap().key == "k1"));
        assert_eq!(Ledger::new(1).sample(&mut rng), None);
    }
}
