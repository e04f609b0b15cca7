//! Lets the monitor's poll bring the bodies that one [selective reader](crate::selective) predicts, which saves that
//! reader a round trip.
//!
//! The reader and the poll each hold the state's lock while they query, so no body crosses the network twice. The monitor
//! never waits for it: a reader that is busy reads its own bodies.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::OwnedMutexGuard;

use crate::headers::{SLOTS, WINDOW};
use crate::types::Position;
use crate::value::Value;

/// The most that a poll returns for one shard.
const SHARD_BYTES_MAX: usize = 128 << 10;
/// The most for all its shards. With their headers, that is within a read's limit.
const POLL_BYTES_MAX: usize = 2 << 20;
/// A position that no event follows.
const NEVER: Position = Position(1 << 62);

pub(crate) type SharedState = Arc<tokio::sync::Mutex<ReaderState>>;

pub(crate) struct ReaderState {
    /// One bit for each slot.
    pub(crate) prediction: Vec<u8>,
    /// How far the reader has read.
    through: Position,
    /// From at most one poll.
    pub(crate) bodies: BTreeMap<Position, Vec<u8>>,
}

impl Default for ReaderState {
    fn default() -> ReaderState {
        ReaderState { prediction: vec![0; SLOTS / 8], through: NEVER, bodies: BTreeMap::new() }
    }
}

impl ReaderState {
    pub(crate) fn advance_to(&mut self, through: Position) {
        self.through = through;
        self.bodies.retain(|at, _| *at > through);
    }

    fn wants_bodies(&self) -> bool {
        self.bodies.is_empty() && self.prediction.iter().any(|byte| *byte != 0)
    }
}

/// The reader for which a shard's polls prefetch, if any.
#[derive(Default)]
pub(crate) struct Prefetcher(Mutex<Weak<tokio::sync::Mutex<ReaderState>>>);

impl Prefetcher {
    /// Has no effect while an earlier reader exists.
    pub(crate) fn register(&self, state: &SharedState) {
        let mut reader = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if reader.strong_count() == 0 {
            *reader = Arc::downgrade(state);
        }
    }

    pub(crate) fn has_reader(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).strong_count() > 0
    }

    pub(crate) fn begin(&self) -> Option<Prefetch> {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner).upgrade()?;
        Some(Prefetch(state.try_lock_owned().ok().filter(|state| state.wants_bodies())))
    }
}

/// One shard's part of one poll. Without the lock it selects nothing, but with the same text, which stays prepared.
pub(crate) struct Prefetch(Option<OwnedMutexGuard<ReaderState>>);

impl Prefetch {
    /// An expression that packs the first predicted bodies, for a poll of `shards` shards. Appends its arguments.
    pub(crate) fn sql(&self, schema: &str, shards: usize, args: &mut Vec<Value>) -> String {
        let state = self.0.as_deref();
        args.push(state.map_or(NEVER, |state| state.through).to_sql().into());
        let from = format!("(SELECT ${}::int8)", args.len());
        args.push(Value::Blob(state.map(|state| state.prediction.clone()).unwrap_or_default()));
        let prediction = format!("(SELECT nullif(${}::bytea, ''))", args.len());

        let mask = SLOTS - 1;
        let bytes_max = SHARD_BYTES_MAX.min(POLL_BYTES_MAX / shards);
        format!(
            r#"(SELECT string_agg(int8send(b.seq) || int4send(length(b.body)) || b.body, '') FROM (
                  SELECT l.seq, l.body, sum(12 + length(l.body)) OVER (ORDER BY l.seq) AS total
                  FROM "{schema}".sw_log AS l WHERE l.seq > {from} AND l.seq <= {from} + {WINDOW}
                  AND get_bit({prediction}, (l.hk & {mask})::int4) = 1
                ) AS b WHERE b.total <= {bytes_max})"#
        )
    }

    /// Hands the value of [`Prefetch::sql`] to the reader.
    pub(crate) fn finish(self, packed: Option<&[u8]>) {
        if let Some(mut state) = self.0 {
            state.bodies = packed.and_then(unpack).unwrap_or_default();
        }
    }
}

fn unpack(mut packed: &[u8]) -> Option<BTreeMap<Position, Vec<u8>>> {
    let mut bodies = BTreeMap::new();
    while !packed.is_empty() {
        let (at, rest) = packed.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (body, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        bodies.insert(Position(u64::from_be_bytes(*at)), body.to_vec());
        packed = rest;
    }
    Some(bodies)
}
