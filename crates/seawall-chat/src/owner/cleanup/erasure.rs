//! Erases what deleted accounts leave behind: first their names, memberships and DMs, then their rows in other guilds,
//! then their messages, reactions and mentions.

use serde_json::{Value, json};

use super::sweep::{Sweep, Target};
use super::{Job, JobResult, PURGE_MAX};
use crate::command::Purge;
use crate::id::Id;
use crate::model::iso;
use crate::owner::actors::ActorKey;
use crate::storage::{
    ChannelLocation, Deletion, ScanKey, Storage, StorageError, deletion_finish, direct_lookup_delete, groups,
    hk_name, hk_user, ops,
};

/// The name of the saved sweep.
const SWEEP: &str = "erasure";
/// Accounts that share a sweep.
const ACCOUNTS_MAX: usize = 100;
/// Guilds per read.
const GUILDS_MAX: usize = 100;

/// Runs or continues one sweep. Returns false if no deletion is pending.
pub(super) async fn run(job: &mut Job) -> JobResult<bool> {
    let storage = job.term.storage.clone();
    let mut sweep = match storage.progress::<Sweep>(SWEEP).await? {
        Some(sweep) => sweep,
        None => {
            let users = storage.pending_deletions(ACCOUNTS_MAX).await?;
            if users.is_empty() {
                return Ok(false);
            }
            let users = users.into_iter().map(|(_, user)| (user, Target::default())).collect();
            Sweep::new(users, (Id(0), Id(i64::MAX.unsigned_abs())), job.term.clock.wall())
        }
    };
    sweep.checkpoint(job, SWEEP).await?;
    let users = sweep.users.keys().copied().collect::<Vec<_>>();
    for user in &users {
        release_bots(job, *user).await?;
        leave_everything(job, *user).await?;
    }
    for user in &users {
        scan_guilds(job, &mut sweep, *user).await?;
        erase_from_audit_logs(job, *user).await?;
    }
    sweep.run(job, SWEEP).await?;
    for (user, target) in &sweep.users {
        // A request that was in flight at the deletion may have joined a guild since. The user then stays pending.
        if !leave_everything(job, *user).await? {
            job.write(hk_user(*user), deletion_finish(*user, target.messages, job.term.clock.wall())).await?;
            tracing::info!(%user, messages = target.messages, "account erased");
        }
    }
    Sweep::end(job, SWEEP).await.map(|()| true)
}

/// Releases a user's name, and removes it from its guilds and DMs. Returns whether it had a guild or DM.
async fn leave_everything(job: &mut Job, user: Id) -> JobResult<bool> {
    let storage = job.term.storage.clone();
    if let Some(name) = storage.deletion(user).await?.and_then(|deletion| deletion.name) {
        job.write(hk_name(&name), ops::name_release(&name, user)).await?;
    }
    let guilds = storage.guilds_of(user).await?;
    let mut had_any = !guilds.is_empty();
    for guild in guilds {
        leave_guild(job, guild, user).await?;
        job.write(hk_user(user), ops::user_guild_delete(user, guild)).await?;
    }
    while let Some((other, channel)) = storage.any_direct(user).await? {
        had_any = true;
        job.purge(ActorKey::Direct(channel), Purge::User(user)).await?;
        if storage.direct(channel).await?.is_none() {
            job.empty_channel(ChannelLocation::Direct, channel).await?;
            job.write(hk_user(other), direct_lookup_delete(other, user)).await?;
        }
        // The user's own row goes last: it is how a new owner finds the rest.
        job.write(hk_user(user), direct_lookup_delete(user, other)).await?;
    }
    for group in storage.group_ids(user).await? {
        had_any = true;
        leave_group(job, group, user).await?;
    }
    Ok(had_any)
}

/// Deactivates a user's bots, whose tokens the user knows. An administrator can give them to someone else.
async fn release_bots(job: &Job, user: Id) -> JobResult {
    let storage = &job.term.storage;
    for bot in storage.bots_of(user).await? {
        storage.deactivate(bot).await?;
        storage.set_bot_owner(bot, None).await?;
        tracing::info!(%bot, owner = %user, "bot of a deleted account deactivated");
    }
    Ok(())
}

/// Removes nicknames and reasons. The actions stay, so deleting an account hides none.
async fn erase_from_audit_logs(job: &mut Job, user: Id) -> JobResult {
    loop {
        let erasures = job.term.storage.audit_erasures(user, PURGE_MAX).await?;
        if erasures.is_empty() {
            return Ok(());
        }

        for (hk, erase) in erasures {
            job.write(hk, erase).await?;
            job.throttle(0).await;
        }
    }
}

pub(super) async fn leave_group(job: &mut Job, group: Id, user: Id) -> JobResult {
    job.purge(ActorKey::Direct(group), Purge::Recipient(user)).await?;
    job.write(hk_user(user), groups::lookup_delete(user, group)).await
}

async fn leave_guild(job: &mut Job, guild: Id, user: Id) -> JobResult {
    while job.purge(ActorKey::Guild(guild), Purge::User(user)).await? == Some(true) {}
    Ok(())
}

/// Removes the user's bans, timeouts, invites and overwrites from guilds of which it is not a member.
async fn scan_guilds(job: &mut Job, sweep: &mut Sweep, user: Id) -> JobResult {
    while let Some(target) = sweep.users.get_mut(&user) {
        let after = target.guilds_after.unwrap_or(ScanKey::START);
        let page = job.term.storage.guilds_naming(user, after, GUILDS_MAX).await?;
        let Some((last, _)) = page.last() else { break };
        for (guild, _) in page.iter().filter(|(_, names_user)| *names_user) {
            leave_guild(job, guild.id, user).await?;
        }
        target.guilds_after = Some(*last);
        sweep.checkpoint(job, SWEEP).await?;
    }
    Ok(())
}

/// The admin API's form of deletions, with the progress of those that are running.
pub(crate) async fn deletion_json(
    storage: &Storage,
    deletions: &[Deletion],
) -> Result<Vec<Value>, StorageError> {
    let sweep = storage.progress::<Sweep>(SWEEP).await?;
    let to_json = |deletion: &Deletion| {
        let running = sweep.as_ref().and_then(|sweep| Some((sweep.after, sweep.users.get(&deletion.user)?)));
        let (state, percent, messages) = match (deletion.finished_at, running) {
            (Some(_), _) => ("done", 100, deletion.items),
            (None, Some((after, target))) => ("running", after.percent(), target.messages),
            (None, None) => ("queued", 0, 0),
        };
        json!({
            "user_id": deletion.user,
            "state": state,
            "percent": percent,
            "messages": messages,
            "requested_at": iso(deletion.requested_at),
            "finished_at": deletion.finished_at.map(iso),
        })
    };
    Ok(deletions.iter().map(to_json).collect())
}
