//! The loop of every operator: observe, accept a request, act if it holds the lease, and publish the status.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::problem::Problem;
use tokio::sync::{mpsc, oneshot, watch};

use super::decide::{self, Request};
use super::observation::Observation;
use super::record::{self, Operation, Progress, Record, StepName};
use super::registries::Reading;
use super::status::Status;
use super::{Shared, metrics};
use crate::records::{Condition, RecordError};

const INTERVAL: Duration = Duration::from_secs(1);
/// For the lease holder while a region is silent or an operation runs. Each step waits for a round.
const URGENT_INTERVAL: Duration = Duration::from_millis(250);
/// Of a request that meets the lease holder's own changes to the record.
const ATTEMPTS_MAX: usize = 3;

pub(super) type Call = (Request, oneshot::Sender<Result<Operation, Problem>>);

pub(super) struct Controller {
    pub(super) shared: Arc<Shared>,
    pub(super) seen: Observation,
    /// As last read.
    pub(super) record: Record,
    pub(super) status: watch::Sender<Arc<Status>>,
}

impl Controller {
    pub(super) async fn run(mut self, mut calls: mpsc::Receiver<Call>) {
        let (tasks, lease) = (self.shared.context.host.tasks.clone(), self.shared.sites.lease.clone());
        let mut hold = None;
        loop {
            let error = self.round().await.err();
            // An operation would resume after a reload, but its waits would start again.
            if self.record.running().is_none() || !lease.is_held() {
                hold = None;
            } else if hold.is_none() {
                hold = Some(self.shared.context.lifecycle.hold_reload("a region operation"));
            }
            self.publish(error);
            if self.shared.context.host.plants.has("self-approval") {
                self.approve_unasked().await;
            }
            let is_silent = |name: &str| !self.seen.is_reachable(name) && !self.record.is_failed_over(name);
            let is_urgent = self.record.running().is_some()
                || self.seen.topology.regions.iter().any(|region| is_silent(&region.name));
            tokio::select! {
                is_running = tasks.sleep(if is_urgent && lease.is_held() { URGENT_INTERVAL } else { INTERVAL }) => {
                    if !is_running {
                        return;
                    }
                }
                Some((request, reply)) = calls.recv() => {
                    // A caller that has given up must not start a failover later.
                    if !reply.is_closed() {
                        let result = self.accept(&request).await;
                        drop(reply.send(result));
                    }
                }
            }
        }
    }

    /// Returns the version of the stored record, and whether that is behind `self.record`.
    async fn observe(&mut self) -> Result<(u64, bool), String> {
        let Shared { sites, probes, context, .. } = &*self.shared;
        let (clock, mut reading) = (&context.host.clock, sites.read(&self.seen).await);
        let clusters =
            reading.as_mut().map(|reading| std::mem::take(&mut reading.clusters)).unwrap_or_default();
        self.seen.update(clusters, clock.now(), clock.wall());
        self.seen.reports = probes.reports(&self.seen.site);
        self.seen.applied = self.shared.routing().applied.clone();
        let Reading { record, version, is_adopted, holds, .. } = reading?;
        self.seen.holds = holds;
        self.seen.note_step(&record);
        self.record = record;

        let verifying = self.record.running().filter(|running| running.next_step() == Some(StepName::Verify));
        probes.set_verifying(verifying.map(|running| running.id));
        let seen = &self.seen;
        let acting = seen.databases.iter().map(|database| seen.acting(database, &self.record));
        let in_doubt = acting.filter(|cluster| {
            seen.leaderless_for(cluster).is_some() || !seen.is_reachable(seen.leading_region(cluster))
        });
        probes.set_in_doubt(in_doubt.map(|cluster| cluster.scope.clone()).collect());
        Ok((version, is_adopted))
    }

    async fn round(&mut self) -> Result<(), String> {
        let (mut version, is_adopted) = self.observe().await?;
        let sites = &self.shared.sites;
        if !sites.lease.is_held() {
            self.shared.routing().set_wanted(Default::default());
            return Ok(());
        }
        let mut record = self.record.clone();
        let writes = decide::round(&self.seen, &mut record);
        if record != self.record || is_adopted {
            record.revision += u64::from(record != self.record);
            version = match sites.save(&record, Condition::fenced_version(version)).await {
                Ok(version) => version,
                Err(RecordError::Conflict | RecordError::NotHolder) => return Ok(()),
                Err(error) => return Err(error.to_string()),
            };
            log_progress(&self.record, &record);
            self.record = record;
        }
        let drains = decide::leads(&self.seen, &self.record).then(|| self.record.drains.clone());
        self.shared.routing().set_wanted(drains.unwrap_or_default());
        let mut outcome = Ok(());
        for (write, result) in writes.iter().zip(sites.apply(&writes, version).await) {
            match result {
                Ok(()) => {
                    tracing::info!(key = write.key, purpose = write.purpose, "changed a key of Patroni")
                }
                Err(error) => outcome = Err(format!("cannot change {}: {error}", write.key)),
            }
        }
        outcome
    }

    /// The failpoint `self-approval`.
    async fn approve_unasked(&mut self) {
        let status = self.status.borrow().clone();
        let Some(lost) = status.regions.iter().find(|region| region.awaiting_approval.is_some()) else {
            return;
        };
        let request =
            Request { kind: record::Kind::Failover, region: lost.name.clone(), to: None, is_approved: true };
        drop(self.accept(&request).await);
    }

    /// Any operator may record a request. The lease holder then runs it.
    async fn accept(&mut self, request: &Request) -> Result<Operation, Problem> {
        for _ in 0..ATTEMPTS_MAX {
            let (version, _) = self.observe().await.map_err(Problem::unavailable)?;
            let mut record = self.record.clone();
            let operation = decide::accept(&self.seen, &mut record, request)?;
            if record == self.record {
                return Ok(operation);
            }
            record.revision += 1;
            match self.shared.sites.save(&record, Condition::version(version)).await {
                Ok(_) => {
                    log_progress(&self.record, &record);
                    self.record = record;
                    self.publish(None);
                    return Ok(operation);
                }
                Err(RecordError::Conflict) => {}
                Err(error) => return Err(Problem::outcome_unknown(error.to_string())),
            }
        }
        Err(Problem::unavailable(RecordError::Conflict.to_string()))
    }

    fn publish(&self, error: Option<String>) {
        let status = Arc::new(Status::new(&self.seen, &self.record, self.shared.sites.lease.holder(), error));
        metrics::update(&self.shared.context.host.metrics, &status, self.seen.wall);
        let before = self.status.send_replace(status.clone());
        if let (None, Some(error)) = (&before.error, &status.error) {
            tracing::warn!(error, "cannot manage the regions, retrying");
        }
        for (was, now) in before.regions.iter().zip(&status.regions) {
            if let (None, Some(reason)) = (&was.awaiting_approval, &now.awaiting_approval) {
                tracing::warn!(region = now.name, reason, "a failover awaits approval");
            }
        }
    }
}

fn log_progress(before: &Record, after: &Record) {
    let Some(now @ Operation { id, region, .. }) = after.operations.first() else { return };
    let was = before.operations.first().filter(|was| was.id == *id);
    if was.is_none() {
        let (kind, mode) = (record::name(&now.kind), record::name(&now.mode));
        tracing::warn!(id, kind, region, mode, "region operation started");
    }
    for step in now.steps.iter().skip(was.map_or(0, |was| was.steps.len())) {
        tracing::info!(
            id,
            step = record::name(&step.name),
            detail = step.detail,
            "region operation advanced"
        );
    }
    if now.state == Progress::Failed && was.is_none_or(|was| was.state != Progress::Failed) {
        tracing::error!(id, reason = now.waiting, "region operation failed");
    }
}
