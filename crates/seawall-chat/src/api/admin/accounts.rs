//! Operator endpoints that list, deactivate and reactivate accounts.

use serde_json::{Value, json};

use super::{AdminRequest, parse_id};
use crate::api::context::{HandlerResult, Reply};
use crate::api::revoked_invites;
use crate::bots::Webhook;
use crate::error::ApiError;
use crate::id::Id;
use crate::model::{extended, iso};
use crate::storage::accounts::Account;

/// Accounts or webhooks in one response.
const PAGE_MAX: usize = 1000;

pub(super) async fn list(ctx: AdminRequest) -> HandlerResult {
    let storage = &ctx.api.storage;
    // An empty name is an error, or a script with an unset variable would act on the first account.
    let accounts = if ctx.query.iter().any(|(name, _)| name == "username") {
        match storage.user_named(ctx.query("username")?).await? {
            // A username can be reserved before its user exists, or after the user dropped it.
            Some(id) => Vec::from_iter(storage.account(id).await?),
            None => Vec::new(),
        }
    } else {
        let after = ctx.query("after").map_or(Ok(Id(0)), |text| parse_id(text, "after"))?;
        storage.accounts(after, PAGE_MAX).await?
    };
    Ok(Reply::Json(accounts.iter().map(describe).collect()))
}

pub(super) async fn deactivate(ctx: AdminRequest) -> HandlerResult {
    let user = find(&ctx).await?.user.id;
    ctx.api.storage.deactivate(user).await?;
    // After a restore, this line may be the only record of it.
    tracing::info!(%user, "account deactivated");

    revoked_invites::delete(&ctx.api.storage, &ctx.api.owner, user).await?;

    // A team's integrations must not stop when their creator leaves, so the operator decides.
    let webhooks = ctx.api.storage.webhooks_by(user, PAGE_MAX).await?;
    let summary = |it: &Webhook| json!({ "id": it.id, "name": it.name, "channel_id": it.channel_id });
    let mut account = describe(&find(&ctx).await?);
    account["webhooks"] = webhooks.iter().map(summary).collect();
    Ok(Reply::Json(account))
}

pub(super) async fn reactivate(ctx: AdminRequest) -> HandlerResult {
    let account = find(&ctx).await?;
    let user = account.user.id;
    if account.deactivated_at.is_some() {
        // An interrupted deactivation leaves invites, which admit no one only while it lasts.
        revoked_invites::delete(&ctx.api.storage, &ctx.api.owner, user).await?;
        ctx.api.storage.reactivate(user).await?;
        tracing::info!(%user, "account reactivated");
    }
    Ok(Reply::Json(describe(&find(&ctx).await?)))
}

/// The account in the path.
async fn find(ctx: &AdminRequest) -> Result<Account, ApiError> {
    let user = parse_id(ctx.param("user_id"), "user_id")?;
    ctx.api.storage.account(user).await?.ok_or(ApiError::UnknownUser)
}

fn describe(account: &Account) -> Value {
    let state =
        json!({ "created_at": iso(account.created_at), "deactivated_at": account.deactivated_at.map(iso) });
    extended(&account.user, state)
}
