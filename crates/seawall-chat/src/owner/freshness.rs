//! Decides whether this process's copy of the guilds is current. That takes only the store, from which it reads the
//! events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::HeaderValue;
use seawall_cluster::STALE;
use seawall_cluster::lease::TTL;
use seawall_net::ops::Condition;
use seawall_policy::{Clock, Mono};
use seawall_store::Position;

use super::Client;

/// A process that has not been able to read any change stream for this long is not ready.
const SILENCE_MAX: Duration = TTL.saturating_mul(2);
const NOT_SILENT: u64 = u64::MAX;

/// Since when this process has been trying to read a shard's change stream, and when it was last up to date.
pub(super) struct Silence {
    clock: Arc<dyn Clock>,
    since: AtomicU64,
    /// A process that was frozen, or that hears of no commits, tries no read. Only this time shows that it is behind.
    confirmed_at: AtomicU64,
}

impl Silence {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Silence {
        let confirmed_at = AtomicU64::new(clock.now().0);
        Silence { clock, since: AtomicU64::new(NOT_SILENT), confirmed_at }
    }

    /// Has no effect if the silence has already begun.
    pub(super) fn begin(&self) {
        self.since.fetch_min(self.clock.coarse().0, Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        self.since.store(NOT_SILENT, Ordering::Relaxed);
    }

    /// Records that all events committed before `as_of` have been read.
    pub(super) fn confirm(&self, as_of: Mono) {
        self.confirmed_at.fetch_max(as_of.0, Ordering::Release);
    }

    fn is_unconfirmed(&self) -> bool {
        self.clock.coarse().since(Mono(self.confirmed_at.load(Ordering::Acquire))) > TTL
    }

    fn exceeds(&self, limit: Duration) -> bool {
        self.clock.coarse().since(Mono(self.since.load(Ordering::Relaxed))) > limit
    }
}

/// An earlier end of the stream that a follower has yet to reach, and its time. A follower of a shard that is written
/// without pause may stay just short of the current end.
#[derive(Default)]
pub(super) struct Backlog(Option<(Position, Mono)>);

impl Backlog {
    /// Records a read up to `through` of a stream that ended at `newest` at `as_of`. Returns a time to confirm.
    pub(super) fn record_read(&mut self, through: Position, newest: Position, as_of: Mono) -> Option<Mono> {
        if through >= newest {
            self.0 = None;
            return Some(as_of);
        }
        let reached = self.0.take_if(|(end, _)| through >= *end);
        self.0 = self.0.or(Some((newest, as_of)));
        reached.map(|(_, as_of)| as_of)
    }
}

impl Client {
    /// Why this process is not ready, if it is not.
    pub(crate) fn condition(&self) -> Option<Condition> {
        let is_silent = self.0.silences.iter().all(|silence| silence.exceeds(SILENCE_MAX));
        let silent = || is_silent.then(|| Condition::NotReady("cannot read the change stream".to_owned()));
        self.0.ownership.condition().or_else(silent)
    }

    fn may_be_stale(&self) -> bool {
        self.0.ownership.problem().is_some() || self.0.silences.iter().any(Silence::is_unconfirmed)
    }
}

/// Marks the response to a read as stale if this process may have missed events.
pub(crate) async fn mark_stale(State(client): State<Client>, request: Request, next: Next) -> Response {
    let is_stale = request.method().is_safe() && client.may_be_stale();
    let mut response = next.run(request).await;
    if is_stale {
        response.headers_mut().insert(STALE, HeaderValue::from_static("true"));
    }
    response
}

#[cfg(test)]
mod tests {
    use seawall_testkit::clock::ManualClock;

    use super::*;

    #[test]
    fn follower_that_trails_a_busy_stream_confirms_the_ends_that_it_has_passed() {
        let mut backlog = Backlog::default();
        for (through, newest, as_of, confirmed) in [
            (5, 10, 1, None),
            (9, 20, 2, None),
            (25, 30, 3, Some(1)),
            (35, 40, 4, Some(3)),
            (50, 50, 5, Some(5)),
        ] {
            let actual = backlog.record_read(Position(through), Position(newest), Mono(as_of));
            assert_eq!(actual, confirmed.map(Mono), "read through {through}");
        }
    }

    #[test]
    fn only_a_poll_that_began_after_a_freeze_confirms_the_stream() {
        let clock = ManualClock::new();
        let silence = Silence::new(clock.clone());
        let before = clock.now();
        assert!(!silence.is_unconfirmed());

        clock.advance(Duration::from_secs(36));
        silence.end();
        silence.confirm(before);
        assert!(silence.is_unconfirmed());

        silence.confirm(clock.now());
        assert!(!silence.is_unconfirmed());
    }
}
