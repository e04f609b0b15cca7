//! The missed dispatches of a resumed session, as references into the log.
//!
//! A session that moves here needs its missed dispatches in this gateway's journal, in case it moves again before
//! its client has them. A copy for each session would be 1,000 sessions × 1,000 messages × 1 kB after an outage of
//! five seconds. So each dispatch is appended once, as an entry without recipients, and a session's backlog lists
//! those entries.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use seawall_net::varint;

use super::entry::{EntryBody, to_users};
use super::frame::Slot;
use super::wire::{DecodeError, Decoder};

/// A dispatch that a client has not received.
#[derive(Clone)]
pub(super) struct Missed {
    pub(super) slot: Arc<Slot>,
    pub(super) with_content: bool,
}

/// The entries behind the sequence numbers that follow `seq`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Backlog {
    seq: u64,
    runs: Vec<Run>,
}

/// Consecutive entries.
#[derive(Debug, Clone, PartialEq)]
struct Run {
    lsn: u64,
    count: u32,
    with_content: bool,
}

impl Backlog {
    pub(super) fn last_seq(&self) -> u64 {
        self.runs.iter().fold(self.seq, |seq, run| seq.saturating_add(run.count.into()))
    }

    /// The LSN of each dispatch after sequence number `seq`, and whether it has content. `None` if the backlog
    /// starts later.
    pub(super) fn after(&self, seq: u64) -> Option<impl Iterator<Item = (u64, bool)>> {
        let received = usize::try_from(seq.checked_sub(self.seq)?).ok()?;
        let entries = |run: &Run| {
            let with_content = run.with_content;
            (run.lsn..run.lsn.saturating_add(run.count.into())).map(move |lsn| (lsn, with_content))
        };
        Some(self.runs.iter().flat_map(entries).skip(received))
    }

    fn push(&mut self, lsn: u64, with_content: bool) {
        match self.runs.last_mut() {
            Some(run) if run.lsn + u64::from(run.count) == lsn && run.with_content == with_content => {
                run.count += 1
            }
            _ => self.runs.push(Run { lsn, count: 1, with_content }),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.seq);
        varint::put(out, self.runs.len() as u64);
        for run in &self.runs {
            varint::put(out, run.lsn);
            varint::put(out, u64::from(run.count) << 1 | u64::from(run.with_content));
        }
    }

    pub(super) fn decode(decoder: &mut Decoder<'_>) -> Result<Backlog, DecodeError> {
        let mut backlog = Backlog { seq: decoder.varint()?, runs: Vec::new() };
        for _ in 0..decoder.varint()? {
            let (lsn, packed) = (decoder.varint()?, decoder.varint()?);
            let count = u32::try_from(packed >> 1).map_err(|_| DecodeError)?;
            backlog.runs.push(Run { lsn, count, with_content: packed & 1 == 1 });
        }
        Ok(backlog)
    }
}

/// The LSN of the copy of each dispatch that a backlog has needed in the current segment. Sessions from one gateway
/// share their slots, so a slot's address identifies it; the weak reference keeps that from being reused.
#[derive(Default)]
pub(super) struct Copies(HashMap<usize, (Weak<Slot>, u64)>);

impl Copies {
    /// Builds the backlog of a client at `seq`, and the entries that must be appended after `head` for it.
    pub(super) fn backlog(&mut self, seq: u64, missed: &[Missed], head: u64) -> (Backlog, Vec<EntryBody>) {
        let (mut backlog, mut bodies) = (Backlog { seq, runs: Vec::new() }, Vec::new());
        for Missed { slot, with_content } in missed {
            let EntryBody::Dispatch { t, d, .. } = &slot.entry().body else { continue };
            let (_, lsn) = self.0.entry(Arc::as_ptr(slot).addr()).or_insert_with(|| {
                bodies.push(to_users(Vec::new(), *t, d.clone()));
                (Arc::downgrade(slot), head + bodies.len() as u64)
            });
            backlog.push(*lsn, *with_content);
        }
        (backlog, bodies)
    }
}
