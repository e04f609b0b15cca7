//! Decides which timeline holds the newest state. No I/O and no clock.
//!
//! Every failover and restore starts a higher timeline, so the highest is the *tip*, unless the user has chosen another
//! by a take-over. Each backup records the tip that it found. If that is still the tip and the backup is on another
//! timeline, two servers ran side by side. The repository cannot tell a rehearsal beside the original from a replaced
//! server that came back, so the tip is *contested* until the user chooses.

use serde::{Deserialize, Serialize};

use super::{Backup, Error, Info};

/// The user's choice of a timeline. The default stands for none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct TakeOver {
    /// Counts the take-overs.
    pub(super) number: u32,
    pub(super) timeline: u32,
    /// The highest timeline at that time. All others up to it are superseded.
    pub(super) highest: u32,
}

/// The repository as a backup found it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tip {
    pub(super) timeline: u32,
    /// Each backup repeats it, so that it outlives the one that it was recorded on.
    pub(super) take_over: TakeOver,
}

impl Tip {
    /// Fails for a server whose timeline a take-over has superseded.
    pub(super) fn admit(self, timeline: u32) -> Result<(), Error> {
        if timeline != self.take_over.timeline && timeline <= self.take_over.highest {
            return Err(Error::Superseded { own: timeline, tip: self.timeline });
        }
        Ok(())
    }
}

impl Info {
    pub(super) fn tip(&self) -> Tip {
        let take_over = self.take_overs().max().unwrap_or_default();
        let highest = self.highest_timeline();
        let timeline = if highest > take_over.highest { highest } else { take_over.timeline };
        Tip { timeline, take_over }
    }

    /// The record that makes `timeline` the tip.
    pub(super) fn take_over_by(&self, timeline: u32) -> TakeOver {
        let last = self.tip().take_over;
        let highest = self.highest_timeline().max(last.highest).max(timeline);
        TakeOver { number: last.number.saturating_add(1), timeline, highest }
    }

    pub(super) fn require_uncontested(&self) -> Result<(), Error> {
        let tip = self.tip();
        match self.current().rfind(|backup| backup.found == tip && backup.timeline() != tip.timeline) {
            Some(rival) => Err(Error::Contested {
                tip: tip.timeline,
                rival: rival.timeline(),
                backup: rival.label.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Whether a take-over went back from `timeline` to a lower one, as after a rehearsal.
    pub(super) fn is_discarded(&self, timeline: u32) -> bool {
        let deciding = self.take_overs().filter(|it| (it.timeline..=it.highest).contains(&timeline)).max();
        deciding.is_some_and(|it| it.timeline != timeline)
    }

    /// Backups count too, in case all of a timeline's segments are lost.
    fn highest_timeline(&self) -> u32 {
        self.current().map(Backup::timeline).fold(self.timeline, u32::max)
    }

    fn take_overs(&self) -> impl Iterator<Item = TakeOver> {
        self.current().flat_map(|backup| [backup.found.take_over, backup.take_over])
    }

    /// The backups of the newest major version, since an upgrade starts at timeline 1 again.
    fn current(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        let archive = self.backups.last().map(|backup| &backup.archive);
        self.backups.iter().filter(move |backup| Some(&backup.archive) == archive)
    }
}

#[cfg(test)]
mod tests {
    use super::super::wal::tests::backup;
    use super::*;

    /// `a2`: timeline 2 archives a segment. `b2`: it is backed up. `t2`: it takes over. `p`: one backup is left.
    fn after(steps: &str) -> Info {
        let mut info = Info::default();
        for step in steps.split(' ') {
            let timeline = step[1..].parse().unwrap_or(0);
            match &step[..1] {
                "a" => info.timeline = info.timeline.max(timeline),
                "b" => info.backups.push(Backup { found: info.tip(), ..backup(timeline, 1) }),
                "t" => info.backups.last_mut().unwrap().take_over = info.take_over_by(timeline),
                _ => info.backups = info.backups.pop().into_iter().collect(),
            }
        }
        info
    }

    #[test]
    fn tip_is_the_highest_timeline_unless_it_is_contested_or_another_took_over() {
        for (steps, expected) in [
            ("b1 b1 a2", Some(2)),
            ("b1 b2", Some(2)),
            ("b1 a2 b1", None),
            ("b1 a2 b1 b2", None),
            ("b1 a2 b1 a3", Some(3)),
            ("b1 a2 b1 t2", Some(2)),
            ("b1 a2 b1 b2 t1 a2", Some(1)),
            ("b1 a2 t1 b1 p", Some(1)),
            ("b1 a2 t1 a3", Some(3)),
            ("b1 a2 t1 a3 b1", None),
            ("b1 a2 t1 b1 t2", Some(2)),
        ] {
            let info = after(steps);
            assert_eq!(info.require_uncontested().ok().map(|()| info.tip().timeline), expected, "{steps}");
        }
    }

    #[test]
    fn take_over_supersedes_the_other_timelines_and_discards_the_higher_ones() {
        let info = after("b1 a2 a3 t2");
        assert_eq!([1, 2, 3, 4].map(|it| info.tip().admit(it).is_err()), [true, false, true, false]);
        assert_eq!([1, 2, 3, 4].map(|it| info.is_discarded(it)), [false, false, true, false]);
    }
}
