//! The newest page of each channel that is being read.
//!
//! A client may just have written through another process, so notifications come too late to keep a page current.
//! Every hit therefore asks the primary whether the channel has had an event since: one short read, in place of a
//! hundred rows and their reactions. Outside the shard's home it asks the region's standby. If the store does not
//! respond, the page is served as stale.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_policy::Mono;
use seawall_store::{Event, Position};

use crate::id::Id;
use crate::model::Message;
use crate::storage::{ChannelLocation, PAGE_MAX, Page, Storage, StorageError};

/// How long after the store last confirmed a page it may be served.
pub(crate) const TTL: Duration = Duration::from_secs(30);
/// Capacity, by estimated size: about 600 pages of 50 short messages.
const BYTES_MAX: u64 = 32 << 20;
const PAGES_ESTIMATE: usize = 256;
/// A page with more reactions is not cached.
const REACTIONS_MAX: u64 = 1000;

pub(in crate::storage) struct HotPages(Cache<Id, Arc<HotPage>, BySize>);

struct HotPage {
    /// Newest first. `me` in their reactions is meaningless.
    messages: Vec<Message>,
    /// The limit that it was read with.
    limit: u32,
    /// Each reaction's message, emoji and user.
    reactions: HashSet<(Id, String, Id)>,
    /// The position up to which it is current, and when the store said so.
    confirmed: Mutex<(Position, Mono)>,
    /// The users that have read it, if it is a DM. Their access cannot be checked without the store.
    readers: Mutex<HashSet<Id>>,
}

#[derive(Clone)]
struct BySize;

impl Weighter<Id, Arc<HotPage>> for BySize {
    fn weight(&self, _: &Id, page: &Arc<HotPage>) -> u64 {
        let replied_to = page.messages.iter().filter_map(|message| message.referenced_message.as_deref());
        let size = |message: &Message| {
            // A parsed JSON value takes several times the space of its text.
            let rich =
                message.embeds.iter().chain(&message.components).map(|part| 4 * part.to_string().len());
            1024 + message.content.len() + 256 * message.mentions.len() + rich.sum::<usize>()
        };
        (512 + 256 * page.reactions.len() + page.messages.iter().chain(replied_to).map(size).sum::<usize>())
            as u64
    }
}

impl HotPages {
    pub(in crate::storage) fn new() -> HotPages {
        HotPages(Cache::with_weighter(PAGES_ESTIMATE, BYTES_MAX, BySize))
    }

    pub(in crate::storage) fn clear(&self) {
        self.0.clear();
    }

    fn get(&self, channel: Id, now: Mono) -> Option<Arc<HotPage>> {
        self.0.get(&channel).filter(|page| now.since(page.confirmed().1) < TTL)
    }
}

impl HotPage {
    fn confirmed(&self) -> (Position, Mono) {
        *self.confirmed.lock()
    }

    fn covers(&self, limit: u32) -> bool {
        limit <= self.limit || self.messages.len() < self.limit as usize
    }

    fn view(&self, location: ChannelLocation, limit: u32, reader: Id) -> Vec<Message> {
        if location == ChannelLocation::Direct {
            self.readers.lock().insert(reader);
        }
        let mut messages = Vec::from_iter(self.messages.iter().take(limit as usize).cloned());
        for message in &mut messages {
            for reaction in &mut message.reactions {
                reaction.me = self.reactions.contains(&(message.id, reaction.emoji.name.clone(), reader));
            }
        }
        messages
    }
}

impl Storage {
    /// The newest page of [`Storage::messages`], and whether it is stale. A stale page may be shorter than `limit`.
    pub async fn newest_messages(
        &self,
        location: ChannelLocation,
        channel: Id,
        limit: u32,
        reader: Id,
    ) -> Result<(Vec<Message>, bool), StorageError> {
        let (limit, now) = (limit.min(PAGE_MAX), self.clock.now());
        let mut cached = self.hot.get(channel, now);
        let current = async {
            if let Some(page) = cached.as_ref().filter(|page| page.covers(limit)) {
                let subject = (location.hk(channel), location.guild().unwrap_or(channel));
                let (from, freshness) = (page.confirmed().0, self.shards.of(subject.0).freshness_local());
                if let Some(at) = self.unchanged_until(subject, from, freshness, concerns(channel)).await? {
                    *page.confirmed.lock() = (at, now);
                    self.lookups.count("messages", "hit");
                    return Ok(self.with_fresh_urls(page.view(location, limit, reader)));
                }
                self.hot.0.remove(&channel);
                cached = None;
            }
            self.lookups.count("messages", "miss");
            self.load_page(location, channel, limit, reader).await
        };
        match (current.await, cached) {
            (Err(error), Some(page)) if error.is_unresponsive() => {
                self.lookups.count("messages", "stale");
                Ok((self.with_fresh_urls(page.view(location, limit, reader)), true))
            }
            (result, _) => Ok((result?, false)),
        }
    }

    /// The cached page of a DM, if `reader` has been allowed to read it. For when the store does not respond.
    pub fn stale_direct_messages(&self, channel: Id, limit: u32, reader: Id) -> Option<Vec<Message>> {
        let page = self.hot.get(channel, self.clock.now())?;
        let has_read = page.readers.lock().contains(&reader);
        has_read.then(|| {
            self.lookups.count("messages", "stale");
            self.with_fresh_urls(page.view(ChannelLocation::Direct, limit, reader))
        })
    }

    /// Frees the expired pages, which may hold messages that have been erased since.
    pub(in crate::storage) fn expire_pages(&self) {
        let now = self.clock.now();
        self.hot.0.retain(|_, page| now.since(page.confirmed().1) < TTL);
    }

    async fn load_page(
        &self,
        location: ChannelLocation,
        channel: Id,
        limit: u32,
        reader: Id,
    ) -> Result<Vec<Message>, StorageError> {
        let now = self.clock.now();
        let (messages, at) = self.messages_at(location, channel, Page::Newest, limit, reader).await?;
        let count: u64 = messages.iter().flat_map(|message| &message.reactions).map(|r| r.count).sum();
        let reactions = match (messages.last(), count) {
            (Some(oldest), 1..=REACTIONS_MAX) => {
                self.reactions_since(location, channel, oldest.id, count).await?
            }
            (_, 0) => HashSet::new(),
            _ => return Ok(messages),
        };
        // The rest is in the history tier.
        let lacks_reactions = (reactions.len() as u64) < count;
        if lacks_reactions || messages.iter().any(|message| message.is_reference_unavailable) {
            return Ok(messages);
        }

        // A reaction that changed between the two reads has an event after `at`, so this page is never a hit.
        let page = HotPage {
            messages: messages.clone(),
            limit,
            reactions,
            confirmed: Mutex::new((at, now)),
            readers: Mutex::new(HashSet::from_iter(location.guild().is_none().then_some(reader))),
        };
        self.hot.0.insert(channel, Arc::new(page));
        Ok(messages)
    }
}

/// Every event about a channel's messages has the channel's id in its JSON.
fn concerns(channel: Id) -> impl Fn(&Event) -> bool {
    let id = channel.to_string();
    move |event| str::from_utf8(&event.body).map_or(true, |body| body.contains(&id))
}
