//! Reads a change stream without transferring the bodies of the events that the reader does not need.
//!
//! The reader sees every event's topic and key, and decides from those. A filter in SQL would save them too, but would
//! be sent with every query, and a list of 20,000 keys is far larger than the headers of the few events since the
//! last one. The reader could also not tell what it had missed when its needs change.
//!
//! | The headers come from | when | Queries |
//! |---|---|---|
//! | [memory](crate::headers) | a poll has announced the commits | one if a body is needed, otherwise none |
//! | the database | after a local commit, or far behind | one, and another if the prediction misses a body |
//!
//! The *prediction* is one bit per slot of shard-key hashes: whether the slot's last event was needed. The query for
//! headers returns the bodies in those slots. A wrong bit is cleared, so a reader gets about as many bodies in vain as
//! it has needed at worst, and none while each key is either needed or not.
//!
//! One reader of a shard can have the poll [prefetch](crate::prefetch) its predicted bodies, and then needs no query.
//!
//! SQLite has no network to spare, so there every body is read.

use crate::headers::{Header, SLOTS, WINDOW, window_end};
use crate::prefetch::SharedState;
use crate::read_request::{ChangesError, ReadError};
use crate::shard::Shard;
use crate::types::{Event, Position, ReadResponse, Sql};
use crate::value::{Mismatch, Row};

/// A row without a topic has the position up to which events were deleted, if that is after `$1`. The subqueries hide
/// `$1` from the planner, so that one plan serves all reads.
const HEADERS: Sql = Sql {
    name: "the headers of changes",
    text:
        "SELECT seq, (hk & 4095)::int2, topic, key, CASE WHEN get_bit($2, (hk & 4095)::int4) = 1 THEN body END
           FROM sw_log WHERE seq > (SELECT $1) AND seq <= (SELECT $1) + 512
           UNION ALL SELECT trimmed, NULL, NULL, NULL, NULL FROM sw_shard WHERE trimmed > $1",
};
const _: () = assert!(SLOTS == 4096 && WINDOW == 512);

const BODIES: Sql = Sql {
    name: "the bodies of changes",
    text: "SELECT at, (SELECT body FROM sw_log WHERE seq = wanted.at) FROM unnest((SELECT $1::int8[])) AS wanted (at)",
};

/// Decides from an event's topic and key whether its body is needed.
pub type NeedsBody<'a> = &'a (dyn Fn(&str, &[u8]) -> bool + Sync);

/// An event that may lack its body.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Its position.
    pub at: Position,
    /// The event, with an empty body unless `has_body` is set.
    pub event: Event,
    /// Whether the body was read. [`Shard::read_bodies`] reads it later.
    pub has_body: bool,
}

/// The result of [`SelectiveReader::read`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangePage {
    /// Every event up to `through`, in commit order.
    pub changes: Vec<Change>,
    /// The position to resume from.
    pub through: Position,
}

/// One follower's reader of a shard.
pub struct SelectiveReader {
    shard: Shard,
    state: SharedState,
}

impl SelectiveReader {
    /// A reader that has needed nothing so far.
    #[must_use]
    pub fn new(shard: &Shard) -> SelectiveReader {
        SelectiveReader { shard: shard.clone(), state: SharedState::default() }
    }

    /// Has the poll that finds other processes' events also bring the bodies that this reader is likely to need. A read
    /// then waits for a poll that is under way. Only one reader of a shard gets this at a time: the first to ask.
    #[must_use]
    pub fn with_prefetch(self) -> SelectiveReader {
        self.shard.running.core.prefetcher.register(&self.state);
        self
    }

    /// Returns up to 512 events after `from`, with at least the bodies that are needed. Repeat it until `through`
    /// reaches the position that [`Shard::changed`] reports.
    pub async fn read(&mut self, from: Position, needs: NeedsBody<'_>) -> Result<ChangePage, ChangesError> {
        let mut state = self.state.lock().await;
        let core = &self.shard.running.core;
        let newest = *core.newest.borrow();
        if !self.shard.is_on_postgres() || core.is_outdated() {
            return self.read_whole(from, newest).await;
        }
        let (headers, bodies, through) = match core.headers.after(from) {
            Some((headers, through)) => (headers, Vec::new(), through),
            None => match self.read_headers(from, newest, &state.prediction).await {
                Err(ChangesError::Read(ReadError::TooMany)) => return self.read_whole(from, newest).await,
                found => found?,
            },
        };
        let (mut changes, mut missing, mut bodies) = (Vec::new(), Vec::new(), bodies.into_iter());
        for Header { at, slot, topic, key } in headers {
            let is_needed = needs(&topic, &key);
            let body = bodies.next().flatten().or_else(|| state.bodies.remove(&at));
            let byte = &mut state.prediction[slot / 8];
            *byte = *byte & !(1 << (slot % 8)) | u8::from(is_needed) << (slot % 8);
            missing.push(is_needed && body.is_none());
            let has_body = body.is_some();
            let event = Event { topic, key, body: body.unwrap_or_default(), numbers: None };
            changes.push(Change { at, event, has_body });
        }
        let missing = changes.iter_mut().zip(missing).filter_map(|(change, is)| is.then_some(change));
        let mut missing = Vec::from_iter(missing);
        self.shard.read_bodies(&mut missing).await?;
        let unread = missing.iter().find(|change| !change.has_body).map(|change| change.at);
        let through = unread.map_or(through, |at| Position(at.0 - 1));
        changes.retain(|change| change.at <= through);
        state.advance_to(through);
        Ok(ChangePage { changes, through })
    }

    /// Also returns the predicted bodies, and the position up to which the headers are complete.
    async fn read_headers(
        &self,
        from: Position,
        newest: Position,
        prediction: &[u8],
    ) -> Result<(Vec<Header>, Vec<Option<Vec<u8>>>, Position), ChangesError> {
        let mut found = Vec::new();
        let mut through = newest.max(from);
        if !self.shard.is_end_of_changes(from, newest) {
            let args = vec![from.to_sql().into(), prediction.to_vec().into()];
            let ReadResponse { rows, at } =
                self.shard.read(self.shard.freshness_local(), &HEADERS, args).await?;
            if let Some(row) = rows.iter().find(|row| row.is_null(2)) {
                return Err(ChangesError::TooOld { oldest: position(row).map_err(corrupt)? });
            }
            found = rows.iter().map(header).collect::<Result<_, _>>().map_err(corrupt)?;
            found.sort_unstable_by_key(|(header, _): &(Header, _)| header.at);
            // Not beyond what the shard's other followers can know of.
            let last_event = found.last().map_or(from, |(header, _)| header.at);
            through = newest.min(at).min(window_end(from)).max(last_event);
        }
        let (headers, bodies): (Vec<_>, _) = found.into_iter().unzip();
        self.shard.running.core.headers.record(from, through, &headers);
        Ok((headers, bodies, through))
    }

    async fn read_whole(&self, from: Position, newest: Position) -> Result<ChangePage, ChangesError> {
        let events = self.shard.changes(from, WINDOW as usize).await?;
        // Only an empty read shows that commits up to `newest` have no events: large ones can fill a read early.
        let through = events.last().map_or(newest.max(from), |(at, _)| *at);
        let changes = events.into_iter().map(|(at, event)| Change { at, event, has_body: true });
        Ok(ChangePage { changes: changes.collect(), through })
    }
}

impl Shard {
    /// Reads the bodies of some of this shard's changes, which must be in commit order. If they exceed the limits of a
    /// read, it reads only the first ones, and at least one.
    ///
    /// # Errors
    /// [`ChangesError::TooOld`] if the first has been deleted, or the read fails.
    pub async fn read_bodies(&self, changes: &mut [&mut Change]) -> Result<(), ChangesError> {
        let Some(first) = changes.first().map(|change| change.at) else { return Ok(()) };
        let bodies = match self.select_bodies(changes).await? {
            Some(bodies) => bodies,
            // The plain read also reports deleted events.
            None => {
                let events = self.changes(Position(first.0 - 1), WINDOW as usize).await?;
                events.into_iter().map(|(at, event)| (at, event.body)).collect()
            }
        };
        for (at, body) in bodies {
            if let Ok(index) = changes.binary_search_by_key(&at, |change| change.at) {
                (changes[index].event.body, changes[index].has_body) = (body, true);
            }
        }
        let absent = || ReadError::Engine(format!("there is no event at position {}", first.0)).into();
        changes[0].has_body.then_some(()).ok_or_else(absent)
    }

    /// `None` unless one query can return them all.
    async fn select_bodies(
        &self,
        changes: &[&mut Change],
    ) -> Result<Option<Vec<(Position, Vec<u8>)>>, ReadError> {
        if !self.is_on_postgres() {
            return Ok(None);
        }
        let positions = Vec::from_iter(changes.iter().map(|change| change.at.0.to_string())).join(",");
        let body = |row: &Row| Some((position(row).ok()?, row.blob(1).ok()?.to_vec()));
        match self.read(self.freshness_local(), &BODIES, vec![format!("{{{positions}}}").into()]).await {
            Err(ReadError::TooMany) => Ok(None),
            response => Ok(response?.rows.iter().map(body).collect()),
        }
    }

    /// A shard that has moved from its file is polled by the database's monitor.
    fn is_on_postgres(&self) -> bool {
        let core = &self.running.core;
        core.file.is_none() || core.tail.is_polled(core.clock.now())
    }
}

fn position(row: &Row) -> Result<Position, Mismatch> {
    Ok(Position(row.int(0)? as u64))
}

fn header(row: &Row) -> Result<(Header, Option<Vec<u8>>), Mismatch> {
    let (slot, topic, key) = (row.int(1)? as usize % SLOTS, row.text(2)?.to_owned(), row.blob(3)?.to_vec());
    Ok((Header { at: position(row)?, slot, topic, key }, row.opt_blob(4)?.map(<[u8]>::to_vec)))
}

fn corrupt(mismatch: Mismatch) -> ReadError {
    ReadError::Engine(format!("the store's internal tables are corrupt: {mismatch}"))
}
