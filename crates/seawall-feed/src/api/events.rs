//! What happens to somebody while they look: server-sent events, which every browser comes back for by itself.
//!
//! | event | data |
//! |---|---|
//! | `here` | `{}`: the stream has begun |
//! | `posts` | `{"new": N}`: so many posts have come since then |
//! | `notice` | a notice |
//!
//! Every event has an id that says where its reader is. Whoever comes back with it misses no notice, and is told of posts
//! as if they had never been away.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::unfold;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName};
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use serde_json::json;
use tokio::sync::watch;

use super::{Api, Call};
use crate::id::Id;
use crate::model::Notice;

/// What a browser sends when it comes back.
const LAST: HeaderName = HeaderName::from_static("last-event-id");
/// A sign of life, so that nobody between closes a quiet connection.
const QUIET_MAX: Duration = Duration::from_secs(15);
/// Notices read at once, and remembered as told.
const NOTICES: usize = 50;
/// So much later than it began a notice may come, in milliseconds.
const LATE_MAX_MS: i64 = 30_000;
/// How long looking something up may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// Where somebody is in their events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    /// Posts after this are new, in seconds since 1970.
    since: u32,
    /// The newest notice told.
    notice: i64,
}

impl Place {
    fn parse(text: &str) -> Option<Place> {
        let (since, notice) = text.split_once('-')?;
        Some(Place { since: since.parse().ok()?, notice: notice.parse().ok()? })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.since, self.notice)
    }
}

/// One listener.
struct Listener {
    api: Arc<Api>,
    user: Id,
    news: watch::Receiver<()>,
    place: Place,
    /// From here on notices are looked for. Jobs end in another order than they began, so this is a while ago.
    from: i64,
    /// Notices of that while that were told, or were there before.
    known: VecDeque<i64>,
    /// How many new posts were told.
    told: u32,
    is_first: bool,
    /// It comes back and says what it heard last; else what there is by now is nothing new.
    knows_last: bool,
}

pub(super) async fn events(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let call = Call::new(&api, request)?;
    let user = call.user().await?;
    Ok(listen(&api, user, call.headers(), None))
}

/// The stream of somebody's events, after the last one they know: by what a browser sends when it comes back by itself,
/// or else by `last`.
pub(crate) fn listen(api: &Arc<Api>, user: Id, headers: &HeaderMap, last: Option<&str>) -> Response {
    let last = headers.get(LAST).and_then(|last| last.to_str().ok()).or(last).and_then(Place::parse);
    let parts = api.service.parts();
    let now = parts.clock.wall().0;
    let listener = Listener {
        api: api.clone(),
        user,
        news: parts.cache.of(user).listen(user),
        place: last.unwrap_or(Place {
            since: u32::try_from(now / 1000).unwrap_or(u32::MAX),
            // Ids of notices begin with the time in milliseconds.
            notice: now << 20,
        }),
        from: last.map_or((now - LATE_MAX_MS) << 20, |last| last.notice),
        known: VecDeque::new(),
        told: 0,
        is_first: true,
        knows_last: last.is_some(),
    };
    let stream = unfold(listener, |mut listener| async move {
        let text = listener.next().await?;
        Some((Ok::<_, std::convert::Infallible>(Bytes::from(text)), listener))
    });
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-store")];
    (headers, Body::from_stream(stream)).into_response()
}

impl Listener {
    /// Something to send; nothing once the system stops.
    async fn next(&mut self) -> Option<String> {
        if std::mem::take(&mut self.is_first) {
            if !self.knows_last {
                self.notices().await;
            }
            // At once, so that a browser knows that it is connected.
            return Some(format!("retry: 2000\nid: {}\nevent: here\ndata: {{}}\n\n", self.place));
        }
        loop {
            self.news.borrow_and_update();
            let text = self.news().await;
            if !text.is_empty() {
                return Some(text);
            }
            tokio::select! {
                changed = self.news.changed() => changed.ok()?,
                _ = self.api.tasks.stopping() => return None,
                () = tokio::time::sleep(QUIET_MAX) => return Some(":\n\n".to_owned()),
            }
        }
    }

    async fn news(&mut self) -> String {
        let parts = self.api.service.parts();
        let mut text = String::new();
        let new = parts.cache.of(self.user).newer(self.user, self.place.since);
        // A feed that was made anew has them already.
        self.told = self.told.min(new);
        if new > self.told {
            self.told = new;
            text.push_str(&format!("id: {}\nevent: posts\ndata: {}\n\n", self.place, json!({ "new": new })));
        }
        for notice in self.notices().await {
            // Our own types serialise, on one line.
            let data = serde_json::to_string(&notice).unwrap_or_default();
            self.place.notice = self.place.notice.max(number(&notice));
            text.push_str(&format!("id: {}\nevent: notice\ndata: {data}\n\n", self.place));
        }
        text
    }

    /// Notices that were not told yet.
    async fn notices(&mut self) -> Vec<Notice> {
        let parts = self.api.service.parts();
        let deadline = Deadline::after(parts.clock.now(), PATIENCE);
        let while_ago = (parts.clock.wall().0 - LATE_MAX_MS) << 20;
        let mut new = Vec::new();
        // To the end of those that are kept, or to the deadline: nobody wakes a listener for what is there already.
        loop {
            let (found, next) =
                match self.api.service.notices_since(self.user, self.from, NOTICES, deadline).await {
                    Ok(page) => page,
                    Err(refusal) => {
                        tracing::debug!(user = %self.user, %refusal, "notices have to wait");
                        break;
                    }
                };
            new.extend(found.into_iter().filter(|notice| !self.known.contains(&number(notice))));
            self.from = next.unwrap_or(self.from.max(while_ago));
            if next.is_none() {
                break;
            }
        }
        self.known.extend(new.iter().map(number));
        let over = self.known.len().saturating_sub(2 * NOTICES);
        self.known.drain(..over);
        new
    }
}

/// A notice's id, which rises with time.
fn number(notice: &Notice) -> i64 {
    notice.id.parse().unwrap_or(i64::MAX)
}
