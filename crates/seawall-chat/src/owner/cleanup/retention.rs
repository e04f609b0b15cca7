//! Deletes expired messages. Policies of guilds and of accounts are applied independently, so the shortest wins.

use seawall_policy::Wall;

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

/// Applies the policies of some guilds. Returns false if none is due.
pub(super) async fn run_guilds(job: &mut Job) -> JobResult<bool> {
    let due = job.term.storage.guilds_due(GUILDS_MAX).await?;
    for policy in &due {
        let (subject, started_at) = (Subject::Guild(policy.id), job.term.clock.wall());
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
pub(super) async fn run_accounts(job: &mut Job) -> JobResult<bool> {
    let saved = job.term.storage.progress::<Sweep>(SWEEP).await?;
    let mut sweep = match saved {
        Some(sweep) => sweep,
        None => {
            let due = job.term.storage.accounts_due(ACCOUNTS_MAX).await?;
            let Some(oldest) = due.iter().min_by_key(|policy| policy.swept_at.0) else { return Ok(false) };
            // Earlier sweeps have covered older messages, so only a changed policy needs a scan of the whole history.
            let now = job.term.clock.wall();
            let range = (Id(oldest.cutoff(oldest.swept_at).0.saturating_sub(1)), oldest.cutoff(now));
            let target = |policy: &Retention| {
                (policy.id, Target { policy: Some(policy.version), ..Target::default() })
            };
            Sweep::new(due.iter().map(target).collect(), range, now)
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
