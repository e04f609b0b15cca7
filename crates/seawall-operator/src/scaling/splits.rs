//! Proposes to split a shard that is nearly full, and runs the split once it is approved.
//!
//! Both go through `seawall store`, so the operator itself never opens a database.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::problem::Problem;
use seawall_policy::autoscale::{Core, Observation, Reading};
use serde_json::Value;

use super::ApprovalState::{Approved, Done, Failed, Pending, Rejected, Running};
use super::approvals::{self, advance};
use super::config::Config;
use super::{Approval, Board, advice, record};
use crate::Context;
use crate::collect::catalog::items;

/// Evaluations between two listings of the shards, which count rows on SQLite: ten minutes by default.
const LIST_INTERVALS: u32 = 40;
const LIST_TIMEOUT: Duration = Duration::from_secs(600);
const SPLIT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long a proposal can be approved, and how long a rejected or failed one is not repeated.
const VALIDITY_MS: i64 = 24 * 3600 * 1000;

struct Shard {
    system: String,
    index: u32,
    range: String,
    bytes: u64,
    /// Whether it is part of a split or rebalance that is not complete. A system has one at a time.
    is_leftover: bool,
}

pub(super) struct Splits {
    pub(super) context: Context,
    pub(super) config: Arc<Config>,
    pub(super) board: Arc<Board>,
}

impl Splits {
    pub(super) async fn run(self) {
        let (mut shards, mut wait, mut last_error) = (Vec::new(), 0, None);
        while self.context.host.tasks.sleep(self.config.interval).await {
            if wait == 0 {
                (shards, wait) = (self.measure().await, LIST_INTERVALS);
            }
            wait -= 1;
            if !self.context.lease.is_held() {
                continue;
            }
            let result = self.act(&shards).await;
            if let Ok(true) = result {
                wait = 0;
            }
            let error = result.err().map(|problem| problem.message);
            if let (None, Some(error)) = (&last_error, &error) {
                tracing::warn!(error, "cannot update the proposed splits");
            }
            last_error = error;
        }
    }

    fn share(&self, shard: &Shard) -> f64 {
        shard.bytes as f64 / self.config.shard_size_max as f64
    }

    /// Lists the shards, and tells the advice how full the fullest is.
    async fn measure(&self) -> Vec<Shard> {
        let listed = self.list().await;
        self.board.state().storage = listed.as_ref().map_err(String::clone).and_then(|shards| {
            let active = shards.iter().filter(|shard| !shard.is_leftover);
            active.map(|shard| self.share(shard)).reduce(f64::max).ok_or("there are no shards yet".to_owned())
        });
        listed.unwrap_or_default()
    }

    async fn list(&self) -> Result<Vec<Shard>, String> {
        let shard = |shard: &Value| {
            let (system, index) = shard["shard"].as_str()?.rsplit_once('-')?;
            let is_leftover = shard["state"] != "active";
            let range = items(&shard["range"]).filter_map(Value::as_str).collect::<Vec<_>>().join("-");
            let (system, index, bytes) = (system.to_owned(), index.parse().ok()?, shard["bytes"].as_u64()?);
            Some(Shard { system, index, range, bytes, is_leftover })
        };
        Ok(items(&self.store(&["shards"], LIST_TIMEOUT).await?["shards"]).filter_map(shard).collect())
    }

    /// Takes the next step. Returns whether a split ran.
    async fn act(&self, shards: &[Shard]) -> Result<bool, Problem> {
        let (context, (approvals, _)) = (&self.context, approvals::load(&self.context).await?);
        // This task waits for its own splits, so this one is an earlier holder's.
        if let Some(Approval { id, action, .. }) = approvals.iter().find(|approval| approval.state == Running)
        {
            let result = format!(
                "the operator was interrupted; check `seawall store shards`, or resume with `{action}`"
            );
            approvals::update(context, true, &|all| advance(all, id, &[Running], (Failed, &result))).await?;
        }
        if let Some(approval @ Approval { id, action, .. }) = approvals.iter().find(|a| a.state == Approved) {
            let _hold = context.lifecycle.hold_reload("a split");
            approvals::update(context, true, &|all| advance(all, id, &[Approved], (Running, ""))).await?;
            tracing::info!(id, action, "running an approved action");
            let (state, result) =
                self.split(approval).await.map_or_else(|error| (Failed, error), |next| (Done, next));
            tracing::info!(id, state = state.name(), result, "an approved action has ended");
            // Not fenced, and also after a new holder has given it up: only this operator knows the result.
            let ended = approvals::update(context, false, &|all| {
                advance(all, id, &[Running, Failed], (state, &result))
            })
            .await;
            return ended.map(|_| true);
        }
        if let Some(proposal) = shards.iter().find_map(|shard| self.propose(shard, shards, &approvals)) {
            let add = |all: &mut Vec<Approval>| {
                all.insert(0, proposal.clone());
                Ok(proposal.clone())
            };
            let Approval { id, action, reason, .. } = approvals::update(context, true, &add).await?;
            tracing::warn!(id, action, reason, "waiting for `seawall scale approve`");
        }
        Ok(false)
    }

    /// A proposal for `shard`, if it is its system's largest and the database's trigger holds for it.
    fn propose(&self, shard: &Shard, shards: &[Shard], approvals: &[Approval]) -> Option<Approval> {
        let (Shard { system, index, range, bytes, .. }, clock) = (shard, &self.context.host.clock);
        let at = clock.wall().0;
        let precludes = |earlier: &Approval| match earlier.state {
            Pending | Approved | Running => true,
            Rejected | Failed | Done => earlier.range == *range && at < earlier.expires_at,
            _ => false,
        };
        if shards.iter().any(|other| other.system == *system && (other.is_leftover || other.bytes > *bytes))
            || approvals.iter().any(|earlier| earlier.system == *system && precludes(earlier))
        {
            return None;
        }
        let observation = Observation::new(1).with(advice::STORAGE, Reading::group(self.share(shard)));
        let fired = Core::new(&advice::policy("database")?).step(clock.now(), &observation).advice;
        let cause = fired.into_iter().find(|fired| fired.action == advice::SPLIT)?.reason;
        Some(Approval {
            id: record::new_id().ok()?,
            at,
            expires_at: at + VALIDITY_MS,
            system: system.clone(),
            shard: *index,
            range: range.clone(),
            action: format!("seawall store split {system} --shard {index}"),
            reason: format!("{system}-{index} has {bytes} of {} bytes: {cause}", self.config.shard_size_max),
            state: Pending,
            result: String::new(),
        })
    }

    /// Returns the next step. Completing is left to the admin, because it cannot be undone.
    async fn split(&self, Approval { system, shard, range, .. }: &Approval) -> Result<String, String> {
        let mut shards = self.list().await?;
        shards.retain(|listed| listed.system == *system);
        let is_same = shards.iter().any(|listed| listed.index == *shard && listed.range == *range);
        if !is_same || shards.iter().any(|listed| listed.is_leftover) {
            return Err("the shards have changed since the proposal; nothing was done".to_owned());
        }
        self.store(&["split", system, "--shard", &shard.to_string()], SPLIT_TIMEOUT).await?;
        Ok(format!(
            "make it final with `seawall store split {system} --complete`, or undo it with --rollback"
        ))
    }

    /// Runs `seawall store ARGS --json`. The command is killed at the timeout, and when the operator stops.
    async fn store(&self, args: &[&str], timeout: Duration) -> Result<Value, String> {
        let (launch, name) = (&self.config.launch, format!("`seawall store {}`", args[0]));
        let mut command = tokio::process::Command::new(&launch.binary);
        command
            .arg("store")
            .args(args)
            .arg("--json")
            .args(&launch.args)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output =
            tokio::time::timeout(timeout, command.output()).await.map_err(|_| format!("{name} timed out"))?;
        let output = output.map_err(|error| format!("cannot run {name}: {error}"))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(record::shorten(&format!(
                "{name} failed: {}",
                errors.lines().last().unwrap_or("no message")
            )));
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }
}
