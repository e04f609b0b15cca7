//! What both the operator and server administrators do to accounts. The caller has authorized the request.
//!
//! `by` is the administrator, or `None` for the operator. After a restore, a log line may be a change's only record.

use serde_json::{Value, json};

use super::context::{HandlerResult, Reply};
use super::{Api, revoked_invites};
use crate::error::ApiError;
use crate::form::Form;
use crate::id::Id;
use crate::model::{extended, iso};
use crate::owner::decide::too_many;
use crate::patch::Patch;
use crate::storage::accounts::Account;

/// Bots that one person may own.
const BOTS_MAX: usize = 25;
/// Webhooks listed for one account.
const WEBHOOKS_MAX: usize = 1000;

/// Also deactivates the user's bots, because the user knows their tokens. After an error, repeat it.
pub(super) async fn deactivate(api: &Api, user: Id, by: Option<Id>) -> HandlerResult {
    check_not_self(user, by)?;
    find(api, user).await?;

    lock_out(api, user, by).await?;
    let bots = api.storage.bots_of(user).await?;
    for bot in &bots {
        lock_out(api, *bot, by).await?;
    }

    // A webhook can only post, and a team's alerts must not stop when their creator leaves, so the caller decides.
    let mut webhooks = Vec::new();
    for creator in [&[user], bots.as_slice()].concat() {
        revoked_invites::delete(&api.storage, &api.owner, creator).await?;
        for webhook in api.storage.webhooks_by(creator, WEBHOOKS_MAX).await? {
            webhooks
                .push(json!({ "id": webhook.id, "name": webhook.name, "channel_id": webhook.channel_id }));
        }
    }

    let bots = api.storage.users(&bots).await?;
    let account = describe(&find(api, user).await?);
    Ok(Reply::Json(extended(&account, json!({ "webhooks": webhooks, "bots": bots }))))
}

async fn lock_out(api: &Api, user: Id, by: Option<Id>) -> Result<(), ApiError> {
    api.storage.deactivate(user).await?;
    tracing::info!(%user, by = by.map(Id::to_sql), "account deactivated");
    Ok(())
}

pub(super) async fn reactivate(api: &Api, user: Id, by: Option<Id>) -> HandlerResult {
    if find(api, user).await?.deactivated_at.is_some() {
        // An interrupted deactivation leaves invites, which admit no one only while it lasts.
        revoked_invites::delete(&api.storage, &api.owner, user).await?;
        api.storage.reactivate(user).await?;
        tracing::info!(%user, by = by.map(Id::to_sql), "account reactivated");
    }
    Ok(Reply::Json(describe(&find(api, user).await?)))
}

/// Sets a person's `administrator` or a bot's `owner_id`.
pub(super) async fn update(api: &Api, user: Id, mut form: Form, by: Option<Id>) -> HandlerResult {
    let account = find(api, user).await?;

    let is_administrator = form.bool("administrator");
    if account.user.bot && is_administrator == Some(true) {
        form.add_error("administrator", "USER_IS_BOT", "A bot cannot be a server administrator.");
    }
    let owner = match form.patch("owner_id", |form| form.id("owner_id")) {
        Patch::Keep => account.owner,
        Patch::Clear => None,
        Patch::Set(owner) => Some(owner),
    };
    check_owned_is_bot(&mut form, account.user.bot, owner);
    form.finish()?;

    if let Some(is_administrator) = is_administrator.filter(|new| *new != account.is_administrator) {
        check_not_self(user, by)?;
        api.storage.set_administrator(user, is_administrator).await?;
        tracing::info!(%user, by = by.map(Id::to_sql), is_administrator, "server administrators changed");
    }
    if owner != account.owner {
        if let Some(owner) = owner {
            check_can_own_another(api, owner).await?;
        }
        api.storage.set_bot_owner(user, owner).await?;
        tracing::info!(%user, by = by.map(Id::to_sql), owner = owner.map(Id::to_sql), "bot owner changed");
    }
    Ok(Reply::Json(describe(&find(api, user).await?)))
}

pub(super) fn check_owned_is_bot(form: &mut Form, is_bot: bool, owner: Option<Id>) {
    if owner.is_some() && !is_bot {
        form.add_error("owner_id", "USER_NOT_BOT", "Only a bot has an owner.");
    }
}

pub(super) async fn check_can_own_another(api: &Api, owner: Id) -> Result<(), ApiError> {
    if api.storage.active_user(owner).await?.is_none_or(|user| user.bot) {
        return Err(ApiError::field(
            "owner_id",
            "OWNER_INVALID",
            "The owner must be a person with an active account.",
        ));
    }
    let has_room = api.storage.bots_of(owner).await?.len() < BOTS_MAX;
    if has_room { Ok(()) } else { Err(too_many("bots", BOTS_MAX)) }
}

/// Keeps the last administrator from leaving the server without one by mistake.
fn check_not_self(user: Id, by: Option<Id>) -> Result<(), ApiError> {
    let message = "Only another administrator can do this to your account.";
    if by == Some(user) { Err(ApiError::field("user_id", "USER_IS_SELF", message)) } else { Ok(()) }
}

async fn find(api: &Api, user: Id) -> Result<Account, ApiError> {
    api.storage.account(user).await?.ok_or(ApiError::UnknownUser)
}

pub(super) fn describe(account: &Account) -> Value {
    let state = json!({
        "created_at": iso(account.created_at),
        "deactivated_at": account.deactivated_at.map(iso),
        "administrator": account.is_administrator,
        "owner_id": account.owner,
    });
    extended(&account.user, state)
}
