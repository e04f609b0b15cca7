//! Endpoints for retention policies and for deleting the caller's account. Discord has no retention policies.

use std::ops::RangeInclusive;

use serde_json::json;

use super::Api;
use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::command::Command;
use crate::error::ApiError;
use crate::form::Form;
use crate::patch::Patch;
use crate::storage::Subject;

/// From a day to 100 years.
const DAYS: RangeInclusive<i64> = 1..=36_500;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/guilds/{guild_id}/retention", Bucket::Reads, get_guild);
    table.put("/guilds/{guild_id}/retention", Bucket::Changes, put_guild);
    table.get("/users/@me/retention", Bucket::Reads, get_own);
    table.put("/users/@me/retention", Bucket::Changes, put_own);
    table.post("/users/@me/delete", Bucket::Changes, delete_own);
}

/// Parses `{"days"}` into a command. Null keeps messages forever.
pub(super) fn parse(mut form: Form, subject: Subject) -> Result<Command, ApiError> {
    let days = match form.patch("days", |form| form.int("days", DAYS)) {
        Patch::Keep => {
            form.require("days", None::<&i64>);
            None
        }
        Patch::Clear => None,
        Patch::Set(days) => u32::try_from(days).ok(),
    };
    form.finish().map(|()| Command::SetRetention { subject, days })
}

pub(super) async fn show(api: &Api, subject: Subject) -> HandlerResult {
    Ok(Reply::Json(json!({ "days": api.storage.retention(subject).await?.map(|policy| policy.days) })))
}

async fn get_guild(ctx: RequestContext) -> HandlerResult {
    show(&ctx.api, Subject::Guild(ctx.guild().await?.id)).await
}

async fn put_guild(mut ctx: RequestContext) -> HandlerResult {
    let command = parse(ctx.form().await?, Subject::Guild(ctx.id("guild_id")?))?;
    Ok(Reply::Raw(ctx.submit(command).await?.body))
}

async fn get_own(ctx: RequestContext) -> HandlerResult {
    show(&ctx.api, Subject::User(ctx.me.id)).await
}

async fn put_own(mut ctx: RequestContext) -> HandlerResult {
    let command = parse(ctx.form().await?, Subject::User(ctx.me.id))?;
    Ok(Reply::Raw(ctx.submit(command).await?.body))
}

async fn delete_own(mut ctx: RequestContext) -> HandlerResult {
    let mut form = ctx.form().await?;
    // Accounts have no password, and a caller that sends one expects it to be checked.
    form.unsupported(&["password"]);
    form.finish()?;
    let result = ctx.submit_no_content(Command::DeleteUser { user: ctx.me.id, transfer_guilds: false }).await;
    ctx.api.tokens.invalidate_all();
    result
}
