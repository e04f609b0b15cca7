//! Creates group DMs, and reads what a change to one depends on. `hk` is the shard-key hash.

use seawall_policy::Mono;
use serde_json::json;

use super::actors::{ActorKey, AttemptError, AttemptResult};
use super::decide::{Plan, PlanResult, groups, too_many};
use super::direct_access::check_can_reach;
use super::term::OwnershipTerm;
use super::writes;
use crate::command::{CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::group::{GROUPS_MAX, GroupChange, NewGroup, view};
use crate::id::Id;
use crate::model::{Channel, User};
use crate::storage::{ChannelLocation, Storage, hk_channel, hk_user, idempotency_key, ops};

/// Runs in the actor of the group's owner.
pub(super) async fn create(
    term: &OwnershipTerm,
    request: &CommandRequest,
    new: NewGroup,
    deadline: Mono,
) -> AttemptResult {
    let owner = request.requester.unwrap_or(new.owner);
    let mut ids = vec![owner];
    for user in new.recipients {
        if !ids.contains(&user) {
            ids.push(user);
        }
        groups::check_size(ids.len())?;
    }

    let id = claim_id(term, owner, request.key, deadline).await?;
    let mut recipients = Vec::new();
    for user in ids {
        recipients.push(admit(&term.storage, id, request.requester, user).await?);
    }
    let plan = groups::create(id, owner, new.name, recipients);

    term.write_lookup(hk_channel(id), ops::location_put(id, ChannelLocation::Direct), deadline).await?;
    for lookup in &plan.lookups {
        let (hk, op) = writes::put_lookup(lookup);
        term.write_lookup(hk, op, deadline).await?;
    }

    let target = term.target(ActorKey::Direct(id));
    let key = idempotency_key(target.hk, request.key, b"create a group");
    let batch = writes::batch(&target, &plan, key, term.clock.wall(), false);
    let (committed, _) = term.write_resolved(batch, deadline).await?;
    let at = Some((term.storage.shard_of(target.hk), committed.at));
    Ok(CommandResponse { body: plan.reply, at, replayed: committed.replayed })
}

/// Fixes the group's id, so that a retry continues with the same one.
async fn claim_id(
    term: &OwnershipTerm,
    owner: Id,
    key: [u8; 16],
    deadline: Mono,
) -> Result<Id, AttemptError> {
    let hk = hk_user(owner);
    let mut batch = writes::plain(hk, vec![writes::save_response(&json!(term.next_id()).to_string())]);
    batch.key = Some(idempotency_key(hk, key, b"claim a group"));
    batch.owned = Some(term.fence(hk));

    let (committed, _) = term.write_resolved(batch, deadline).await?;
    let saved = writes::saved_response(&committed.rows).and_then(|raw| serde_json::from_str(raw.get()).ok());
    Ok(saved.ok_or(ApiError::Internal)?)
}

/// The profile of a user that `requester` may add to a group. The operator may add any person.
async fn admit(storage: &Storage, group: Id, requester: Option<Id>, id: Id) -> Result<User, ApiError> {
    let user = storage.user(id).await?.ok_or(ApiError::UnknownUser)?;
    if user.bot {
        return Err(ApiError::field("recipients", "RECIPIENT_INVALID", "A bot cannot be in a group DM."));
    }
    if let Some(requester) = requester.filter(|requester| *requester != id) {
        check_can_reach(storage, requester, id).await?;
    }

    // A lookup row for this group itself is left over from an earlier attempt.
    let joined = storage.group_ids(id).await?;
    if joined.len() >= GROUPS_MAX && !joined.contains(&group) {
        return Err(too_many("group DMs", GROUPS_MAX));
    }
    Ok(user)
}

pub(super) async fn plan_change(
    storage: &Storage,
    group: &Channel,
    requester: Option<Id>,
    change: &GroupChange,
) -> PlanResult {
    let requester = requester.ok_or(ApiError::Unauthorized)?;
    group.recipient(requester).ok_or(ApiError::UnknownChannel)?;

    match change {
        GroupChange::Add(user) if group.recipient(*user).is_some() => {
            Ok(Plan::no_op(&view(group, requester)))
        }
        GroupChange::Add(user) => {
            groups::add(group, requester, &admit(storage, group.id, Some(requester), *user).await?)
        }
        GroupChange::Remove(user) => groups::remove(group, requester, *user),
        GroupChange::Rename(name) => Ok(groups::rename(group, requester, name.clone())),
    }
}
