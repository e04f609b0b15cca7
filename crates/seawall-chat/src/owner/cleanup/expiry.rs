//! Deletes expired interactions, ephemeral messages and audit log entries, and archives idle threads.

use super::clock_guard::ClockGuard;
use super::{Job, JobResult, PURGE_MAX};
use crate::command::Purge;
use crate::owner::actors::ActorKey;

/// Does one page of each. Returns whether either may have more.
pub(super) async fn run(job: &mut Job, guard: &mut ClockGuard) -> JobResult<bool> {
    let storage = job.term.storage.clone();
    let mut deletions = storage.expired_interactions(PURGE_MAX).await?;

    let now = guard.observe(job.term.clock.wall(), job.term.clock.now());
    if storage.first_audit_expiry(now).await?.is_some_and(|expired_at| guard.allows(expired_at)) {
        deletions.extend(storage.expired_audit_entries(now, PURGE_MAX).await?);
    }

    let mut had_work = !deletions.is_empty();
    for (hk, delete) in deletions {
        job.write(hk, delete).await?;
        job.throttle(1).await;
    }
    for (guild, thread) in storage.due_threads(PURGE_MAX).await? {
        had_work |= job.purge(ActorKey::Guild(guild), Purge::IdleThread(thread)).await? == Some(true);
    }
    Ok(had_work)
}
