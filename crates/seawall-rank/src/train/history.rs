//! Replays an interaction log and builds a ranking query before each interaction, using only data known at
//! that time.

use std::collections::{BTreeMap, HashMap};

use seawall_policy::Rng;

use super::interaction::Interaction;
use crate::decay::DecayedCounts;
use crate::features::{CandidateSignals, Features};

/// Minimum candidates per query. With fewer, random order is right too often.
const CANDIDATES_MIN: usize = 5;
/// Maximum candidates: the chosen contact plus a random sample of the others. Taking the most recent contacts
/// instead would exclude returns to old friends and evaluate only the easier queries.
const CANDIDATES_MAX: usize = 50;
/// Fixed seed, so that a log always yields the same queries.
const SEED: u64 = 2;

/// A ranking query: which contact does a user interact with next?
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Query {
    pub(super) reader: u64,
    /// Time of the interaction, in Unix seconds.
    pub(super) now: u32,
    /// The user's contacts, with their signals at that time.
    pub(super) candidates: Vec<CandidateSignals>,
    /// Index of the contact they chose.
    pub(super) chosen: usize,
}

impl Query {
    pub(super) fn features(&self) -> Features {
        Features::extract(&self.candidates, self.now)
    }
}

/// The state accumulated from the interactions replayed so far.
pub(super) struct History {
    users: HashMap<u64, UserHistory>,
    rng: Rng,
}

#[derive(Default)]
struct UserHistory {
    /// Sorted by id, so that a log always yields the same queries.
    contacts: BTreeMap<u64, Contact>,
    sent: DecayedCounts,
    /// Number of distinct users that have interacted with this one.
    sender_count: u32,
}

#[derive(Default)]
struct Contact {
    given: DecayedCounts,
    received: DecayedCounts,
}

impl History {
    pub(super) fn new() -> History {
        History { users: HashMap::new(), rng: Rng::new(SEED) }
    }

    pub(super) fn query_indices(log: &[Interaction]) -> Vec<usize> {
        let mut history = History::new();
        let mut indices = Vec::new();
        for (index, next) in log.iter().enumerate() {
            if history.contacts(next).is_some() {
                indices.push(index);
            }
            history.record(next);
        }
        indices
    }

    /// Applies each interaction, first passing its query (if any) to `on_query`.
    pub(super) fn replay(&mut self, log: &[Interaction], mut on_query: impl FnMut(Query)) {
        for next in log {
            if let Some(query) = self.build_query(next) {
                on_query(query);
            }
            self.record(next);
        }
    }

    /// Returns the sender's contacts, if there are enough of them and they include the recipient.
    fn contacts(&self, next: &Interaction) -> Option<&BTreeMap<u64, Contact>> {
        let contacts = &self.users.get(&next.from)?.contacts;
        (contacts.len() >= CANDIDATES_MIN && contacts.contains_key(&next.to)).then_some(contacts)
    }

    fn build_query(&mut self, next: &Interaction) -> Option<Query> {
        let mut sample: Vec<u64> = self.contacts(next)?.keys().copied().filter(|id| *id != next.to).collect();
        let others = sample.len().min(CANDIDATES_MAX - 1);
        if sample.len() > others {
            for index in 0..others {
                let remaining = (sample.len() - index) as u64;
                sample.swap(index, index + self.rng.below(remaining) as usize);
            }
            sample.truncate(others);
        }
        sample.push(next.to);
        let contacts = self.contacts(next)?;
        let candidates = sample.iter().map(|id| self.signals(*id, &contacts[id], next.at)).collect();
        Some(Query { reader: next.from, now: next.at, candidates, chosen: others })
    }

    /// The contact's last interaction with the reader stands in for a post (see the [crate] documentation).
    fn signals(&self, id: u64, contact: &Contact, now: u32) -> CandidateSignals {
        let (author_posts, author_followers) =
            self.users.get(&id).map_or((0.0, 0), |user| (user.sent.at(now)[1], user.sender_count));
        CandidateSignals {
            given: contact.given,
            received: contact.received,
            posted: contact.received.last,
            author_posts,
            author_followers,
            ..CandidateSignals::default()
        }
    }

    fn record(&mut self, &Interaction { from, to, at }: &Interaction) {
        let sender = self.users.entry(from).or_default();
        sender.sent = sender.sent.add(at, 1.0);
        let contact = sender.contacts.entry(to).or_default();
        let is_first = contact.given.last == 0;
        contact.given = contact.given.add(at, 1.0);
        let receiver = self.users.entry(to).or_default();
        receiver.sender_count += u32::from(is_first);
        let contact = receiver.contacts.entry(from).or_default();
        contact.received = contact.received.add(at, 1.0);
    }
}
