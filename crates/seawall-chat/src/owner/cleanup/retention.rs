//! Deletes expired messages. Policies of guilds and of accounts are applied independently, so the shortest wins.

use seawall_policy::Wall;

use super::clock_guard::ClockGuard;
use super::sweep::{Sweep, Target};
use super::{Job, JobResult, PURGE_MAX};
use crate::command::Purge;
use crate::id::Id;
use crate::storage::{ChannelLocation, Retention, Subject};

/// The name of the accounts' saved sweep.
const SWEEP: &str = "retention";
/// How often each policy is applied, in milliseconds. Periods are whole days.
const INTERVAL_MS: i64 = 3_600_000;
/// Due guilds per read.
const GUILDS_MAX: usize = 100;
/// Commits for one guild before the others get their turn.
const TURN_STEPS_MAX: u32 = 100;
/// Accounts that share a sweep. Each adds about 100 bytes to its saved state.
const ACCOUNTS_MAX: usize = 1000;
/// Policies that are brought forward per read.
const RESCHEDULED_MAX: usize = 1000;

/// Applies the policies of some guilds. Returns false if none is due.
pub(super) async fn run_guilds(job: &mut Job, guard: &mut ClockGuard) -> JobResult<bool> {
    bring_forward(job, guard, true).await?;

    let due = job.term.storage.guilds_due(GUILDS_MAX).await?;
    for policy in &due {
        let subject = Subject::Guild(policy.id);
        let started_at = guard.observe(job.term.clock.wall(), job.term.clock.now());
        if !guard.allows(policy.pending_since()) {
            reschedule(job, subject, policy, Wall(started_at.0 + INTERVAL_MS)).await?;
            continue;
        }

        let result = expire_in_guild(job, policy, policy.cutoff(started_at)).await;
        // A guild that is unfinished, or that failed, goes to the back of the queue.
        let (swept_at, due_at) = match result {
            Ok(true) => (started_at, Wall(started_at.0 + INTERVAL_MS)),
            Ok(false) | Err(_) => (policy.swept_at, job.term.clock.wall()),
        };
        job.write(subject.hk(), subject.schedule(policy.version, swept_at, due_at)).await?;
        result?;
    }
    Ok(!due.is_empty())
}

/// Returns whether no message before `cutoff` is left. The oldest messages go first, so no position is saved.
async fn expire_in_guild(job: &mut Job, policy: &Retention, cutoff: Id) -> JobResult<bool> {
    let (storage, location) = (job.term.storage.clone(), ChannelLocation::Guild(policy.id));
    let mut steps = 0;
    for channel in storage.channel_ids(policy.id).await? {
        loop {
            job.throttle(0).await;
            let expired = storage.message_users(location, channel, (Id(0), cutoff), PURGE_MAX as u32).await?;
            if expired.is_empty() {
                break;
            }
            let current = storage.retention(Subject::Guild(policy.id)).await?;
            if steps == TURN_STEPS_MAX || current.is_none_or(|current| current.version != policy.version) {
                return Ok(false);
            }
            steps += 1;
            let ids = expired.iter().map(|message| message.id).collect();
            job.purge_in(location, channel, Purge::Messages { channel, ids }).await?;
        }
    }
    Ok(true)
}

/// Runs or continues one sweep for accounts with the same period. Returns false if none is due.
pub(super) async fn run_accounts(job: &mut Job, guard: &mut ClockGuard) -> JobResult<bool> {
    bring_forward(job, guard, false).await?;

    let saved = job.term.storage.progress::<Sweep>(SWEEP).await?;
    let mut sweep = match saved {
        // Its range came from a clock that was ahead.
        Some(sweep) if sweep.started_at > job.term.clock.wall().0 + INTERVAL_MS => {
            return Sweep::end(job, SWEEP).await.map(|()| true);
        }
        Some(sweep) => sweep,
        None => {
            let due = job.term.storage.accounts_due(ACCOUNTS_MAX).await?;
            let now = guard.observe(job.term.clock.wall(), job.term.clock.now());
            let (ready, delayed): (Vec<Retention>, Vec<Retention>) =
                due.into_iter().partition(|policy| guard.allows(policy.pending_since()));
            for policy in &delayed {
                reschedule(job, Subject::User(policy.id), policy, Wall(now.0 + INTERVAL_MS)).await?;
            }

            let Some(sweep) = plan_sweep(&ready, now) else { return Ok(!delayed.is_empty()) };
            sweep
        }
    };

    sweep.run(job, SWEEP).await?;
    let (swept_at, due_at) = (Wall(sweep.started_at), Wall(sweep.started_at + INTERVAL_MS));
    for (user, target) in &sweep.users {
        let subject = Subject::User(*user);
        job.write(subject.hk(), subject.schedule(target.policy.unwrap_or_default(), swept_at, due_at))
            .await?;
        job.throttle(0).await;
    }
    Sweep::end(job, SWEEP).await.map(|()| true)
}

/// A sweep for policies with the same period; `None` if there are none.
fn plan_sweep(policies: &[Retention], now: Wall) -> Option<Sweep> {
    // Earlier sweeps have covered older messages, so only a changed policy needs a scan of the whole history. So does
    // one that was swept while the clock was ahead: messages have since been written in the range that it covered.
    let covered = |policy: &Retention| {
        if policy.swept_at.0 > now.0 + INTERVAL_MS { Id(0) } else { policy.cutoff(policy.swept_at) }
    };
    let start = policies.iter().map(covered).min()?;
    let range = (Id(start.0.saturating_sub(1)), policies.first()?.cutoff(now));

    let target =
        |policy: &Retention| (policy.id, Target { policy: Some(policy.version), ..Target::default() });
    Some(Sweep::new(policies.iter().map(target).collect(), range, now))
}

/// Makes policies due that were scheduled while the clock was ahead.
async fn bring_forward(job: &mut Job, guard: &mut ClockGuard, is_guild: bool) -> JobResult {
    let now = guard.observe(job.term.clock.wall(), job.term.clock.now());
    let latest = Wall(now.0 + 2 * INTERVAL_MS);
    let policies = job.term.storage.policies_due_after(is_guild, latest, RESCHEDULED_MAX).await?;
    for policy in &policies {
        let subject = if is_guild { Subject::Guild(policy.id) } else { Subject::User(policy.id) };
        reschedule(job, subject, policy, now).await?;
    }
    Ok(())
}

/// Changes when a policy is due, without recording a sweep.
async fn reschedule(job: &mut Job, subject: Subject, policy: &Retention, due_at: Wall) -> JobResult {
    job.write(subject.hk(), subject.schedule(policy.version, policy.swept_at, due_at)).await?;
    job.throttle(0).await;
    Ok(())
}
