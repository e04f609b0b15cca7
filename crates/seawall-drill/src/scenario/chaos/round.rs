//! Plays the rounds of a schedule: the events, the repetition of failed actions, and the wait for recovery.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Mono;
use tokio::time::sleep;

use super::observe::Observer;
use super::record::{Outcome, PlayedEvent, PlayedRound, RECOVERY_MAX, Record, Span};
use super::schedule::{Action, Event, Kind, Round, Selector};
use super::site::Site;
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
}

impl Player<'_> {
    /// Stops after a round that leaves something broken, because later failures could not be attributed.
    pub(super) async fn play(&self, rounds: &[Round], record: &mut Record) -> Result<(), DrillError> {
        let script = async {
            let serving = self.settle(self.now()).await;
            record.load.start = self.now();
            serving?;
            for (number, round) in (1..).zip(rounds) {
                self.note(&format!("round {number} of {}", rounds.len()));
                self.play_round(round, record).await?;
                self.workload.start_transactions(self.site).await?;
            }

            // A short schedule leaves the clients little time between its faults.
            let deadline = self.now() + WAIT_MAX;
            while !self.workload.has_enough_operations() && self.now() < deadline {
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
                self.note(&step);
                self.manual_steps.borrow_mut().push((self.now(), step));
            }
            sleep(RUNBOOK_INTERVAL).await;
        }
    }

    async fn play_round(&self, round: &Round, record: &mut Record) -> Result<(), DrillError> {
        let start = self.now();
        let members = self.site.members();
        let mut events = join_all(round.events.iter().map(|event| self.play_event(event))).await;

        let mut unfinished = None;
        for attempts in join_all(events.drain(..).map(|first| self.finish(first))).await {
            unfinished =
                unfinished.or(attempts.last().filter(|last| last.has_failed()).map(ToString::to_string));
            events.extend(attempts);
        }
        events.sort_by_key(|event| event.span.start);

        let repaired = self.now();
        let outcome = match unfinished {
            Some(event) => Err(DrillError::Unexpected(event)),
            None => self.settle(repaired).await,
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

    async fn play_event(&self, event: &Event) -> PlayedEvent {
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
        if played.outcome == Outcome::Done { self.attempt(played).await } else { played }
    }

    async fn resolve(&self, selector: Option<Selector>) -> Result<Vec<String>, DrillError> {
        let Some(selector) = selector else { return Ok(Vec::new()) };
        self.site.resolve(selector).await
    }

    /// Repeats a failed action until it succeeds, or has failed after the time for recovery. Returns all attempts.
    async fn finish(&self, first: PlayedEvent) -> Vec<PlayedEvent> {
        let deadline = self.now() + RECOVERY_MAX;
        let mut attempts = vec![first];
        while let Some(last) = attempts.last()
            && matches!(last.event.kind, Kind::Action(_))
            && last.has_failed()
            && last.span.start < deadline
        {
            sleep(REPETITION_PAUSE).await;
            attempts.push(self.attempt(PlayedEvent { is_repetition: true, ..last.clone() }).await);
        }
        attempts
    }

    async fn attempt(&self, mut played: PlayedEvent) -> PlayedEvent {
        self.note(&format!("  {} begins", played.event));
        let start = self.now();
        played.outcome = self
            .perform(&played)
            .await
            .map_or_else(|error| Outcome::Failed(chain(&error)), |()| Outcome::Done);
        played.span = Span { start, end: self.now() };
        self.note(&format!("  {played}"));
        played
    }

    async fn perform(&self, played: &PlayedEvent) -> Result<(), DrillError> {
        match played.event.kind {
            Kind::Fault(fault) => {
                let injected = faults::inject(self.site, &fault, &played.hosts, &played.peers).await?;
                sleep(played.event.duration).await;
                injected.repair().await
            }
            Kind::Action(Action::Revoke) => self.workload.revoke(self.site).await,
            Kind::Action(Action::Erase) => self.workload.erase(self.site).await,
            Kind::Action(action) => actions::perform(self.site, action, &played.hosts).await,
        }
    }

    /// Waits until everything serves and `status` succeeds, so that the next round starts with full redundancy. A
    /// `status` that keeps failing is left to the checkers.
    async fn settle(&self, repaired: Mono) -> Result<(), DrillError> {
        loop {
            let since = self.manual_steps.borrow().last().map_or(repaired, |(at, _)| repaired.max(*at));
            let is_late = self.now() > repaired + WAIT_MAX;
            match self.workload.not_serving(since) {
                None if is_late || self.observer.is_green_since(since) => return Ok(()),
                Some(problem) if is_late => {
                    return Err(DrillError::not_serving(format!("{problem}; no recovery"), WAIT_MAX));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn now(&self) -> Mono {
        self.ctx.clock.now()
    }

    /// The wall time leads to the hosts' logs, and the other to the record.
    fn note(&self, line: &str) {
        progress(&format!("{} {:.1?} {line}", self.ctx.clock.wall(), self.now().since(Mono::default())));
    }
}
