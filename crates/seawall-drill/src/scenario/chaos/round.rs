//! Plays the rounds of a schedule: the events, the repetition of failed actions, and the wait for recovery.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Mono;
use tokio::time::sleep;

use super::drill::Drill;
use super::observe::Observer;
use super::record::{Note, Outcome, PlayedEvent, PlayedRound, RECOVERY_MAX, Record, Span};
use super::schedule::{Action, Event, Fault, Kind, Round, Selector};
use super::site::{COMMAND_TIMEOUT, Site};
use super::workload::Workload;
use super::{actions, faults, progress};
use crate::scenario::matrix::chain;
use crate::scenario::{DrillError, RunContext};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RUNBOOK_INTERVAL: Duration = Duration::from_secs(2);
const REPETITION_PAUSE: Duration = Duration::from_secs(5);
/// Well beyond the target, to tell a late recovery from none.
const WAIT_MAX: Duration = RECOVERY_MAX.saturating_mul(3);

pub(super) struct Player<'a> {
    pub(super) ctx: &'a RunContext,
    pub(super) site: &'a Site<'a>,
    pub(super) workload: &'a Workload,
    pub(super) observer: Observer,
    /// The runbook's steps in the current round, and when each ended.
    pub(super) manual_steps: RefCell<Vec<(Mono, String)>>,
    pub(super) notes: RefCell<Vec<Note>>,
}

impl Player<'_> {
    /// Stops after a round that leaves something broken, because later failures could not be attributed.
    pub(super) async fn play(
        &self,
        drill: &impl Drill,
        rounds: &[Round],
        record: &mut Record,
    ) -> Result<(), DrillError> {
        let script = async {
            // An earlier release reports too little for `status` to succeed.
            let serving = self.settle(self.now(), !self.site.began_with_earlier_release()).await;
            record.load.start = self.now();
            serving?;
            for (index, round) in rounds.iter().enumerate() {
                self.log(&format!("round {} of {}", index + 1, rounds.len()));
                drill.before_round(self, index).await?;
                self.play_round(drill, round, record).await?;
                self.workload.end_round(self.site);
                drill.after_round(self, index).await?;
                self.workload.start_transactions(self.site).await?;
            }

            // A short schedule leaves the clients little time between its faults.
            let deadline = self.now() + WAIT_MAX;
            while !self.workload.has_enough_operations(self.site) && self.now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        tokio::select! {
            outcome = script => outcome,
            never = self.follow_runbook() => match never {},
        }
    }

    async fn follow_runbook(&self) -> Infallible {
        loop {
            for step in self.site.follow_runbook().await {
                self.log(&step);
                self.manual_steps.borrow_mut().push((self.now(), step));
            }
            sleep(RUNBOOK_INTERVAL).await;
        }
    }

    /// A fault can keep a host from releasing its backup location before it is reinstalled. `status` then asks for this.
    async fn take_over_backups(&self, events: &[PlayedEvent], repaired: Mono) -> Infallible {
        let has_fault = events.iter().any(|played| matches!(played.event.kind, Kind::Fault(_)));
        let reinstall = events.iter().find(|played| played.event.kind == Kind::Action(Action::Reinstall));
        if has_fault && let Some(host) = reinstall.and_then(|played| played.hosts.first()) {
            let finding = format!("on {host}: waiting for the installation that holds the backup location");
            while !self.observer.keeps_reporting(&finding, repaired)
                || actions::take_over(self.site, host).await.is_err()
            {
                sleep(RUNBOOK_INTERVAL).await;
            }
            self.note(&format!("{host} takes its backup location over"));
        }
        std::future::pending().await
    }

    async fn play_round(
        &self,
        drill: &impl Drill,
        round: &Round,
        record: &mut Record,
    ) -> Result<(), DrillError> {
        let start = self.now();
        let members = self.site.members();
        let mut events = join_all(round.events.iter().map(|event| self.play_event(drill, event))).await;

        let mut unfinished = None;
        for attempts in join_all(events.drain(..).map(|first| self.finish(drill, first))).await {
            unfinished =
                unfinished.or(attempts.last().filter(|last| last.has_failed()).map(ToString::to_string));
            events.extend(attempts);
        }
        events.sort_by_key(|event| event.span.start);

        let repaired = self.now();
        let outcome = match unfinished {
            Some(event) => Err(DrillError::Unexpected(event)),
            None if self.ctx.options.is_control() && drill.has_missed() => {
                Err(DrillError::Unexpected("the negative control has missed a target".to_owned()))
            }
            None => tokio::select! {
                outcome = self.settle(repaired, true) => outcome,
                never = self.take_over_backups(&events, repaired) => match never {},
            },
        };
        let (times, runbook): (Vec<Mono>, Vec<String>) = self.manual_steps.take().into_iter().unzip();
        let repaired = times.into_iter().fold(repaired, Mono::max);
        record.rounds.push(PlayedRound {
            span: Span { start, end: self.now() },
            members,
            events,
            runbook,
            repaired,
        });
        outcome
    }

    async fn play_event(&self, drill: &impl Drill, event: &Event) -> PlayedEvent {
        sleep(event.at).await;
        let resolved = tokio::try_join!(self.resolve(event.on), self.resolve(event.peer));
        let skip_reason = resolved.as_ref().err().map(|error| chain(error));
        let (mut hosts, mut peers) = resolved.unwrap_or_default();
        // Where both roles have the same host, no peer is left, and it is cut off from all others.
        if hosts.len() > peers.len() {
            hosts.retain(|host| !peers.contains(host));
        }
        peers.retain(|peer| !hosts.contains(peer));

        let span = Span { start: self.now(), end: self.now() };
        let outcome = skip_reason.map_or(Outcome::Done, Outcome::Skipped);
        let played = PlayedEvent { event: event.clone(), hosts, peers, span, is_repetition: false, outcome };
        if played.outcome == Outcome::Done { self.attempt(drill, played).await } else { played }
    }

    async fn resolve(&self, selector: Option<Selector>) -> Result<Vec<String>, DrillError> {
        let Some(selector) = selector else { return Ok(Vec::new()) };
        self.site.resolve(selector).await
    }

    /// Repeats a failed action until it succeeds, or has failed after the time for recovery. Returns all attempts.
    async fn finish(&self, drill: &impl Drill, first: PlayedEvent) -> Vec<PlayedEvent> {
        let deadline = self.now() + RECOVERY_MAX;
        let mut attempts = vec![first];
        while let Some(last) = attempts.last()
            && is_repeated(last, deadline)
        {
            sleep(REPETITION_PAUSE).await;
            attempts.push(self.attempt(drill, PlayedEvent { is_repetition: true, ..last.clone() }).await);
        }
        attempts
    }

    async fn attempt(&self, drill: &impl Drill, mut played: PlayedEvent) -> PlayedEvent {
        let outcome = self.perform(drill, &mut played).await;
        played.outcome = outcome.map_or_else(|error| Outcome::Failed(chain(&error)), |()| Outcome::Done);
        self.log(&format!("  {played}"));
        played
    }

    async fn perform(&self, drill: &impl Drill, played: &mut PlayedEvent) -> Result<(), DrillError> {
        if !played.is_repetition {
            drill.before(self, played).await?;
        }

        self.log(&format!("  {} begins", played.event));
        played.span.start = self.now();
        let outcome = match played.event.kind {
            Kind::Fault(fault) => self.hold(drill, fault, played).await,
            Kind::Action(action) => drill.perform(self, action, &played.hosts).await,
        };
        played.span.end = self.now();
        outcome?;
        drill.after(self, played).await
    }

    /// Injects and repairs a fault. If the drill prolongs it, the event gets the actual duration.
    async fn hold(
        &self,
        drill: &impl Drill,
        fault: Fault,
        played: &mut PlayedEvent,
    ) -> Result<(), DrillError> {
        let injected = faults::inject(self.site, &fault, &played.hosts, &played.peers).await?;
        let due = self.now() + played.event.duration;
        let outcome = drill.during(self, played).await;
        if self.now() > due {
            played.event.duration =
                Duration::from_millis(self.now().since(played.span.start).as_millis() as u64);
        }

        sleep(due.since(self.now())).await;
        injected.repair().await.and(outcome)
    }

    pub(super) async fn act(&self, action: Action, hosts: &[String]) -> Result<(), DrillError> {
        match action {
            Action::Revoke => self.workload.revoke(self.site).await,
            Action::Erase => self.workload.erase(self.site).await,
            _ => Box::pin(actions::perform(self.site, action, hosts)).await,
        }
    }

    /// Waits until the ordinary clients are served steadily. False if they are not, `limit` after `since`.
    pub(super) async fn wait_for_clients(&self, since: Mono, limit: Duration) -> bool {
        while !self.workload.serves_ordinary_clients(since) {
            if self.now() > since + limit {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Waits until everything serves and `status` succeeds, so that the next round starts with full redundancy. A
    /// `status` that keeps failing is left to the checkers.
    async fn settle(&self, repaired: Mono, needs_green: bool) -> Result<(), DrillError> {
        loop {
            let since = self.manual_steps.borrow().last().map_or(repaired, |(at, _)| repaired.max(*at));
            let is_late = self.now() > repaired + WAIT_MAX;
            match self.workload.not_serving(since) {
                None if is_late || !needs_green || self.observer.is_green_since(since) => return Ok(()),
                Some(problem) if is_late => {
                    return Err(DrillError::not_serving(format!("{problem}; no recovery"), WAIT_MAX));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    pub(super) fn now(&self) -> Mono {
        self.ctx.clock.now()
    }

    /// Adds a line to the report's timeline.
    pub(super) fn note(&self, line: &str) {
        self.log(&format!("  {line}"));
        self.notes.borrow_mut().push(Note { at: self.now(), text: line.to_owned() });
    }

    /// The wall time leads to the hosts' logs, and the other to the record.
    fn log(&self, line: &str) {
        progress(&format!("{} {:.1?} {line}", self.ctx.clock.wall(), self.now().since(Mono::default())));
    }
}

/// A fault excuses an action that fails, but not one that hangs.
fn is_repeated(attempt: &PlayedEvent, deadline: Mono) -> bool {
    let Span { start, end } = attempt.span;
    matches!(attempt.event.kind, Kind::Action(_))
        && attempt.has_failed()
        && start < deadline
        && end.since(start) < COMMAND_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::chaos::checks::tests::run;

    #[test]
    fn failed_action_is_repeated_unless_it_hung() {
        let mut attempt = run("one-machine", "{ action = 'backup' }").record.rounds[0].events.remove(0);
        attempt.outcome = Outcome::Failed("it did not succeed".to_owned());
        let deadline = attempt.span.start + COMMAND_TIMEOUT + RECOVERY_MAX;
        assert!(is_repeated(&attempt, deadline));

        attempt.span.end = attempt.span.start + COMMAND_TIMEOUT;
        assert!(!is_repeated(&attempt, deadline));
    }
}
