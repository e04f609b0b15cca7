//! Turns the pending rows that are due into outbox messages, or drops them if a session has received their messages.
//!
//! A connection alone proves nothing: a phone that goes to sleep keeps it until its heartbeats time out. So a row
//! waits until the session sends a heartbeat, is closed by its client, or loses its connection.

use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Wall;
use seawall_store::Op;

use super::Push;
use super::payload::Notification;
use super::sender::service_destination;
use crate::gateway::Connected;
use crate::storage::StorageError;
use crate::storage::push::Pending;

/// Rows processed at once, each with up to four reads and a write.
const ROWS_MAX: i64 = 64;

/// What the user's sessions show about a row.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Seen,
    /// Check again later, with this row.
    Unconfirmed(Pending),
    Offline,
}

/// Processes one page of rows. Returns the time until the next is due, if there is one.
pub(super) async fn step(push: &Push, shard: u32) -> Result<Option<Duration>, StorageError> {
    let mut rows = push.storage.push_pending(shard, ROWS_MAX).await?;
    let (now, Some(first)) = (push.host.clock.wall(), rows.first()) else { return Ok(None) };
    let wait = Duration::from_millis(first.due_at.0.abs_diff(now.0)).min(push.config.interval);
    rows.retain(|row| is_due(row.due_at, now, push.config.interval));
    if rows.is_empty() {
        return Ok(Some(wait));
    }
    let connected = push.connected(rows.iter().filter(|row| row.messages > 0).map(|row| row.user)).await;
    let results = join_all(rows.iter().map(|row| settle(push, shard, row, connected.get(&row.user), now)));
    results.await.into_iter().collect::<Result<(), _>>()?;
    Ok(Some(Duration::ZERO))
}

/// A row waits for one interval, so a much later time is from a clock that has since been set back.
fn is_due(due_at: Wall, now: Wall, interval: Duration) -> bool {
    due_at <= now || Duration::from_millis(due_at.0.abs_diff(now.0)) > interval * 2
}

/// `now` is from before `connected` was requested, so that no heartbeat seems later than it was.
fn judge(row: &Pending, connected: Option<&Connected>, now: Wall) -> Verdict {
    let Some(Connected { session, silent_ms, .. }) = connected else { return Verdict::Offline };
    let heard_at = Wall(now.0.saturating_sub(*silent_ms));
    let waiting = Pending { session: session.clone(), ..row.clone() };
    if heard_at > row.last_at {
        Verdict::Seen
    } else if heard_at > row.first_at {
        // Only the newest message is known to be later than the heartbeat.
        Verdict::Unconfirmed(Pending { messages: 1, first_at: row.last_at, ..waiting })
    } else {
        Verdict::Unconfirmed(waiting)
    }
}

async fn settle(
    push: &Push,
    shard: u32,
    row: &Pending,
    connected: Option<&Connected>,
    now: Wall,
) -> Result<(), StorageError> {
    let (storage, metrics) = (&push.storage, &push.metrics);
    let due_at = Wall(push.host.clock.wall().0 + push.config.interval.as_millis() as i64);
    let (next, counter) = match judge(row, connected, now) {
        _ if row.messages == 0 => (None, None),
        Verdict::Seen => (None, Some(&metrics.seen)),
        Verdict::Unconfirmed(next) => (Some(Pending { due_at, ..next }), Some(&metrics.postponed)),
        Verdict::Offline => match outbox_messages(push, row).await {
            Ok(None) => (None, Some(&metrics.seen)),
            Ok(Some(ops)) if ops.is_empty() => (None, None),
            Ok(Some(mut ops)) => {
                ops.push(row.replace(Some(Pending {
                    messages: 0,
                    session: String::new(),
                    due_at,
                    ..row.clone()
                })));
                storage.push_enqueue(row.hk(), ops).await?;
                metrics.notifications.inc();
                return Ok(());
            }
            // The user's shard is unavailable, which must not hold up the rows behind this one.
            Err(_) => (Some(Pending { due_at, ..row.clone() }), None),
        },
    };
    storage.push_commit(shard, vec![row.replace(next)]).await?;
    if let Some(counter) = counter {
        counter.inc();
    }
    Ok(())
}

/// Statements that enqueue the notification. `None` if the user has read the messages, or closed the session that got them.
async fn outbox_messages(push: &Push, row: &Pending) -> Result<Option<Vec<Op>>, StorageError> {
    // A session that has only lost its connection or its gateway keeps its record.
    if !row.session.is_empty() && push.storage.session(&row.session).await?.is_none() {
        return Ok(None);
    }
    let subscriptions = push.storage.subscriptions(row.user).await?;
    let enqueue = |destinations: &[&str], subscription| {
        push.outbox.enqueue(row.hk(), destinations, &Notification::encode(row, subscription), Duration::ZERO)
    };
    let mut ops = enqueue(&push.destinations.webhooks(), None);
    for subscription in subscriptions {
        ops.extend(enqueue(&[&service_destination(&subscription.origin)], Some(subscription.id)));
    }
    if ops.is_empty() {
        return Ok(Some(ops));
    }

    if push.storage.read_position(row.user, row.guild, row.channel).await? >= Some(row.message) {
        return Ok(None);
    }
    // The collector applies a guild's settings. Those for DMs are on the user's shard, for which it must not wait.
    if row.guild.is_none() {
        let stored = push.storage.notification_settings(row.user, None).await?;
        if !stored.settings.allows_direct(row.channel, row.last_at) {
            ops.clear();
        }
    }
    Ok(Some(ops))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Id;

    #[test]
    fn row_is_due_after_the_clock_is_set_back() {
        let due_at = Wall(10_000_000);
        for (seconds, expected) in [(1, true), (0, true), (-1, false), (-60, false), (-3_600, true)] {
            let now = Wall(due_at.0 + seconds * 1_000);
            assert_eq!(is_due(due_at, now, Duration::from_secs(60)), expected, "{seconds} s");
        }
    }

    #[test]
    fn a_heartbeat_confirms_only_the_messages_before_it() {
        let row = Pending {
            channel: Id(1),
            user: Id(2),
            guild: None,
            message: Id(3),
            messages: 5,
            first_at: Wall(100),
            last_at: Wall(200),
            session: String::new(),
            due_at: Wall(0),
        };
        let heard_at = |at: i64| {
            judge(
                &row,
                Some(&Connected { user: row.user, session: "s".into(), silent_ms: 300 - at }),
                Wall(300),
            )
        };
        let waiting = |messages, first_at| {
            Verdict::Unconfirmed(Pending { messages, first_at, session: "s".into(), ..row.clone() })
        };
        assert_eq!(judge(&row, None, Wall(300)), Verdict::Offline);
        assert_eq!(
            [100, 200, 201].map(heard_at),
            [waiting(5, Wall(100)), waiting(1, Wall(200)), Verdict::Seen]
        );
    }
}
