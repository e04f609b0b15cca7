//! Operator endpoints that list, change, deactivate and reactivate accounts.

use super::{AdminRequest, parse_id};
use crate::api::account_changes::{self, describe};
use crate::api::context::{HandlerResult, Reply};
use crate::id::Id;

/// Accounts in one response.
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
        storage.accounts(after, "", PAGE_MAX).await?
    };
    Ok(Reply::Json(accounts.iter().map(describe).collect()))
}

pub(super) async fn update(mut ctx: AdminRequest) -> HandlerResult {
    let form = ctx.form().await?;
    account_changes::update(&ctx.api, parse_id(ctx.param("user_id"), "user_id")?, form, None).await
}

pub(super) async fn deactivate(ctx: AdminRequest) -> HandlerResult {
    account_changes::deactivate(&ctx.api, parse_id(ctx.param("user_id"), "user_id")?, None).await
}

pub(super) async fn reactivate(ctx: AdminRequest) -> HandlerResult {
    account_changes::reactivate(&ctx.api, parse_id(ctx.param("user_id"), "user_id")?, None).await
}
