//! A shard as seen from a process that has a [region](crate::Server::with_regions).
//!
//! Outside the shard's home, only positions come from the primary: the monitor polls them, so no read waits for that.
//! Rows and events come from the region's standby once it has reached the newest position that the process has seen.
//! A cache is therefore never refilled with less than it was invalidated for, wherever the invalidation was read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::limits;
use crate::read_request::{ReadKind, ReadRequest};
use crate::reader::StandbyRoute;
use crate::shard::Shard;
use crate::shard_core::Core;
use crate::sql::postgres::Server;
use crate::types::{Freshness, Position};

/// The pause between two queries for a standby's position doubles from 1 ms up to this.
const PROBE_PAUSE_MAX: Duration = Duration::from_millis(16);

impl Core {
    fn regional_server(&self) -> Option<&Server> {
        self.lag.as_ref().map(|lag| &lag.server)
    }

    pub(crate) fn is_home(&self) -> bool {
        !self.regional_server().is_some_and(Server::is_remote)
    }
}

impl Shard {
    /// This process's region, if it has one and the shard is not read-only.
    #[must_use]
    pub fn region(&self) -> Option<&str> {
        self.running.core.regional_server()?.region()
    }

    /// Whether the shard's primary is in this process's region at present. True without regions.
    #[must_use]
    pub fn is_home(&self) -> bool {
        self.running.core.is_home()
    }

    /// Whether the shard's primary is outside the home that its database was configured with; `None` without one.
    #[must_use]
    pub fn has_failed_over(&self) -> Option<bool> {
        let server = self.running.core.regional_server()?;
        Some(server.primary_region()? != server.home()?)
    }

    /// Whether [`Shard::write`] rejects batches as read-only because of the [`LagBound`](crate::LagBound).
    #[must_use]
    pub fn holds_writes(&self) -> bool {
        self.running.core.lag.as_ref().is_some_and(|lag| lag.holds_writes())
    }

    /// The freshest read that stays in this region. In the shard's home that is [`Freshness::Primary`]. Elsewhere it
    /// includes what this process has seen, every commit older than [`limits::POLL_VALID_FOR`], and every commit for
    /// which a process that uses the same standby has awaited [`Shard::until_local`].
    #[must_use]
    pub fn freshness_local(&self) -> Freshness {
        let core = &self.running.core;
        if core.is_home() || !core.tail.is_polled(core.clock.now()) {
            return Freshness::Primary;
        }
        self.freshness_seen()
    }

    /// Waits until reads at [`Shard::freshness_local`] include the commit at `at`, in the region's other processes too:
    /// until the standby has it, or [`limits::POLL_VALID_FOR`] has passed. Call it before acknowledging a write to a
    /// client that cannot present its position. It does not wait for a standby that is gone or far behind.
    pub async fn until_local(&self, at: Position) {
        let Some(route) = self.remote_route() else { return };
        self.running.core.advance_to(at);
        self.until_replayed(route, at, limits::POLL_VALID_FOR).await;
    }

    /// Gives the region's standby a moment to reach `at`: the primary's responses and its log arrive about together.
    pub(crate) async fn catch_up_for_read(&self, at: Position) {
        if let Some(route) = self.remote_route().filter(|route| keeps_up(route)) {
            self.until_replayed(route, at, limits::REGION_READ_WAIT).await;
        }
    }

    /// The position from which the region's standby may serve the change stream, after waiting for it to get there.
    pub(crate) async fn catch_up_for_changes(&self) -> Option<Position> {
        let route = self.remote_route().filter(|_| self.running.core.newest.receiver_count() > 0)?;
        let Freshness::AtLeast(at) = self.freshness_local() else { return None };
        let kept_up = keeps_up(route);
        let limit = if kept_up { limits::REGION_CHANGES_WAIT } else { Duration::ZERO };
        let has_arrived = self.until_replayed(route, at, limit).await;
        if kept_up && !has_arrived {
            route.missed.store(at.0, Ordering::Relaxed);
        }
        has_arrived.then_some(at)
    }

    /// The region's standbys, if the primary is in another.
    fn remote_route(&self) -> Option<&StandbyRoute> {
        self.running.core.standbys.as_ref().filter(|_| !self.is_home())
    }

    /// Returns whether the standby has reached `at`. Asks at least once, unless that is known.
    async fn until_replayed(&self, route: &StandbyRoute, at: Position, limit: Duration) -> bool {
        let core = &self.running.core;
        let (deadline, mut pause) = (core.clock.now() + limit, Duration::from_millis(1));
        while route.replayed.load(Ordering::Relaxed) < at.0 {
            let is_hopeless = match self.replayed(core.clock.now()).await {
                Some(replayed) if replayed >= at => break,
                Some(replayed) => route.is_far_behind(core, replayed),
                None => !route.is_usable(core.clock.now()),
            };
            if is_hopeless || core.clock.now() >= deadline {
                return false;
            }
            sleep(pause).await;
            pause = PROBE_PAUSE_MAX.min(pause * 2);
        }
        true
    }

    async fn replayed(&self, now: Mono) -> Option<Position> {
        let (reply, receiver) = oneshot::channel();
        let request = ReadRequest { deadline: now + limits::READ_TIME_MAX, kind: ReadKind::Replayed(reply) };
        drop(request.offer(&self.running.core));
        timeout(limits::STANDBY_TIME_MAX, receiver).await.ok()?.ok()
    }
}

/// False from a wait in vain until the standby has got that far, so that a slow one does not delay every read.
fn keeps_up(route: &StandbyRoute) -> bool {
    route.replayed.load(Ordering::Relaxed) >= route.missed.load(Ordering::Relaxed)
}
