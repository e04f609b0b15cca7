//! The guilds and users whose typing and presence a gateway wants.
//!
//! The set is a bitmap of hashed ids, so an owner needs the same memory for any gateway, and a change of owner needs
//! no hand-over. A collision only sends an event that the gateway drops. Bits cannot be cleared one by one, so they
//! expire instead, unless they are renewed.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::FeedItem;
use super::limits::SUBSCRIBE_WAIT;
use crate::event::Audience;
use crate::id::Id;

/// 32 KiB. A gateway with 20,000 ids receives 7 % of the others' events.
const HASH_BITS: u32 = 18;
const BITMAP_BYTES: usize = 1 << (HASH_BITS - 3);

/// An id's byte in a bitmap, and its bit in that byte.
fn slot(id: Id) -> (usize, u8) {
    let hash = id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - HASH_BITS);
    ((hash >> 3) as usize, 1 << (hash & 7))
}

/// One version of a gateway's interest, as an owner holds it.
#[derive(Clone)]
pub(super) struct Filter {
    pub(super) version: u64,
    /// `None`, for the owner's own gateway, covers everything.
    bitmap: Option<Bytes>,
}

impl Filter {
    pub(super) const ALL: Filter = Filter { version: 0, bitmap: None };
    pub(super) const NONE: Filter = Filter { version: 0, bitmap: Some(Bytes::new()) };

    /// The inverse of [`Interest::encode`].
    pub(super) fn decode(body: Bytes) -> Option<Filter> {
        let (version, bitmap) = body.split_first_chunk()?;
        let filter = Filter { version: u64::from_be_bytes(*version), bitmap: Some(body.slice_ref(bitmap)) };
        (bitmap.len() == BITMAP_BYTES).then_some(filter)
    }

    pub(super) fn covers(&self, id: Id) -> bool {
        let (byte, bit) = slot(id);
        self.bitmap.as_ref().is_none_or(|bitmap| bitmap.get(byte).is_some_and(|bits| bits & bit != 0))
    }

    pub(super) fn covers_item(&self, item: &FeedItem) -> bool {
        match item {
            FeedItem::Ephemeral(event) => match &event.to {
                Audience::Guild(guild) | Audience::Channel { guild, .. } => self.covers(*guild),
                Audience::Users(users) => users.iter().any(|user| self.covers(*user)),
            },
            // The owner's own process learns of its commits at once.
            FeedItem::GuildChanged(guild) => self.bitmap.is_some() && self.covers(*guild),
            _ => false,
        }
    }
}

/// A gateway's interest.
pub struct Interest {
    bitmaps: Mutex<Bitmaps>,
    version: watch::Sender<u64>,
    /// For each connected owner, the last version whose presences the gateway has applied.
    confirmed: watch::Sender<HashMap<u32, u64>>,
}

struct Bitmaps {
    all: Vec<u8>,
    /// The ids added since the last renewal.
    recent: Vec<u8>,
}

impl Interest {
    /// An interest in nothing.
    #[must_use]
    pub fn none() -> Interest {
        Interest::filled(0)
    }

    pub(super) fn everything() -> Interest {
        Interest::filled(u8::MAX)
    }

    fn filled(bits: u8) -> Interest {
        let bitmaps = Mutex::new(Bitmaps { all: vec![bits; BITMAP_BYTES], recent: vec![0; BITMAP_BYTES] });
        Interest { bitmaps, version: watch::Sender::new(1), confirmed: watch::Sender::default() }
    }

    /// Adds guilds or users. They stay until the second call of [`Interest::expire`].
    pub fn add(&self, ids: impl IntoIterator<Item = Id>) {
        let (mut bitmaps, mut has_grown) = (self.lock(), false);
        for (byte, bit) in ids.into_iter().map(slot) {
            has_grown |= bitmaps.all[byte] & bit == 0;
            bitmaps.all[byte] |= bit;
            bitmaps.recent[byte] |= bit;
        }
        if has_grown {
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Removes the ids that were not added since the previous call.
    pub fn expire(&self) {
        let mut bitmaps = self.lock();
        let recent = std::mem::replace(&mut bitmaps.recent, vec![0; BITMAP_BYTES]);
        if std::mem::replace(&mut bitmaps.all, recent) != bitmaps.all {
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Waits briefly until the connected owners serve everything added so far.
    pub async fn until_confirmed(&self) {
        let (version, mut confirmed) = (*self.version.borrow(), self.confirmed.subscribe());
        let is_confirmed =
            confirmed.wait_for(|owners| owners.values().all(|confirmed| *confirmed >= version));
        drop(tokio::time::timeout(SUBSCRIBE_WAIT, is_confirmed).await);
    }

    /// Call it for each [`FeedItem::Subscribed`], after applying the items before it.
    pub fn confirm(&self, owner: u32, version: u64) {
        self.confirmed.send_modify(|owners| _ = owners.entry(owner).and_modify(|known| *known = version));
    }

    pub(super) fn set_connected(&self, owner: u32, is_connected: bool) {
        self.confirmed.send_modify(|owners| {
            _ = if is_connected { owners.insert(owner, 0) } else { owners.remove(&owner) };
        });
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    pub(super) fn encode(&self) -> Bytes {
        let bitmaps = self.lock();
        [self.version.borrow().to_be_bytes().as_slice(), &bitmaps.all].concat().into()
    }

    fn lock(&self) -> MutexGuard<'_, Bitmaps> {
        self.bitmaps.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_expire_unless_they_are_renewed() {
        let interest = Interest::none();
        let covered = || [1, 2, 3].map(|id| Filter::decode(interest.encode()).unwrap().covers(Id(id)));
        interest.add([Id(1), Id(2)]);
        interest.expire();
        assert_eq!(covered(), [true, true, false]);
        interest.add([Id(2)]);
        interest.expire();
        assert_eq!(covered(), [false, true, false]);
    }
}
