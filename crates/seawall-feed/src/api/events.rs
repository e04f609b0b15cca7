//! Live updates for a user, as server-sent events. Browsers reconnect automatically.
//!
//! | event | data |
//! |---|---|
//! | `here` | `{}`: the stream has started |
//! | `posts` | `{"new": N}`: N posts have arrived since it started |
//! | `notice` | a notification |
//!
//! Each event's id encodes the stream position. A client that reconnects with it misses no notifications and
//! gets the same post count as if it had stayed connected.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::unfold;
use http::HeaderName;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use serde_json::json;
use tokio::sync::watch;

use super::{Api, ApiCall};
use crate::error::FeedError;
use crate::id::Id;
use crate::model::Notification;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Idle time before a keep-alive comment, so that proxies do not close the connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Notifications read per query. Twice as many ids are remembered as sent.
const BATCH_SIZE: usize = 50;
/// How long after its id was assigned a notification may be stored, in milliseconds.
const LAG_MAX_MS: i64 = 30_000;
/// Timeout for reading notifications.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StreamPosition {
    /// Posts after this time are new, in Unix seconds.
    since: u32,
    /// Id of the newest notification sent.
    notification_id: i64,
}

impl StreamPosition {
    fn parse(text: &str) -> Option<StreamPosition> {
        let (since, notification_id) = text.split_once('-')?;
        Some(StreamPosition { since: since.parse().ok()?, notification_id: notification_id.parse().ok()? })
    }
}

impl fmt::Display for StreamPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.since, self.notification_id)
    }
}

struct EventStream {
    api: Arc<Api>,
    user: Id,
    /// The stream ends with this token.
    token: String,
    updates: watch::Receiver<()>,
    position: StreamPosition,
    /// Notifications are read after this id. It lags behind the present because jobs finish out of order.
    scan_from: i64,
    /// Ids in that window that were already sent or predate the stream.
    seen: VecDeque<i64>,
    sent_post_count: u32,
    is_first: bool,
    /// The client reconnected with a position. Otherwise existing notifications are skipped.
    is_resumed: bool,
}

pub(super) async fn events(call: ApiCall) -> Result<Response, Problem> {
    let user = call.require_user().await?;
    Ok(event_stream(&call, user, call.token(), None))
}

/// Streams a user's events, resuming after the `Last-Event-ID` header or else after `last`.
pub(crate) fn event_stream(call: &ApiCall, user: Id, token: &str, last: Option<&str>) -> Response {
    let header = call.headers().get(LAST_EVENT_ID).and_then(|last| last.to_str().ok());
    let last = header.or(last).and_then(StreamPosition::parse);
    let deps = call.service().deps();
    let now = deps.clock.wall().0;
    let state = EventStream {
        api: call.api.clone(),
        user,
        token: token.to_owned(),
        updates: deps.cache.subscribe(user),
        position: last.unwrap_or(StreamPosition {
            since: u32::try_from(now / 1000).unwrap_or(u32::MAX),
            // The high bits of a notification id are its time in milliseconds.
            notification_id: now << 20,
        }),
        scan_from: last.map_or((now - LAG_MAX_MS) << 20, |last| last.notification_id),
        seen: VecDeque::new(),
        sent_post_count: 0,
        is_first: true,
        is_resumed: last.is_some(),
    };
    let stream = unfold(state, |mut state| async move {
        let text = state.next().await?;
        Some((Ok::<_, std::convert::Infallible>(Bytes::from(text)), state))
    });
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-store")];
    (headers, Body::from_stream(stream)).into_response()
}

impl EventStream {
    /// Returns the next chunk to send, or `None` on shutdown or revocation.
    async fn next(&mut self) -> Option<String> {
        if std::mem::take(&mut self.is_first) {
            if !self.is_resumed {
                self.new_notifications().await;
            }
            // Send at once, so the browser knows that it is connected.
            return Some(format!("retry: 2000\nid: {}\nevent: here\ndata: {{}}\n\n", self.position));
        }
        loop {
            self.updates.borrow_and_update();
            // A revocation closes `updates`, unless it came just before the subscription or did not reach this process.
            if let Err(FeedError::Unauthenticated | FeedError::Suspended) =
                self.api.service.authenticate(&self.token).await
            {
                return None;
            }
            let text = self.pending_events().await;
            if !text.is_empty() {
                return Some(text);
            }
            tokio::select! {
                changed = self.updates.changed() => changed.ok()?,
                _ = self.api.tasks.stopping() => return None,
                () = tokio::time::sleep(KEEP_ALIVE_INTERVAL) => return Some(":\n\n".to_owned()),
            }
        }
    }

    async fn pending_events(&mut self) -> String {
        let deps = self.api.service.deps();
        let mut text = String::new();
        let new_posts = deps.cache.count_newer(self.user, self.position.since);
        // A rebuilt feed already includes them, so the count can drop.
        self.sent_post_count = self.sent_post_count.min(new_posts);
        if new_posts > self.sent_post_count {
            self.sent_post_count = new_posts;
            let data = json!({ "new": new_posts });
            text.push_str(&format!("id: {}\nevent: posts\ndata: {data}\n\n", self.position));
        }
        for notification in self.new_notifications().await {
            // Serialising our own types cannot fail and yields a single line.
            let data = serde_json::to_string(&notification).unwrap_or_default();
            self.position.notification_id = self.position.notification_id.max(numeric_id(&notification));
            text.push_str(&format!("id: {}\nevent: notice\ndata: {data}\n\n", self.position));
        }
        text
    }

    /// Returns the notifications not yet sent.
    async fn new_notifications(&mut self) -> Vec<Notification> {
        let deps = self.api.service.deps();
        let deadline = Deadline::after(deps.clock.now(), TIMEOUT);
        let window_start = (deps.clock.wall().0 - LAG_MAX_MS) << 20;
        let mut unsent = Vec::new();
        // Read to the end or until the deadline: already stored notifications trigger no further wake-up.
        loop {
            let page = self.api.service.notifications_since(self.user, self.scan_from, BATCH_SIZE, deadline);
            let (found, next) = match page.await {
                Ok(page) => page,
                Err(error) => {
                    tracing::debug!(user = %self.user, %error, "cannot read notifications; will retry");
                    break;
                }
            };
            unsent.extend(found.into_iter().filter(|found| !self.seen.contains(&numeric_id(found))));
            self.scan_from = next.unwrap_or(self.scan_from.max(window_start));
            if next.is_none() {
                break;
            }
        }
        self.seen.extend(unsent.iter().map(numeric_id));
        let excess = self.seen.len().saturating_sub(2 * BATCH_SIZE);
        self.seen.drain(..excess);
        unsent
    }
}

/// Returns a notification's id, which increases with time.
fn numeric_id(notification: &Notification) -> i64 {
    notification.id.parse().unwrap_or(i64::MAX)
}
