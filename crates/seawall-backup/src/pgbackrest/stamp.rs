//! How much of the wall clock's advance retention believes.
//!
//! Any member of a cluster may take a backup, often in a process of its own, so there is no monotonic clock to measure
//! ages by. Instead each backup moves a *trusted* time forward by at most twice the usual gap between backups. A jump of
//! the clock thus ages the others by two gaps, and after a real pause the trusted time catches up at double speed.

use std::time::Duration;

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

/// All in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    wall: i64,
    /// Never decreases.
    trusted: i64,
    /// Since the backup before, by the wall clock.
    gap: i64,
}

impl Stamp {
    /// For the first backup, and for those that have no stamp.
    pub(super) fn trusting(now: Wall) -> Stamp {
        Stamp { wall: now.0, trusted: now.0, gap: 0 }
    }

    /// The stamp of the following backup. The usual gap is `interval`, or the last gap if backups are taken less often.
    pub(super) fn next(self, now: Wall, interval: Duration) -> Stamp {
        let gap = now.0.saturating_sub(self.wall).max(0);
        let usual = self.gap.max(interval.as_millis().try_into().unwrap_or(i64::MAX));
        let limit = self.trusted.saturating_add(gap.min(usual).saturating_mul(2));
        Stamp { wall: now.0, trusted: now.0.clamp(self.trusted, limit), gap }
    }

    /// `time`, but no earlier than the backups before.
    pub(super) fn floor(self, time: Wall) -> Wall {
        time.max(Wall(self.trusted))
    }

    /// `time` without the part of the clock's advance that is not trusted.
    pub(super) fn discount(self, time: Wall) -> Wall {
        Wall(time.0.saturating_sub(self.wall.saturating_sub(self.trusted).max(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusted_time_ignores_jumps_and_catches_up() {
        for (case, walls, expected) in [
            ("ahead once", [1, 960, 3, 4], [1, 3, 3, 4]),
            ("ahead for good", [1, 960, 961, 962], [1, 3, 5, 7]),
            ("behind once", [1, -960, 3, 4], [1, 1, 3, 4]),
            ("a pause", [4, 5, 6, 7], [2, 4, 6, 7]),
            ("a slower schedule", [24, 48, 72, 96], [2, 48, 72, 96]),
        ] {
            let mut stamp = Stamp::trusting(Wall(0));
            let trusted = walls.map(|wall| {
                stamp = stamp.next(Wall(wall), Duration::from_millis(1));
                stamp.trusted
            });
            assert_eq!(trusted, expected, "{case}");
        }
    }
}
