//! What the hosts of an application share: one plan, and a report from each host.
//!
//! Both hold numbers, addresses and messages. What a release runs is known only to each host.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

use super::view::{AppInstance, Deploy, DeployKind, DeployState, InstanceState};
use crate::scaling::check::LOCAL_MAX;
use crate::scaling::record::shorten;

pub(super) const FIRST_RELEASE: u32 = 1;
const DEPLOYS_MAX: usize = 20;

/// Numbers of instances, by release.
pub(super) type Share = BTreeMap<u32, u32>;
/// The reports of the live hosts, by host id.
pub(super) type Reports = BTreeMap<String, Report>;

/// What should run where.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Plan {
    pub(super) count: u32,
    pub(super) release: u32,
    pub(super) previous: Option<u32>,
    /// Newest first.
    pub(super) deploys: Vec<Deploy>,
    /// How many of `count` the newest deploy has given to its release. A canary is additional.
    pub(super) replaced: u32,
    /// By host id.
    pub(super) shares: BTreeMap<String, Share>,
    /// Grows with each change of `shares`.
    pub(super) revision: u64,
}

/// What runs on one host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The address of its operator.
    pub(super) address: String,
    /// Grows with each write.
    pub(super) heartbeat: u64,
    /// The plan's revision that the host has acted on.
    pub(super) revision: u64,
    /// The [`Plan::last_id`] to which `failure` and `is_changed` refer.
    pub(super) deploy: u32,
    /// Each release of which it has a snapshot, with the oldest release whose snapshot is identical.
    pub(super) releases: BTreeMap<u32, u32>,
    /// The current release's directory. Only for display.
    pub(super) dir: Option<String>,
    /// Whether its configuration holds a definition that no deploy has tried.
    pub(super) is_changed: bool,
    pub(super) instances: Vec<AppInstance>,
    /// Why the release that is being deployed does not run here.
    pub(super) failure: Option<Failure>,
    /// Failed attempts in a row to start the current release.
    pub(super) failed_starts: u32,
    /// Of the current release.
    pub(super) recent_crashes: u32,
    /// Any other problem.
    pub(super) error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Failure {
    pub(super) cause: String,
    /// Empty if no process was started.
    pub(super) instance: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(in crate::scaling) enum RequestError {
    #[error(
        "a change to release {0} is in progress; wait for its end, or cancel a deploy with `seawall rollback`"
    )]
    InProgress(u32),
    #[error("no live host has an earlier release to return to")]
    NoPrevious,
    #[error(
        "release {0} has the same command, directory and environment as the current one, so a rollback would run the \
         same files; keep each version in a directory of its own, and set `dir` to a symbolic link"
    )]
    Identical(u32),
}

impl Plan {
    pub(super) fn new(count: u32) -> Plan {
        Plan { count, release: FIRST_RELEASE, ..Plan::default() }
    }

    /// A plan that was edited in the registry must not make a host start any number of processes.
    pub(super) fn is_valid(&self) -> bool {
        let planned: u64 =
            self.shares.values().flat_map(|share| share.values()).copied().map(u64::from).sum();
        self.release >= FIRST_RELEASE && self.count <= LOCAL_MAX && planned <= 2 * u64::from(LOCAL_MAX) + 1
    }

    pub(super) fn is_older_than(&self, other: &Plan) -> bool {
        (self.last_id(), self.revision) < (other.last_id(), other.revision)
    }

    /// The plan to which a request applies, if the registry has `self` and this host has seen `known`.
    ///
    /// The hosts replace a restored, older plan with theirs, and would discard a change to it.
    pub(super) fn or_newer(self, known: Option<Plan>) -> Plan {
        known.filter(|known| self.is_older_than(known)).unwrap_or(self)
    }

    /// A new release has the id of its deploy as its number, so no number is used twice.
    pub(super) fn last_id(&self) -> u32 {
        self.deploys.first().map_or(FIRST_RELEASE, |deploy| deploy.id)
    }

    pub(super) fn in_progress(&self) -> Option<&Deploy> {
        self.deploys.first().filter(|deploy| !deploy.state.is_finished())
    }

    /// The deploy in progress, unless it is being reverted.
    pub(super) fn advancing(&self) -> Option<&Deploy> {
        self.in_progress().filter(|deploy| deploy.state != DeployState::Reverting)
    }

    /// The release whose canary is being tried.
    pub(super) fn canary(&self) -> Option<u32> {
        self.in_progress().filter(|deploy| deploy.state == DeployState::Canary).map(|deploy| deploy.to)
    }

    pub(super) fn is_preparing(&self) -> bool {
        self.in_progress().is_some_and(|deploy| deploy.state == DeployState::Preparing)
    }

    /// The previous release, if a rollback has left it.
    pub(super) fn rolled_back(&self) -> Option<u32> {
        let last = self.deploys.iter().find(|deploy| deploy.state == DeployState::Done)?;
        (last.kind == DeployKind::Rollback).then_some(last.from)
    }

    pub(super) fn wanted(&self, host: &str, release: u32) -> u32 {
        self.shares.get(host).and_then(|share| share.get(&release)).copied().unwrap_or(0)
    }

    /// Whether instances of `release` should serve while wanted ones are missing. A failed canary should not.
    pub(super) fn may_serve(&self, release: u32) -> bool {
        let has_replaced = |deploy: &Deploy| deploy.to == release && self.replaced > 0;
        release == self.release || self.in_progress().is_some_and(has_replaced)
    }

    /// Whether further instances of `release` may get traffic.
    pub(super) fn may_register(&self, release: u32) -> bool {
        release == self.release || self.advancing().is_some_and(|deploy| deploy.to == release)
    }

    /// Whether a live host has a snapshot of `release`.
    ///
    /// The shares count too: a registry that was emptied or restored lacks the reports until the hosts write them again.
    pub(super) fn is_on_any_host(&self, release: u32, reports: &Reports) -> bool {
        reports.values().any(|report| report.has(release))
            || self.shares.values().any(|share| share.contains_key(&release))
    }

    /// The release that a host may take from its configuration now, if it has no snapshot of it.
    ///
    /// After a rollback or a revert the files probably hold the rejected version, so they are the last resort.
    pub(super) fn configured_release(&self, reports: &Reports) -> Option<u32> {
        let is_lost = !self.is_on_any_host(self.release, reports);
        match self.deploys.first() {
            None => Some(self.release),
            Some(last) if last.kind != DeployKind::Rollback && last.error.is_empty() => Some(last.to),
            Some(_) => is_lost.then_some(self.release),
        }
    }

    pub(super) fn deploy(&mut self, kind: DeployKind, at: Wall) -> Result<(), RequestError> {
        if let Some(deploy) = self.advancing() {
            return Err(RequestError::InProgress(deploy.to));
        }

        // A fix must not wait for a release that no longer starts.
        if self.in_progress().is_some() {
            self.set_state(DeployState::Reverted, "a newer deploy has taken over".to_owned());
        }
        self.begin(kind, self.last_id().saturating_add(1), at);
        Ok(())
    }

    /// Cancels the deploy in progress, or else returns to the previous release.
    pub(super) fn roll_back(&mut self, reports: &Reports, at: Wall) -> Result<(), RequestError> {
        if let Some(deploy) = self.in_progress() {
            if deploy.kind == DeployKind::Rollback {
                return Err(RequestError::InProgress(deploy.to));
            }
            if deploy.state != DeployState::Reverting {
                self.revert("", Failure::new("a rollback has cancelled it"));
            }
            return Ok(());
        }

        let previous = self.previous.ok_or(RequestError::NoPrevious)?;
        let hosts: Vec<_> = reports.values().filter(|report| report.has(previous)).collect();
        if hosts.is_empty() {
            return Err(RequestError::NoPrevious);
        }
        if hosts.iter().all(|report| report.are_identical(previous, self.release)) {
            return Err(RequestError::Identical(previous));
        }
        self.begin(DeployKind::Rollback, previous, at);
        Ok(())
    }

    fn begin(&mut self, kind: DeployKind, to: u32, at: Wall) {
        let deploy = Deploy {
            id: self.last_id().saturating_add(1),
            at: at.0,
            kind,
            from: self.release,
            to,
            progress: format!("preparing release {to}"),
            ..Deploy::default()
        };
        self.deploys.insert(0, deploy);
        self.deploys.truncate(DEPLOYS_MAX);
        self.replaced = 0;
    }

    pub(super) fn set_state(&mut self, state: DeployState, progress: String) {
        if let Some(deploy) = self.deploys.first_mut() {
            deploy.state = state;
            deploy.progress = progress;
        }
    }

    pub(super) fn revert(&mut self, address: &str, failure: Failure) {
        self.set_state(DeployState::Reverting, format!("returning to release {}", self.release));
        if let Some(deploy) = self.deploys.first_mut() {
            deploy.error = failure.cause;
            deploy.instance = failure.instance;
            deploy.host = address.to_owned();
        }
    }
}

impl Report {
    pub(super) fn has(&self, release: u32) -> bool {
        self.releases.contains_key(&release)
    }

    pub(super) fn healthy(&self, release: u32) -> impl Iterator<Item = &AppInstance> {
        let healthy = self.instances.iter().filter(|instance| instance.state == InstanceState::Healthy);
        healthy.filter(move |instance| instance.release == release)
    }

    pub(super) fn are_identical(&self, one: u32, other: u32) -> bool {
        self.has(one) && self.releases.get(&one) == self.releases.get(&other)
    }
}

impl Failure {
    pub(super) fn new(cause: &str) -> Failure {
        Failure { cause: shorten(cause), instance: String::new() }
    }
}

pub(super) fn instances(reports: &Reports) -> impl Iterator<Item = &AppInstance> {
    reports.values().flat_map(|report| &report.instances)
}

/// The healthy instances of `release` on all hosts.
pub(super) fn healthy(reports: &Reports, release: u32) -> impl Iterator<Item = &AppInstance> {
    reports.values().flat_map(move |report| report.healthy(release))
}
