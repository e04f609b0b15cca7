//! What a named drill adds to its schedule: probes that are tied to an event, and its own measures.

use super::record::{PlayedEvent, Run};
use super::round::Player;
use super::schedule::Action;
use super::site::Site;
use crate::scenario::{DrillError, Repeat};

/// The methods are in the order of their calls. An error fails the event, or stops the run.
pub(super) trait Drill {
    /// The cluster's directory is written and the machines run, but nothing is installed.
    fn configure(&self, _site: &Site<'_>) -> Result<(), DrillError> {
        Ok(())
    }

    /// The clients have started.
    async fn start(&mut self, _player: &Player<'_>) -> Result<(), DrillError> {
        Ok(())
    }

    async fn before_round(&self, _player: &Player<'_>, _index: usize) -> Result<(), DrillError> {
        Ok(())
    }

    /// The event's hosts are known.
    async fn before(&self, _player: &Player<'_>, _event: &PlayedEvent) -> Result<(), DrillError> {
        Ok(())
    }

    /// The fault is injected. It lasts until this returns, and at least for its duration.
    async fn during(&self, _player: &Player<'_>, _fault: &PlayedEvent) -> Result<(), DrillError> {
        Ok(())
    }

    async fn perform(&self, player: &Player<'_>, action: Action, hosts: &[String]) -> Result<(), DrillError> {
        player.act(action, hosts).await
    }

    /// The fault is repaired, or the action has succeeded.
    async fn after(&self, _player: &Player<'_>, _event: &PlayedEvent) -> Result<(), DrillError> {
        Ok(())
    }

    /// Whether the events so far have missed a target. A negative control then stops, without recovery or audit.
    fn has_missed(&self) -> bool {
        false
    }

    /// Everything serves again.
    async fn after_round(&self, _player: &Player<'_>, _index: usize) -> Result<(), DrillError> {
        Ok(())
    }

    /// Every round has been played, and the clients still run.
    async fn end(&mut self, _player: &Player<'_>) -> Result<(), DrillError> {
        Ok(())
    }

    /// Also called for a run that stopped early.
    fn measure(&self, _run: &Run, _repeat: &mut Repeat) {}
}

/// Adds nothing to the schedule.
pub(super) struct Plain;

impl Drill for Plain {}
