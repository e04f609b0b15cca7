//! Keeps an entry of the cache current with one blocking query, however many clients wait for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Agent;
use super::cache::{Entry, Snapshot, Watch};
use super::upstream::Secret;

/// Entries that are kept current at once. Each takes a connection to a server.
pub(super) const WATCHES_MAX: usize = 1024;
/// How long the servers hold each query, and so how long it outlives its last client, or its token.
const WAIT: Duration = Duration::from_secs(60);
/// Minimum time between two queries for one entry.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Bounds of the pause after a failure. It ends early when the servers are back.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

impl Agent {
    /// Keeps `entry` current for `time`, and for as long as clients wait on it. It is read at least once. Returns false
    /// at [`WATCHES_MAX`].
    pub(super) fn watch(self: &Arc<Self>, entry: &Arc<Entry>, token: &Secret, time: Duration) -> bool {
        if !time.is_zero() {
            entry.wanted_until.fetch_max(self.local.wall().0 + time.as_millis() as i64, Ordering::Relaxed);
        }
        let (mut permit, mut is_running) = (None, true);
        entry.contents.send_if_modified(|contents| {
            if !contents.watch.is_running() {
                permit = self.watches.try_acquire_owned().ok();
                is_running = permit.is_some();
                contents.watch = if is_running { Watch::Starting } else { Watch::Idle };
            }
            false
        });
        if let Some(permit) = permit {
            let (agent, entry, token) = (self.clone(), entry.clone(), token.clone());
            self.spawn("agent watch", async move {
                agent.follow(&entry, &token).await;
                drop(permit);
            });
        }
        is_running
    }

    async fn follow(&self, entry: &Entry, token: &Secret) {
        let (path, mut index) = (&entry.key.path, 0);
        let separator = if path.contains('?') { '&' } else { '?' };
        loop {
            let result = match index {
                0 => self.upstream.get(token, path).await,
                _ => {
                    self.upstream
                        .wait(
                            token,
                            &format!("{path}{separator}index={index}&wait={}s", WAIT.as_secs()),
                            WAIT,
                        )
                        .await
                }
            };
            match result.map(Snapshot::new) {
                Ok(snapshot) => {
                    self.cache.store(entry, &snapshot, true, self.local.wall());
                    index = snapshot.index;
                    if !snapshot.is_result() || index == 0 {
                        return entry
                            .contents
                            .send_modify(|contents| contents.watch = Watch::Refused(snapshot));
                    }
                    if self.stop_if_unwanted(entry) {
                        return;
                    }
                    tokio::time::sleep(PAUSE_MIN).await;
                }
                Err(error) => {
                    index = 0;
                    entry.contents.send_modify(|contents| contents.watch = Watch::Failing(error));
                    let (shortest, longest) = RETRY_PAUSE;
                    tokio::time::sleep(shortest).await;
                    drop(tokio::time::timeout(longest, self.upstream.until_away(false)).await);
                    if self.stop_if_unwanted(entry) {
                        return;
                    }
                }
            }
        }
    }

    /// Decides under the entry's lock, so a client that arrives now either counts or starts a new query.
    fn stop_if_unwanted(&self, entry: &Entry) -> bool {
        entry.contents.send_if_modified(|contents| {
            let is_wanted = entry.contents.receiver_count() > 0
                || self.local.wall().0 < entry.wanted_until.load(Ordering::Relaxed);
            if !is_wanted {
                contents.watch = Watch::Idle;
            }
            !is_wanted
        })
    }
}
