//! Chooses which threads stay threads if the guild has no room for all: the newest, which people may still continue.

use std::collections::BTreeSet;

use seawall_chat::id::Id;
use seawall_chat::import::{CHANNEL_THREADS_MAX, GUILD_THREADS_MAX};

use super::outline::Channel;

#[derive(Default)]
pub(super) struct NewestThreads {
    /// Of the channel that is being read.
    in_channel: BTreeSet<Id>,
    /// Each with the index of its channel.
    in_guild: BTreeSet<(Id, usize)>,
}

impl NewestThreads {
    pub(super) fn add(&mut self, thread: Id) {
        keep_largest(&mut self.in_channel, thread, CHANNEL_THREADS_MAX);
    }

    pub(super) fn end_channel(&mut self, index: usize) {
        for thread in std::mem::take(&mut self.in_channel) {
            keep_largest(&mut self.in_guild, (thread, index), GUILD_THREADS_MAX);
        }
    }

    pub(super) fn assign(self, channels: &mut [Channel]) {
        for (thread, index) in self.in_guild {
            channels[index].threads.insert(thread);
        }
    }
}

fn keep_largest<T: Ord>(set: &mut BTreeSet<T>, value: T, max: usize) {
    set.insert(value);
    if set.len() > max {
        set.pop_first();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_threads_give_way_in_a_channel_and_in_the_guild() {
        let times = [10_000..14_100, 0..4000, 0..4000, 0..4000, 0..4000];
        let mut newest = NewestThreads::default();
        for (index, times) in times.into_iter().enumerate() {
            times.for_each(|time| newest.add(Id(time)));
            newest.end_channel(index);
        }

        let mut channels = <[Channel; 5]>::default();
        newest.assign(&mut channels);
        let oldest = channels.map(|channel| channel.threads.first().unwrap().0);
        assert_eq!(oldest, [10_100, 1000, 1000, 1000, 1000]);
    }
}
