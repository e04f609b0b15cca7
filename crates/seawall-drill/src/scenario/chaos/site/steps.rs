//! Carries out the steps of an action. After a failure, the administrator continues with the step that failed,
//! unless a failover has lost an earlier step of a split.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::{Mono, Rng};
use seawall_rig::hosts::RigError;

use super::commands::append;
use super::{REGIONS, Site, blocking};
use crate::scenario::chaos::record::Span;
use crate::scenario::chaos::schedule::Selector;
use crate::scenario::{DrillError, RunContext};

/// How `--rollback` and `--complete` refuse after a lost cutover, and `--cancel` after a lost rollback.
const LOST_STEP_REFUSALS: [&str; 3] =
    ["nothing to roll back", "has copies that were not switched to", "has already switched"];

pub(in crate::scenario::chaos) enum Step {
    /// A command line of `seawall`, for the cluster's directory.
    Seawall(String),
    /// `seawall cluster apply` with these flags.
    Apply(&'static [&'static str]),
    /// A script for these hosts at once.
    On(Vec<String>, String),
    /// A script for the hosts that are members when the step runs.
    OnMembers(String),
    OnPrimary(String),
    /// Like `OnPrimary`, for the steps after a split's cutover, which a failover between regions may have lost.
    EndSplit(String),
    /// Records when this step runs.
    RollBackChat(Box<Step>),
    /// Gives the clients these members and the current CA.
    Publish(Vec<String>),
    Provision(String),
    /// Until it is provisioned again.
    PowerOff(String),
    NewRelease,
    /// Moves out of this host's region.
    Failover(String),
    Failback,
    /// Begins the span whose writes a restore may lose.
    BeginBackup,
    /// Gives all machines empty disks.
    Destroy,
    Pause(Duration),
    WaitForStatus,
}

impl Step {
    /// Whether the action must start again from its first step after this one has failed with `error`.
    fn must_start_over(&self, error: &DrillError) -> bool {
        if let Step::RollBackChat(step) = self {
            return step.must_start_over(error);
        }
        let DrillError::Rig(RigError::Failed { stderr, .. }) = error else { return false };
        matches!(self, Step::EndSplit(_)) && LOST_STEP_REFUSALS.iter().any(|refusal| stderr.contains(refusal))
    }
}

/// An action that has failed.
struct Unfinished {
    steps: Vec<Step>,
    /// The index of the step at which it continues.
    next: usize,
}

pub(super) struct Progress {
    unfinished: BTreeMap<String, Unfinished>,
    /// What `cluster apply` installs.
    binary: PathBuf,
    backup_began: Mono,
    restores: Vec<Span>,
    chat_rollbacks: Vec<Span>,
    rng: Rng,
}

impl Progress {
    pub(super) fn new(ctx: &RunContext) -> Progress {
        Progress {
            unfinished: BTreeMap::new(),
            binary: ctx.options.binary.clone(),
            backup_began: Mono::default(),
            restores: Vec::new(),
            chat_rollbacks: Vec::new(),
            rng: Rng::new(ctx.seed),
        }
    }
}

impl Site<'_> {
    /// Continues the action `name` if it has failed, and otherwise takes the steps from `plan`.
    pub(in crate::scenario::chaos) async fn carry_out(
        &self,
        name: String,
        plan: impl Future<Output = Result<Vec<Step>, DrillError>>,
    ) -> Result<(), DrillError> {
        let unfinished = self.progress.borrow_mut().unfinished.remove(&name);
        let Unfinished { steps, next } = match unfinished {
            Some(unfinished) => unfinished,
            None => Unfinished { steps: plan.await?, next: 0 },
        };
        for index in next..steps.len() {
            if let Err(error) = self.take(&steps[index]).await {
                let next = if steps[index].must_start_over(&error) { 0 } else { index };
                self.progress.borrow_mut().unfinished.insert(name, Unfinished { steps, next });
                return Err(error);
            }
        }
        Ok(())
    }

    async fn take(&self, step: &Step) -> Result<(), DrillError> {
        match step {
            Step::Seawall(line) => drop(self.seawall(&Vec::from_iter(line.split(' '))).await?),
            Step::Apply(flags) => self.apply(flags).await?,
            Step::On(hosts, script) => on_each(hosts, |name| self.ssh(name, script)).await?,
            Step::OnMembers(script) => on_each(&self.members(), |name| self.ssh(name, script)).await?,
            Step::OnPrimary(script) | Step::EndSplit(script) => {
                on_each(&self.resolve(Selector::Primary).await?, |name| self.ssh(name, script)).await?
            }
            Step::RollBackChat(step) => {
                let start = self.ctx.clock.now();
                let outcome = Box::pin(self.take(step)).await;
                // After any other failure, it may have switched.
                if !outcome.as_ref().is_err_and(|error| step.must_start_over(error)) {
                    self.progress.borrow_mut().chat_rollbacks.push(Span { start, end: self.ctx.clock.now() });
                }
                outcome?;
            }
            Step::Publish(members) => self.publish(members)?,
            Step::Provision(name) => self.provision(name).await?,
            Step::PowerOff(name) => {
                let host = self.host(name).clone();
                blocking(move || host.power_off()).await?;
            }
            Step::NewRelease => drop(self.new_release().await?),
            Step::Failover(host) => {
                let members = self.members();
                let index = usize::from(members[0] != *host);
                self.region(&members[1 - index], &["failover", REGIONS[index]]).await?;
            }
            Step::Failback => self.fail_back().await?,
            Step::BeginBackup => self.progress.borrow_mut().backup_began = self.ctx.clock.now(),
            Step::Destroy => self.destroy().await?,
            Step::Pause(time) => tokio::time::sleep(*time).await,
            Step::WaitForStatus => self.wait_for("status").await?,
        }
        Ok(())
    }

    pub(in crate::scenario) async fn apply(&self, flags: &[&str]) -> Result<(), DrillError> {
        let binary = format!("--binary={}", self.progress.borrow().binary.display());
        self.seawall(&[&["cluster", "apply", &binary], flags].concat()).await.map(drop)
    }

    /// Gives the binary one more byte, so that the next `cluster apply` has one to replace.
    pub(in crate::scenario) async fn new_release(&self) -> Result<PathBuf, DrillError> {
        let copy = self.dir.with_file_name("seawall");
        if !copy.exists() {
            tokio::fs::copy(&self.ctx.options.binary, &copy)
                .await
                .map_err(DrillError::setup("copy the binary"))?;
        }
        append(&copy, "\0")?;
        self.progress.borrow_mut().binary.clone_from(&copy);
        Ok(copy)
    }

    async fn destroy(&self) -> Result<(), DrillError> {
        let outcome = on_each(&self.machine_names(), |name| self.provision(name)).await;
        let mut progress = self.progress.borrow_mut();
        let span = Span { start: progress.backup_began, end: self.ctx.clock.now() };
        progress.restores.push(span);
        outcome
    }

    /// The spans whose writes a restore may have lost, in any system.
    pub(in crate::scenario::chaos) fn restores(&self) -> Vec<Span> {
        self.progress.borrow().restores.clone()
    }

    pub(in crate::scenario::chaos) fn chat_rollbacks(&self) -> Vec<Span> {
        self.progress.borrow().chat_rollbacks.clone()
    }

    /// The next host that has never been a member.
    pub(in crate::scenario::chaos) fn spare(&self) -> Result<String, DrillError> {
        let mut names = self.network.hosts().iter().map(|host| host.name().to_owned());
        let spare = names.find(|name| name.starts_with("node") && self.machine(name).is_none());
        spare.ok_or_else(|| DrillError::Usage(format!("a schedule can add at most {} hosts", super::SPARES)))
    }

    /// A choice that follows from the seed.
    pub(in crate::scenario::chaos) fn choose<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.progress.borrow_mut().rng.next_u64() as usize % choices.len()]
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        // The copy of the binary is larger than all logs that are kept.
        drop(fs::remove_file(self.dir.with_file_name("seawall")));
    }
}

/// Waits for all hosts, so that a repetition finds none still working.
async fn on_each<'a, T, F>(hosts: &'a [String], work: impl Fn(&'a String) -> F) -> Result<(), DrillError>
where
    F: Future<Output = Result<T, DrillError>>,
{
    join_all(hosts.iter().map(work)).await.into_iter().try_for_each(|outcome| outcome.map(drop))
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;

    use super::*;

    fn failure(stderr: &str) -> DrillError {
        let command = "ssh".to_owned();
        RigError::Failed { command, status: ExitStatus::default(), stderr: stderr.to_owned() }.into()
    }

    #[test]
    fn split_starts_over_only_with_regions_and_after_a_lost_step() {
        let with_regions = Step::EndSplit(String::new());
        let of_chat = Step::RollBackChat(Box::new(Step::EndSplit(String::new())));
        let without_regions = Step::On(Vec::new(), String::new());
        for refusal in [
            "nothing to roll back: there was no cutover, or it was completed",
            "chat has copies that were not switched to; run the command without --complete first, or with --cancel",
            "chat has already switched; undo that with --rollback, or make it final with --complete",
        ] {
            assert!(with_regions.must_start_over(&failure(refusal)), "{refusal}");
            assert!(of_chat.must_start_over(&failure(refusal)), "{refusal}");
            assert!(!without_regions.must_start_over(&failure(refusal)), "{refusal}");
        }

        assert!(!with_regions.must_start_over(&failure("connection refused")));
        assert!(!with_regions.must_start_over(&DrillError::Interrupted));
    }
}
