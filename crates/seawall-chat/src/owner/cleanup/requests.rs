//! The commands of a user's actor that add work for the jobs.

use seawall_policy::Mono;
use serde_json::json;

use crate::command::CommandResponse;
use crate::error::ApiError;
use crate::id::Id;
use crate::owner::actors::AttemptResult;
use crate::owner::decide::{raw, users};
use crate::owner::term::{OwnershipTerm, empty_response};
use crate::owner::writes;
use crate::storage::{Subject, TokenReset, deletion_begin, hk_user, token_reset_event};

fn require_self_or_operator(requester: Option<Id>, user: Id) -> Result<(), ApiError> {
    users::require_operator(requester.filter(|requester| *requester != user))
}

/// Deletes a user and its tokens, ends its sessions and queues the erasure, in one commit. Repeating it succeeds.
pub(in crate::owner) async fn delete_user(
    term: &OwnershipTerm,
    requester: Option<Id>,
    id: Id,
    transfer_guilds: bool,
    deadline: Mono,
) -> AttemptResult {
    require_self_or_operator(requester, id)?;
    let Some(user) = term.storage.user(id).await? else {
        term.storage.deletion(id).await?.ok_or(ApiError::UnknownUser)?;
        return Ok(empty_response());
    };
    if transfer_guilds {
        users::require_operator(requester)?;
    } else if term.storage.owns_a_guild(id).await? {
        return Err(ApiError::OwnsGuilds.into());
    }
    let hk = hk_user(id);
    let mut batch = writes::plain(hk, deletion_begin(&user, term.clock.wall()));
    batch.owned = Some(term.fence(hk));
    // No token has this hash, so gateways end all of the user's sessions.
    batch.tell = vec![token_reset_event(&TokenReset { user: id, token_hash: [0; 32], only: None })];
    term.write_resolved(batch, deadline).await?;
    // After a restore, this line may be the only record of the deletion.
    tracing::info!(user = %id, "account deleted");
    Ok(empty_response())
}

pub(in crate::owner) async fn set_user_retention(
    term: &OwnershipTerm,
    requester: Option<Id>,
    user: Id,
    days: Option<u32>,
    deadline: Mono,
) -> AttemptResult {
    require_self_or_operator(requester, user)?;
    term.storage.user(user).await?.ok_or(ApiError::UnknownUser)?;
    let set = Subject::User(user).set(days, term.next_id(), term.clock.wall());
    term.write_lookup(hk_user(user), set, deadline).await?;
    Ok(CommandResponse { body: raw(&json!({ "days": days })), at: None, replayed: false })
}
