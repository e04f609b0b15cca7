//! The posts that are being read from the graph. When a popular post changes, one request reads it and the others wait.

use std::collections::HashMap;
use std::collections::hash_map::Entry::Vacant;
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::DefaultHashBuilder;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::cache::message::Entry;
use crate::id::Id;

/// How long a request waits for another's read, which may include posts on a slow shard.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// A post and its sharer.
pub(super) type PostKey = (Id, Option<Id>);

pub(super) fn key_of(entry: &Entry) -> PostKey {
    (entry.post, entry.shared_by)
}

/// Each channel closes when its read ends.
#[derive(Default)]
pub(super) struct Fetches(Mutex<HashMap<PostKey, watch::Receiver<()>, DefaultHashBuilder>>);

/// A running read. It ends when dropped, whatever its outcome.
pub(super) struct Fetch<'a> {
    fetches: &'a Fetches,
    keys: Vec<PostKey>,
    _open: watch::Sender<()>,
}

impl Fetches {
    /// Registers a read of `entries`, except for those that already have one.
    pub(super) fn begin(&self, entries: &[Entry]) -> Option<Fetch<'_>> {
        if entries.is_empty() {
            return None;
        }
        let (open, mut all) = (watch::Sender::new(()), self.0.lock());
        let mut keys = Vec::with_capacity(entries.len());
        for key in entries.iter().map(key_of) {
            if let Vacant(slot) = all.entry(key) {
                slot.insert(open.subscribe());
                keys.push(key);
            }
        }
        Some(Fetch { fetches: self, keys, _open: open })
    }

    /// If any of `entries` is being read, returns a future that waits for those reads, up to [`WAIT_MAX`].
    pub(super) fn running<'a, I: Iterator<Item = &'a Entry>>(
        &self,
        entries: I,
    ) -> Option<impl Future<Output = ()> + use<I>> {
        let reads = Vec::from_iter(entries.filter_map(|entry| self.0.lock().get(&key_of(entry)).cloned()));
        (!reads.is_empty()).then_some(async move {
            let all = async move {
                for mut read in reads {
                    drop(read.changed().await);
                }
            };
            drop(timeout(WAIT_MAX, all).await);
        })
    }
}

impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        let mut all = self.fetches.0.lock();
        self.keys.iter().for_each(|key| drop(all.remove(key)));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::id::id;
    use crate::time::Timestamp;

    fn entries(posts: &[u64]) -> Vec<Entry> {
        posts.iter().map(|post| Entry::new(id(*post), id(1), None, Timestamp::default())).collect()
    }

    #[tokio::test]
    async fn waiter_continues_when_the_first_read_of_each_post_has_ended() {
        let (fetches, page) = (Fetches::default(), entries(&[10, 11, 12]));
        assert!(fetches.running(page.iter()).is_none());
        let [first, second, repeated] =
            [&[10][..], &[10, 11], &[11]].map(|posts| fetches.begin(&entries(posts)));
        assert!(fetches.running(page[2..].iter()).is_none());

        let mut waiting = pin!(fetches.running(page.iter()).unwrap());
        drop(second);
        assert_eq!(waiting.as_mut().now_or_never(), None);
        assert!(fetches.running(page[..1].iter()).is_some(), "the first read still has this post");
        drop(first);
        assert_eq!(waiting.now_or_never(), Some(()));
        drop(repeated);
        assert!(fetches.0.lock().is_empty());
    }

    #[tokio::test]
    async fn waiter_gives_up_on_a_slow_read() {
        let (fetches, page) = (Fetches::default(), entries(&[10]));
        let _slow = fetches.begin(&page);
        assert!(timeout(Duration::from_secs(60), fetches.running(page.iter()).unwrap()).await.is_ok());
    }
}
