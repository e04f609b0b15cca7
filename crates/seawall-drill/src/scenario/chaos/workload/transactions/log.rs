//! The graph's transactions, as the history records them.

use std::collections::{BTreeMap, BTreeSet};

use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use crate::scenario::chaos::record::Span;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Log {
    /// The schema and the accounts exist.
    pub(crate) is_set_up: bool,
    /// In the order of their ends.
    pub(crate) turns: Vec<Turn>,
    /// The state after the last turn, and then after each restore.
    pub(crate) audits: Vec<Contents>,
}

impl Log {
    /// `None` if the last turn began after `since` and did not fail, and before the set-up.
    pub(crate) fn not_serving(&self, since: Mono) -> Option<String> {
        match self.turns.last() {
            Some(turn) if turn.span.start >= since => turn.error.clone(),
            _ => self.is_set_up.then(|| "graph: no recent transaction".to_owned()),
        }
    }
}

/// Requests that were sent at the same moment.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Turn {
    /// Also the unique value that its claims race for.
    pub(crate) number: u64,
    pub(in crate::scenario) span: Span,
    /// By the transfer's number, which a repetition keeps.
    pub(crate) transfers: Vec<(u64, Reply<()>)>,
    /// A winner gets the id of its object.
    pub(crate) claims: Vec<Reply<String>>,
    pub(crate) snapshot: Option<Snapshot>,
    /// Why one of the requests failed.
    pub(crate) error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reply<T> {
    Committed(T),
    /// The balance was too low, or the value was taken.
    Refused,
    /// It may take effect at any time, or never.
    Unknown,
}

/// All accounts, read in one transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// Each starts at 0.
    pub(crate) balances: Vec<i64>,
    /// How many transfers have taken effect.
    pub(crate) transfers: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub(crate) snapshot: Snapshot,
    /// The ids of the objects that have each unique value.
    pub(crate) listed: BTreeMap<u64, BTreeSet<String>>,
    /// The id that a look-up of the value returns.
    pub(crate) found: BTreeMap<u64, String>,
}
