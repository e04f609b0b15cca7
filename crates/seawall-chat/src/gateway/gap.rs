//! The change stream events between the end of another gateway's journal and this gateway's position. They are
//! read and encoded once for all sessions that come from that gateway.

mod views;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use seawall_store::Position;
use tokio::time::timeout;

use self::views::Effect;
pub(super) use self::views::{Present, has_changes, replay};
use super::entry::{Entry, dispatch};
use super::frame::Slot;
use super::replay::{ResumeError, uncertain};
use super::sessions::storage_unavailable;
use super::topic::Topic;
use crate::id::Id;
use crate::metrics::ResumeOutcome;
use crate::storage::{Change, ChangeStreamError, Storage, StorageError};

/// Changes per read.
const PAGE_SIZE: usize = 500;
/// Maximum events and payload bytes held for one shard. After a longer outage the client must identify again.
const EVENTS_MAX: usize = 200_000;
const BYTES_MAX: usize = 256 << 20;
/// How long this process may take to learn of a commit that an owner has already announced.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Gap(HashMap<u32, ShardGap>);

/// All events after `from`, up to and including `through`.
struct ShardGap {
    from: Position,
    through: Position,
    events: Vec<GapEvent>,
    bytes: usize,
}

pub(super) struct GapEvent {
    at: Position,
    topic: Topic,
    /// Its LSN is 1.
    slot: Arc<Slot>,
    /// The guild and what the event means for its members, unless it is an ordinary dispatch.
    effect: Option<(Id, Effect)>,
}

impl Gap {
    /// A shard's events after `from`, up to and including `to`.
    pub(super) async fn events(
        &mut self,
        storage: &Storage,
        shard: u32,
        (from, to): (Position, Position),
    ) -> Result<&[GapEvent], ResumeError> {
        if from >= to {
            return Ok(&[]);
        }
        let empty = || ShardGap { from, through: from, events: Vec::new(), bytes: 0 };
        let gap = self.0.entry(shard).or_insert_with(empty);
        if from < gap.from {
            *gap = empty();
        }
        gap.extend(storage, shard, to).await?;
        let index = |position| gap.events.partition_point(|event| event.at <= position);
        Ok(&gap.events[index(from)..index(to)])
    }
}

impl ShardGap {
    async fn extend(&mut self, storage: &Storage, shard: u32, to: Position) -> Result<(), ResumeError> {
        while self.through < to {
            if self.events.len() > EVENTS_MAX || self.bytes > BYTES_MAX {
                return Err(ResumeError::Invalid(ResumeOutcome::TooFarBehind));
            }
            let mut newest = storage.changed(shard);
            let is_visible = *newest.borrow() >= to;
            let changes = match storage.follow(shard, self.through, PAGE_SIZE).await {
                Ok(changes) => changes,
                Err(ChangeStreamError::TooOld { .. }) => return Err(uncertain()),
                Err(ChangeStreamError::Read(error)) => return Err(storage_unavailable(error).into()),
            };
            if changes.is_empty() && is_visible {
                self.through = to;
            } else if changes.is_empty() {
                // The store reports no changes from memory, which may lack another process's latest commits.
                if !matches!(timeout(VISIBLE_TIMEOUT, newest.wait_for(|at| *at >= to)).await, Ok(Ok(_))) {
                    return Err(storage_unavailable(StorageError::Busy).into());
                }
            }
            for (at, change) in changes {
                self.through = at;
                let Some(Change::Event(event)) = change else { continue };
                self.bytes += event.d.get().len();
                let effect = Effect::of(&event);
                let slot = Arc::new(Slot::new(Entry { lsn: 1, body: dispatch(event, Some((shard, at))) }));
                self.events.push(GapEvent { at, topic: Topic::of(&slot.entry().body), slot, effect });
            }
        }
        Ok(())
    }
}
