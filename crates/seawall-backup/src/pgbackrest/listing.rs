//! The scheduler's last listing of the repository. Each costs several requests, so it is reused while all is well.
//!
//! The server itself shows within a minute that the repository is unreachable or emptied, because its WAL is no longer
//! archived. Only what another server does there, such as a take-over, waits for the next listing.

use std::time::Duration;

use parking_lot::Mutex;
use seawall_policy::Mono;
use seawall_store::claim::RENEW_INTERVAL;

use super::Info;

pub(super) struct Listing {
    age_max: Duration,
    last: Mutex<Option<Listed>>,
}

struct Listed {
    info: Info,
    at: Mono,
    /// The server's timeline at that time.
    timeline: u32,
}

impl Listing {
    /// A take-over is noticed as soon as one of an idle data directory's backups.
    pub(super) fn new(snapshot_every: Duration) -> Listing {
        Listing { age_max: RENEW_INTERVAL.min(snapshot_every), last: Mutex::default() }
    }

    /// `None` if the repository has to be listed again.
    pub(super) fn recent(&self, timeline: u32, now: Mono) -> Option<Info> {
        let is_recent = |last: &&Listed| last.timeline == timeline && now.since(last.at) < self.age_max;
        self.last.lock().as_ref().filter(is_recent).map(|last| last.info.clone())
    }

    /// The last listing on `timeline`, of any age.
    pub(super) fn last(&self, timeline: u32) -> Option<Info> {
        self.last.lock().as_ref().filter(|last| last.timeline == timeline).map(|last| last.info.clone())
    }

    /// A listing that lacks the server's timeline, as just after a promotion, is about to be outdated.
    pub(super) fn store(&self, info: &Info, timeline: u32, now: Mono) {
        *self.last.lock() =
            (info.timeline >= timeline).then(|| Listed { info: info.clone(), at: now, timeline });
    }

    pub(super) fn forget(&self) {
        *self.last.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_is_listed_eight_times_an_hour_and_after_a_promotion() {
        let listing = Listing::new(Duration::from_secs(3600));
        let mut listed = Vec::new();
        for minute in 0..65 {
            let now = Mono(0) + Duration::from_secs(60 * minute);
            let timeline = if minute < 60 { 1 } else { 2 };
            let archived = if minute < 61 { 1 } else { 2 };
            if listing.recent(timeline, now).is_none() {
                listing.store(&Info { timeline: archived, ..Info::default() }, timeline, now);
                listed.push(minute);
            }
        }
        assert_eq!(listed, [0, 8, 16, 24, 32, 40, 48, 56, 60, 61]);
    }
}
