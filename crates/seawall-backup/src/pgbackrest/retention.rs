//! Maps the retention tiers onto full, differential and incremental backups. No I/O and no clock.
//!
//! The first backup of a week or month is full, so the tiers that last for years depend on nothing else. The first of
//! a day is differential, and needs only its full one. The others are incremental.

use std::collections::BTreeSet;
use std::time::Duration;

use seawall_policy::Wall;

use super::stamp::Stamp;
use super::{Backup, Info, Kind};
use crate::catalog::Hold;
use crate::config::Keep;
use crate::retention::kept_by_tiers;
use crate::time::{before, utc_date};

/// What the clocks of two hosts may differ by without one being wrong.
const SKEW_MAX: Duration = Duration::from_secs(5);
/// The trusted time after which a full backup is taken even at an untrusted date: twice the usual week.
const FULL_GAP_MAX: Duration = Duration::from_secs(14 * 24 * 3600);

/// The kind of the backup that starts `now` with `stamp`.
pub(super) fn next_kind(backups: &[Backup], now: Wall, stamp: Stamp) -> Kind {
    // A label must sort last. It is the date of the full backup and then its own, so after a backup with a wrong date
    // only one kind can succeed.
    let is_ahead = |backup: &Backup| before(backup.started, SKEW_MAX) > now;
    let Some(full) = backups.iter().rfind(|backup| backup.kind == Kind::Full) else { return Kind::Full };
    if is_ahead(full) {
        return Kind::Diff;
    }
    if backups.last().is_some_and(is_ahead) {
        return Kind::Full;
    }

    // If both dates in a label were ahead, neither kind could follow it. So a full backup waits for a trusted date.
    let trusted = stamp.discount(now);
    let may_be_full = trusted == now || full.stamp.discount(full.started) <= before(trusted, FULL_GAP_MAX);

    let today = utc_date(now);
    let week =
        |date: jiff::civil::Date| (date.iso_week_date().year(), date.iso_week_date().week(), date.month());
    let base = backups.iter().rfind(|backup| backup.kind != Kind::Incr).unwrap_or(full);
    if may_be_full && week(utc_date(full.started)) != week(today) {
        Kind::Full
    } else if utc_date(base.started) != today {
        Kind::Diff
    } else {
        Kind::Incr
    }
}

pub(super) struct Plan<'a> {
    /// Oldest first.
    pub(super) expired: Vec<&'a Backup>,
    /// The backup from which on all WAL stays, if that of earlier ones may expire.
    pub(super) wal_start: Option<&'a Backup>,
}

/// Ages count from the newest backup's [trusted time](super::stamp), so nothing more expires once new ones stop
/// arriving. Nothing expires either until the tip has a backup of its own, since it may need any of the others.
pub(super) fn plan<'a>(info: &'a Info, keep: &Keep, now: Wall) -> Plan<'a> {
    let Some(newest) = info.backups.last().filter(|backup| backup.timeline() == info.tip().timeline) else {
        return Plan { expired: Vec::new(), wal_start: None };
    };
    let now = now.min(newest.stamp.discount(newest.time));
    let holds: Vec<&Hold> = info.holds().map(|(_, hold)| hold).collect();
    // Each period in which any moment must be restorable needs the last backup before it.
    let starts =
        holds.iter().map(|hold| hold.from.unwrap_or(Wall(i64::MIN))).chain([before(now, keep.archive)]);
    let continuous = info.continuous();
    let base = |from| continuous.iter().rfind(|b| b.time <= from && !info.is_discarded(b.timeline()));
    let bases: Vec<&Backup> = starts.map(|from| base(from).unwrap_or(&continuous[0])).collect();

    let times: Vec<Wall> = info.backups.iter().map(|backup| backup.stamp.floor(backup.started)).collect();
    let by_tiers = info.backups.iter().zip(kept_by_tiers(&times, keep, &holds, now));
    let wanted =
        by_tiers.filter(|(backup, is_kept)| *is_kept || !backup.holds.is_empty()).map(|(backup, _)| backup);
    let verified = info.backups.iter().rfind(|backup| backup.verified.is_some());
    let take_over = info.backups.iter().rfind(|backup| backup.take_over > newest.found.take_over);
    let wanted = wanted.chain(bases.iter().copied()).chain(verified).chain(take_over).chain([newest]);
    let mut kept: BTreeSet<&str> = wanted.map(|backup| backup.label.as_str()).collect();
    for backup in info.backups.iter().rev() {
        if kept.contains(backup.label.as_str()) {
            kept.extend(backup.prior.as_deref());
        }
    }
    // pgBackRest keeps one unbroken range of WAL, so a hold keeps all of it since its start.
    let wal_start = bases.into_iter().min_by_key(|backup| &backup.label);
    Plan {
        expired: info.backups.iter().filter(|backup| !kept.contains(backup.label.as_str())).collect(),
        wal_start: wal_start.filter(|backup| backup.label != info.backups[0].label),
    }
}

/// The number of backups, counted back from the newest, whose WAL pgBackRest must keep so that all from `label` on stays.
///
/// It deletes every segment whose name sorts before the start of the backup that it counts to. That must not be one from
/// a higher timeline than a later backup. Nor must the next, which it reaches if a backup ends in the meantime.
pub(super) fn wal_retention(backups: &[Backup], label: &str) -> Option<usize> {
    let precedes_later_ones = |index: usize| {
        let own = &backups[index];
        backups[index..].iter().all(|later| later.archive != own.archive || later.wal.0 >= own.wal.0)
    };
    let start = backups.iter().position(|backup| backup.label == label)?;
    let first = (0..start).rfind(|&index| precedes_later_ones(index) && precedes_later_ones(index + 1))?;
    Some(backups.len() - first)
}

#[cfg(test)]
mod tests {
    use super::super::wal::tests::backup;
    use super::*;

    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;
    /// Monday, 5 January 2026.
    const START: i64 = 1_767_571_200_000;

    /// Backs up every six hours and prunes each time, with `hold` placed on the first backup.
    fn simulate(days: i64, hold: Option<Hold>) -> Info {
        let mut info = Info::default();
        for now in (0..days * 4).map(|step| Wall(START + step * 6 * HOUR)) {
            let kind = next_kind(&info.backups, now, Stamp::trusting(now));
            let prior = info
                .backups
                .iter()
                .rfind(|b| kind == Kind::Incr || kind == Kind::Diff && b.kind == Kind::Full);
            let prior = prior.map(|backup| backup.label.clone());
            let holds =
                hold.iter().filter(|_| now.0 == START).map(|hold| ("a".to_owned(), hold.clone())).collect();
            info.backups.push(Backup {
                label: now.to_string(),
                kind,
                started: now,
                time: now,
                prior,
                holds,
                ..backup(1, 1)
            });
            let plan = plan(&info, &Keep::default(), now);
            let (expired, start): (Vec<Backup>, _) =
                (plan.expired.into_iter().cloned().collect(), plan.wal_start.cloned());
            info.backups.retain(|backup| !expired.contains(backup));
            info.backups
                .iter_mut()
                .for_each(|backup| backup.is_wal_start |= Some(&*backup) == start.as_ref());

            assert!(info.continuous()[0].time.0 <= START.max(now.0 - 7 * DAY), "{now}");
            assert!(
                info.backups.iter().flat_map(|backup| &backup.prior).all(|prior| info.find(prior).is_ok()),
                "{now}"
            );
        }
        info
    }

    #[test]
    fn tiers_and_the_last_week_stay_restorable() {
        let info = simulate(400, None);
        let kind = |day: i64| info.find(&Wall(START + day * DAY).to_string()).ok().map(|backup| backup.kind);
        // 1 February is monthly, and days 7 and 42 are Mondays more and less than a year ago.
        assert_eq!(
            [27, 7, 42, 43, 380].map(kind),
            [Some(Kind::Full), None, Some(Kind::Full), None, Some(Kind::Diff)]
        );
        assert!(info.continuous()[0].time.0 > START + 391 * DAY);
        assert!(info.backups.len() < 100, "{}", info.backups.len());
    }

    #[test]
    fn hold_keeps_its_backups_and_wal() {
        let (from, until) = (Wall(START + 3 * DAY + 7 * HOUR), Wall(START + 4 * DAY));
        let info = simulate(60, Some(Hold { from: Some(from), until: Some(until) }));
        let hours: Vec<i64> = info.continuous().iter().take(5).map(|b| (b.time.0 - START) / HOUR).collect();
        assert_eq!(hours, [78, 84, 90, 96, 168]);
    }

    #[test]
    fn backup_with_a_wrong_date_expires_no_recent_one_and_the_next_gets_a_valid_label() {
        let now = Wall(START + 20 * DAY);
        let wrong = Wall(now.0 + 400 * DAY);
        for (kind, next) in [(Kind::Full, Kind::Diff), (Kind::Diff, Kind::Full)] {
            let mut info = simulate(20, None);
            let stamp = Stamp::trusting(now).next(wrong, Duration::from_secs(3600));
            info.backups.push(Backup {
                label: wrong.to_string(),
                kind,
                started: wrong,
                time: wrong,
                stamp,
                ..backup(1, 1)
            });

            let plan = plan(&info, &Keep::default(), wrong);
            assert!(plan.wal_start.unwrap().time.0 <= now.0 - 7 * DAY);
            assert!(
                plan.expired.iter().all(|backup| backup.kind == Kind::Incr && backup.time.0 <= now.0 - DAY)
            );
            assert_eq!(next_kind(&info.backups, now, Stamp::trusting(now)), next);
        }
    }

    #[test]
    fn full_backup_waits_for_a_trusted_date() {
        use Kind::{Diff, Full, Incr};

        for (case, hours, expected) in [
            ("ahead for two backups", [0, 960, 961, 3, 4], [Full, Diff, Incr, Full, Incr]),
            ("ahead for good", [0, 960, 1056, 1152, 1153], [Full, Diff, Diff, Full, Incr]),
            ("a pause until Monday", [164, 168, 169, 170, 171], [Full, Diff, Incr, Full, Incr]),
        ] {
            let mut backups: Vec<Backup> = Vec::new();
            let kinds = hours.map(|hour: i64| {
                let now = Wall(START + hour * HOUR);
                let last = backups.last().map_or(Stamp::trusting(now), |last| last.stamp);
                let stamp = last.next(now, Duration::from_secs(3600));
                let kind = next_kind(&backups, now, stamp);
                backups.push(Backup { kind, started: now, stamp, ..backup(1, 1) });
                kind
            });
            assert_eq!(kinds, expected, "{case}");
        }
    }

    #[test]
    fn nothing_expires_until_a_new_timeline_has_a_backup() {
        let keep = Keep { daily: Duration::ZERO, ..Keep::default() };
        let is_kept_whole = |timeline| {
            plan(&Info { timeline, ..simulate(20, None) }, &keep, Wall(START + 20 * DAY)).expired.is_empty()
        };
        assert_eq!([1, 2].map(is_kept_whole), [false, true]);
    }

    #[test]
    fn wal_never_expires_up_to_the_backup_of_a_rehearsal() {
        let labelled =
            |(timeline, number): (u32, u64)| Backup { label: number.to_string(), ..backup(timeline, number) };
        let backups: Vec<Backup> = [1, 1, 2, 1, 1].into_iter().zip(0..).map(labelled).collect();
        let counts = ["0", "1", "3", "4"].map(|label| wal_retention(&backups, label));
        assert_eq!(counts, [None, Some(5), Some(5), Some(2)]);
    }

    #[test]
    fn nothing_expires_when_backups_stop() {
        assert!(plan(&simulate(20, None), &Keep::default(), Wall(START + 9000 * DAY)).expired.is_empty());
    }
}
