//! Decides when the monitor polls at its minimum interval, because a writer does not announce its events.
//!
//! An announcement follows its commit, so a poll often finds the events first, and frequent polls nearly always do.
//! Events therefore count as unannounced only if no announcement follows. Otherwise fast polling would sustain itself.

use std::time::Duration;

use seawall_policy::Mono;

use crate::limits;

/// How long an announcement may take. It needs a round of the writer's monitor, on a server that may be busy.
const ANNOUNCEMENT_DELAY_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct FastPoll {
    /// When events were first and last found since the last announcement.
    found: Option<(Mono, Mono)>,
    /// The end of a period that no announcement can shorten.
    until: Option<Mono>,
}

impl FastPoll {
    /// Records events that no notification has announced yet.
    pub(super) fn record_events(&mut self, now: Mono) {
        let first = self.found.filter(|_| self.is_active(now)).map_or(now, |(first, _)| first);
        self.found = Some((first, now));
    }

    /// Records a notification on a listening connection, by this process or another.
    pub(super) fn record_announcement(&mut self, now: Mono) {
        let Some((first, last)) = self.found.take() else { return };
        if now.since(first) > ANNOUNCEMENT_DELAY_MAX {
            self.until = Some(last + limits::FAST_POLL_FOR);
        }
    }

    pub(super) fn is_active(&self, now: Mono) -> bool {
        let until = self.found.map(|(_, last)| last + limits::FAST_POLL_FOR).or(self.until);
        until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prompt_announcement_ends_fast_polling() {
        let at = |ms| Mono(0) + Duration::from_millis(ms);
        for (announced_at, stays_fast) in [(Some(40), false), (Some(900), true), (None, true)] {
            let mut fast = FastPoll::default();
            fast.record_events(at(0));
            fast.record_events(at(20));
            assert!(fast.is_active(at(20)));

            if let Some(ms) = announced_at {
                fast.record_announcement(at(ms));
            }
            assert_eq!(fast.is_active(at(5010)), stays_fast, "{announced_at:?}");
            assert!(!fast.is_active(at(5020)));
        }
    }
}
