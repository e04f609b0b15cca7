//! What the policy knows of one lease: its groups, its rhythm and its state.

use std::time::Duration;

use seawall_policy::Mono;

/// The hash of a lease's key or of a group. It saves a copy of every key, and gives a random order.
pub(crate) type Id = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    OnTime,
    /// Has missed a renewal, and has not expired yet.
    Late,
    /// Expired, and not decided yet.
    Expired,
    /// Held by the group of this kind, or waiting for its eviction cap.
    Held(u8),
    /// Still counts against its groups, for one window.
    Evicted,
}

/// Which process receives a lease's heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tracker {
    Here,
    Peer,
    /// A peer that is silent.
    None,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) tracker: Tracker,
    /// By [`Kind`](super::Kind); 0 where it has none.
    pub(super) groups: [Id; 4],
    pub(super) state: State,
    pub(super) heard_at: Mono,
    /// Its entry in the timer queue, at or before its next change of state.
    pub(super) timer: Mono,
    ttl_ms: u32,
    /// 0 until two renewals were seen.
    interval_ms: u32,
    /// Whether `heard_at` is the time of a renewal.
    has_renewed: bool,
    /// Not heard from since the registry's own fault.
    pub(super) is_inherited: bool,
    /// Whether `Decision::Hold` was returned for this expiry.
    pub(super) is_marked: bool,
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

impl Member {
    pub(super) fn new(groups: [Id; 4], ttl: Duration, tracker: Tracker, now: Mono) -> Member {
        Member {
            tracker,
            groups,
            state: State::OnTime,
            heard_at: now,
            timer: now,
            ttl_ms: millis(ttl),
            interval_ms: 0,
            has_renewed: false,
            is_inherited: false,
            is_marked: false,
        }
    }

    pub(super) fn is_same_lease(&self, other: &Member) -> bool {
        let identity = |it: &Member| (it.groups, it.ttl_ms, it.tracker == Tracker::Here);
        identity(self) == identity(other)
    }

    pub(super) fn group_ids(&self) -> impl Iterator<Item = Id> + use<> {
        self.groups.into_iter().filter(|id| *id != 0)
    }

    /// Learns the interval. It rises at once and falls slowly, so a burst of renewals does not make the next one late.
    pub(super) fn observe_renewal(&mut self, now: Mono) {
        let gap = millis(now.since(self.heard_at));
        if self.has_renewed && gap < self.ttl_ms {
            self.interval_ms = gap.max(self.interval_ms - self.interval_ms / 4).max(1);
        }
        self.has_renewed = true;
    }

    /// Restarts the TTL without a renewal.
    pub(super) fn inherit(&mut self, now: Mono) {
        (self.heard_at, self.has_renewed, self.is_inherited) = (now, false, true);
    }

    /// One and a half intervals after the last renewal. At least half the TTL, or a short stall of clients that renew
    /// far more often than they must would look like a loss.
    pub(super) fn late_at(&self) -> Mono {
        let ms = match self.interval_ms {
            0 => self.ttl_ms,
            interval => interval.saturating_add(interval / 2).clamp(self.ttl_ms / 2, self.ttl_ms),
        };
        self.heard_at + Duration::from_millis(ms.into())
    }

    /// When the leases that fell silent with this one are late too: they may have renewed up to an interval after it.
    /// With three renewals per TTL, that is before this one expires.
    pub(super) fn evidence_at(&self) -> Mono {
        let ms = if self.interval_ms == 0 { self.ttl_ms / 2 } else { self.interval_ms };
        self.late_at() + Duration::from_millis(ms.into())
    }
}
