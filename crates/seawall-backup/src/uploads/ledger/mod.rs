//! Decides whether a backup may refer to a deleted file. No I/O and no clock.
//!
//! Reading every backup's rows would need the key, and a PostgreSQL server for each. Comparing times would let a wrong
//! clock delete files. So a host numbers its rounds, and records between which rounds each file existed and each backup
//! was taken. A backup may refer to a file if the two ranges meet. Every doubt widens a range, and a lost ledger
//! starts again with all ranges meeting.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

/// A backup that has run for more rounds than this counts as referring to every earlier file.
const TIMES_MAX: usize = 64;

/// An inclusive range of rounds. A round's number stands for the time since the round before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Rounds {
    first: u64,
    last: u64,
}

const OPEN: u64 = u64::MAX;

/// One end of a [`Period`].
#[derive(Debug, Clone)]
pub(super) struct Moment {
    /// Never names another state of the data.
    pub(super) name: String,
    /// For a backup that is listed only once it is complete: the time of its contents.
    pub(super) time: Option<Wall>,
}

/// A snapshot, or a part of the archive.
#[derive(Debug, Clone)]
pub(super) struct Period {
    pub(super) start: Moment,
    /// `None` while it may still grow.
    pub(super) end: Option<Moment>,
}

/// What a round has found of a file.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Sighting {
    /// At the end of the round.
    pub(super) is_served: bool,
    /// A checksum of the keys of its references.
    pub(super) references: i64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct File {
    rounds: Rounds,
    /// 0 while it is served, which keeps the ledger small.
    references: i64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The label of the shards' identity.
    pub(super) generation: Option<String>,
    /// The shards' histories at the last round, for the history tier's pool. Earlier builds ignore and drop them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) histories: BTreeSet<String>,
    /// The number of the next round.
    next: u64,
    /// When the last rounds ended, newest first.
    times: VecDeque<i64>,
    moments: BTreeMap<String, Rounds>,
    periods: Vec<Rounds>,
    files: BTreeMap<String, File>,
}

impl Ledger {
    pub(super) fn knows(&self, moment: &str) -> bool {
        self.moments.contains_key(moment)
    }

    /// Replaces the backups by those that were listed after this ledger was read.
    pub(super) fn set_backups(&mut self, periods: &[Period]) {
        let ends = periods.iter().flat_map(|period| period.end.iter().chain([&period.start]));
        self.moments = ends.map(|moment| (moment.name.clone(), self.rounds_of(moment))).collect();

        let rounds = |period: &Period| Rounds {
            first: self.moments[&period.start.name].first,
            last: period.end.as_ref().map_or(OPEN, |end| self.moments[&end.name].last),
        };
        self.periods = periods.iter().map(rounds).collect();
    }

    /// A new moment lies after the last round, unless its backup was running then. Its time can only widen that.
    fn rounds_of(&self, moment: &Moment) -> Rounds {
        if let Some(known) = self.moments.get(&moment.name) {
            return *known;
        }
        let overlapped = match moment.time {
            Some(time) => self.times.iter().position(|ended| *ended < time.0),
            None => Some(1),
        };
        Rounds {
            first: overlapped.map_or(0, |rounds| self.next.saturating_sub(rounds as u64)),
            last: self.next,
        }
    }

    /// Ends a round. `files` has all that had a row or a reference after the backups were listed.
    pub(super) fn set_files(&mut self, files: BTreeMap<&str, Sighting>, now: Wall) {
        let update = |(id, sighting): (&str, Sighting)| {
            let known = self.files.get(id);
            let last = match known {
                _ if sighting.is_served => OPEN,
                Some(file) if sighting.references == file.references => file.rounds.last.min(self.next),
                _ => self.next,
            };
            let first = known.map_or(self.next, |file| file.rounds.first);
            let references = if sighting.is_served { 0 } else { sighting.references };
            (id.to_owned(), File { rounds: Rounds { first, last }, references })
        };
        self.files = files.into_iter().map(update).collect();

        self.next += 1;
        self.times.push_front(now.0);
        self.times.truncate(TIMES_MAX);
    }

    /// The files that are deleted.
    pub(super) fn deleted(&self) -> impl Iterator<Item = &str> {
        self.files.iter().filter(|(_, file)| file.rounds.last != OPEN).map(|(id, _)| id.as_str())
    }

    /// Whether a backup may refer to a file; `None` if no round has seen it.
    pub(super) fn needs(&self, id: &str) -> Option<bool> {
        let file = self.files.get(id)?.rounds;
        let meets = |period: &Rounds| period.first <= file.last && file.first <= period.last;
        // Without a later backup, the next one to complete may be older than the deletion.
        let has_later = self.periods.iter().any(|period| period.first > file.last);
        Some(!has_later || self.periods.iter().any(meets))
    }

    /// The files that a backup may refer to, each as a round sees it once it is deleted and otherwise unchanged.
    pub(super) fn needed(&self) -> impl Iterator<Item = (&str, Sighting)> {
        let needed = self.files.iter().filter(|(id, _)| self.needs(id) == Some(true));
        needed.map(|(id, file)| (id.as_str(), Sighting { is_served: false, references: file.references }))
    }

    /// Whether a deleted file has the references of the last round. If not, it has been in use since.
    pub(super) fn is_unchanged(&self, id: &str, references: i64) -> bool {
        self.files.get(id).is_some_and(|file| file.references == references)
    }

    /// How many rounds have seen a file.
    pub(super) fn age(&self, id: &str) -> u64 {
        self.files.get(id).map_or(0, |file| self.next - file.rounds.first)
    }
}

#[cfg(test)]
mod tests;
