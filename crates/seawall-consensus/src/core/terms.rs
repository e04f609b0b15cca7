//! The term of each log entry, run-length encoded.
//!
//! Terms never decrease along a log, so there is one run per leader that appended. The core needs nothing
//! else about entries; the driver stores and sends their bytes.

use crate::entry::LogId;

/// The terms of a log, which may start after a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogTerms {
    /// The last entry the snapshot covers. Earlier terms are unknown.
    base: LogId,
    /// The first entry of each run, ascending in index and term.
    runs: Vec<LogId>,
    last: u64,
}

impl LogTerms {
    #[must_use]
    pub fn starting_after(base: LogId) -> LogTerms {
        LogTerms { base, runs: Vec::new(), last: base.index }
    }

    #[must_use]
    pub fn last(&self) -> LogId {
        self.runs.last().map_or(self.base, |run| LogId { index: self.last, term: run.term })
    }

    /// The entry before the start of the log, which a snapshot covers.
    #[must_use]
    pub fn base(&self) -> LogId {
        self.base
    }

    /// The term of the entry at `index`; `None` if it is compacted or past the end.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        let after = self.runs.partition_point(|run| run.index <= index);
        self.runs.get(after.checked_sub(1)?).map(|run| run.term)
    }

    #[must_use]
    pub fn contains(&self, log_id: LogId) -> bool {
        self.term_at(log_id.index) == Some(log_id.term)
    }

    pub fn push(&mut self, term: u64) {
        self.last += 1;
        let prev_term = self.runs.last().map_or(0, |run| run.term);
        debug_assert!(term >= prev_term.max(self.base.term), "terms must not decrease along a log");
        if self.runs.is_empty() || term != prev_term {
            self.runs.push(LogId { index: self.last, term });
        }
    }

    pub fn truncate_after(&mut self, index: u64) {
        self.last = self.last.min(index.max(self.base.index));
        while self.runs.last().is_some_and(|run| run.index > self.last) {
            self.runs.pop();
        }
    }

    /// Discards the entries up to `log_id`, which a snapshot covers. If the log lacks that entry, it diverges
    /// from the snapshot or ends before it, and is cleared.
    pub fn compact(&mut self, log_id: LogId) {
        if !self.contains(log_id) {
            *self = LogTerms::starting_after(log_id);
            return;
        }
        let next_term = self.term_at(log_id.index + 1);
        self.base = log_id;
        self.runs.retain(|run| run.index > log_id.index);
        // Keep the remainder of a run that spans the boundary.
        if let Some(term) = next_term
            && self.runs.first().is_none_or(|run| run.index > log_id.index + 1)
        {
            self.runs.insert(0, LogId { index: log_id.index + 1, term });
        }
    }

    /// The latest entry whose index and term are both at most those of `log_id`, and so may be in both logs.
    /// Follower and leader apply this alternately, which finds the match point in a few messages, not one per
    /// entry.
    #[must_use]
    pub fn find_conflict_hint(&self, log_id: LogId) -> LogId {
        let mut index = log_id.index.min(self.last);
        while index > self.base.index {
            let after = self.runs.partition_point(|run| run.index <= index);
            let Some(run) = after.checked_sub(1).map(|position| self.runs[position]) else { break };
            if run.term <= log_id.term {
                return LogId { index, term: run.term };
            }
            index = run.index - 1;
        }
        self.base
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn log(terms: &[u64]) -> LogTerms {
        let mut log = LogTerms::starting_after(LogId::default());
        terms.iter().for_each(|term| log.push(*term));
        log
    }

    #[test]
    fn diverged_logs_find_match_point_in_two_steps() {
        let leader = log(&[1, 1, 1, 4, 4, 5, 5, 6, 6, 6]);
        let follower = log(&[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3]);
        let hint = follower.find_conflict_hint(leader.last());
        assert_eq!(hint, LogId { index: 10, term: 3 });
        assert_eq!(leader.find_conflict_hint(hint), LogId { index: 3, term: 1 });
    }

    proptest! {
        #[test]
        fn run_length_encoding_matches_a_plain_list(
            steps in prop::collection::vec((0u8..8, 0u64..40), 1..200),
        ) {
            let (mut terms, mut model, mut base) = (log(&[]), Vec::<u64>::new(), LogId::default());
            for (op, n) in steps {
                let last = base.index + model.len() as u64;
                match op {
                    0 => {
                        let keep = n.clamp(base.index, last.max(base.index));
                        terms.truncate_after(keep);
                        model.truncate((keep - base.index) as usize);
                    }
                    1 if n > base.index && n <= last => {
                        let term = model[(n - base.index) as usize - 1];
                        terms.compact(LogId { index: n, term });
                        model.drain(..(n - base.index) as usize);
                        base = LogId { index: n, term };
                    }
                    _ => {
                        let term = model.last().copied().unwrap_or(base.term) + u64::from(op == 7);
                        terms.push(term);
                        model.push(term);
                    }
                }
                prop_assert_eq!(terms.last().index, base.index + model.len() as u64);
                for (offset, term) in model.iter().enumerate() {
                    prop_assert_eq!(terms.term_at(base.index + 1 + offset as u64), Some(*term));
                }
                prop_assert_eq!(terms.term_at(terms.last().index + 1), None);
                prop_assert_eq!(terms.term_at(base.index), Some(base.term));
            }
        }
    }
}
