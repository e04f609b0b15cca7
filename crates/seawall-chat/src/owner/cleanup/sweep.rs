//! A sweep: one resumable pass over all channels that deletes the messages of a set of users.
//!
//! Messages have no index by author, which every new message would have to update, and a user may have written in
//! guilds that it has left. So a sweep visits every channel, and serves many users at once.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::{Mono, Wall};
use serde::{Deserialize, Serialize};

use super::{Job, JobResult, PURGE_MAX};
use crate::command::Purge;
use crate::id::Id;
use crate::storage::{ChannelLocation, MessageUsers, ReactionKey, ScanKey, Subject, progress_put};

/// Channels per read.
const CHANNELS_MAX: usize = 200;
/// Messages or reactions per read.
const ROWS_MAX: u32 = 1000;
/// How often progress is saved, which is the most work that a crash repeats.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// A sweep's saved state.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sweep {
    pub(super) users: BTreeMap<Id, Target>,
    /// In Unix milliseconds.
    pub(super) started_at: i64,
    /// The message ids to examine; both bounds are excluded.
    range: (Id, Id),
    /// The last channel that is complete.
    pub(super) after: ScanKey,
    /// The channel in progress, and its last message that is complete.
    within: Option<(Id, Id)>,
    #[serde(skip)]
    saved_at: Option<Mono>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Target {
    /// The version of the user's retention policy that the sweep applies; `None` for a deleted user.
    pub(super) policy: Option<Id>,
    /// For a deleted user: the last guild that is checked for its rows.
    pub(super) guilds_after: Option<ScanKey>,
    /// Messages deleted so far. A crash loses the count since the last save.
    pub(super) messages: u64,
}

impl Sweep {
    pub(super) fn new(users: BTreeMap<Id, Target>, range: (Id, Id), now: Wall) -> Sweep {
        Sweep { users, started_at: now.0, range, after: ScanKey::START, within: None, saved_at: None }
    }

    /// Saves the state under `name`, unless it was saved recently.
    pub(super) async fn checkpoint(&mut self, job: &mut Job, name: &str) -> JobResult {
        // Otherwise the segments that a sweep brings back could fill the shards before the mover's next pass.
        if let Some(tier) = job.term.storage.tier() {
            tier.wake_mover.notify_one();
        }

        job.throttle(0).await;
        let now = job.term.clock.now();
        if self.saved_at.is_none_or(|at| now.since(at) >= SAVE_INTERVAL) {
            self.saved_at = Some(now);
            let (hk, put) = progress_put(name, Some(self));
            job.write(hk, put).await?;
        }
        Ok(())
    }

    /// Deletes the saved state.
    pub(super) async fn end(job: &Job, name: &str) -> JobResult {
        let (hk, delete) = progress_put(name, None::<&Sweep>);
        job.write(hk, delete).await
    }

    /// Visits the remaining channels.
    pub(super) async fn run(&mut self, job: &mut Job, name: &str) -> JobResult {
        let has_deleted_users = self.users.keys().any(|user| self.is_deleted(*user));
        loop {
            let channels = job.term.storage.channels_after(self.after, CHANNELS_MAX).await?;
            if channels.is_empty() {
                return Ok(());
            }
            for (key, location) in channels {
                self.sweep_messages(job, name, location, key.id).await?;
                if has_deleted_users {
                    self.sweep_reactions(job, location, key.id).await?;
                }
                (self.after, self.within) = (key, None);
                self.checkpoint(job, name).await?;
            }
        }
    }

    fn is_deleted(&self, user: Id) -> bool {
        self.users.get(&user).is_some_and(|target| target.policy.is_none())
    }

    async fn sweep_messages(
        &mut self,
        job: &mut Job,
        name: &str,
        location: ChannelLocation,
        channel: Id,
    ) -> JobResult {
        let mut after = self.within.filter(|(id, _)| *id == channel).map_or(self.range.0, |(_, after)| after);
        loop {
            let page =
                job.term.storage.message_users(location, channel, (after, self.range.1), ROWS_MAX).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = last.id;
            let (own, others): (Vec<_>, Vec<_>) =
                page.iter().partition(|m| self.users.contains_key(&m.author));
            for chunk in own.chunks(PURGE_MAX) {
                if !self.delete(job, location, channel, chunk).await? {
                    return Ok(());
                }
                self.checkpoint(job, name).await?;
            }
            // After the deletions, or the update of a reply would quote the deleted user's message.
            for message in others {
                let users =
                    message.mentions.iter().copied().filter(|id| self.is_deleted(*id)).collect::<Vec<_>>();
                if users.is_empty() {
                    continue;
                }
                if !job
                    .purge_in(location, channel, Purge::Mentions { channel, message: message.id, users })
                    .await?
                {
                    return Ok(());
                }
            }
            self.within = Some((channel, after));
            self.checkpoint(job, name).await?;
        }
    }

    /// Deletes messages, except those of users that have changed their policy since the sweep began. Returns false
    /// if the channel is gone.
    async fn delete(
        &mut self,
        job: &mut Job,
        location: ChannelLocation,
        channel: Id,
        messages: &[&MessageUsers],
    ) -> JobResult<bool> {
        let mut by_author: BTreeMap<Id, Vec<Id>> = BTreeMap::new();
        for message in messages {
            by_author.entry(message.author).or_default().push(message.id);
        }
        for (author, ids) in by_author {
            let Some(target) = self.users.get_mut(&author) else { continue };
            if target.policy.is_some()
                && target.policy
                    != job.term.storage.retention(Subject::User(author)).await?.map(|p| p.version)
            {
                self.users.remove(&author);
                continue;
            }
            let count = ids.len() as u64;
            if !job.purge_in(location, channel, Purge::Messages { channel, ids }).await? {
                return Ok(false);
            }
            target.messages += count;
        }
        Ok(true)
    }

    async fn sweep_reactions(&self, job: &mut Job, location: ChannelLocation, channel: Id) -> JobResult {
        let mut after = ReactionKey::default();
        loop {
            let found = job.term.storage.reactions_after(location, channel, after, ROWS_MAX).await?;
            let Some(mut page) = found else { return Ok(()) };
            after = page.next;
            page.keys.retain(|key| self.is_deleted(key.user));
            for keys in page.keys.chunks(PURGE_MAX) {
                if !job.purge_in(location, channel, Purge::Reactions { channel, keys: keys.to_vec() }).await?
                {
                    return Ok(());
                }
            }
            job.throttle(0).await;
        }
    }
}
