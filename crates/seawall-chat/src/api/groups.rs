//! Group DM endpoints, as Discord's own client uses them.

use super::channels::NAME;
use super::context::{ChannelAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::command::Command;
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::group::{GroupChange, NewGroup};
use crate::id::Id;
use crate::patch::Patch;
use crate::storage::ChannelLocation;

pub(super) fn register(table: &mut RouteTable) {
    table.put("/channels/{channel_id}/recipients/{user_id}", Bucket::Changes, add);
    table.delete("/channels/{channel_id}/recipients/{user_id}", Bucket::Changes, remove);
}

pub(super) async fn create(ctx: &RequestContext, recipients: Vec<Id>) -> HandlerResult {
    let new = NewGroup { owner: ctx.me.id, recipients, name: None };
    Ok(Reply::Raw(ctx.submit(Command::CreateGroup(new)).await?.body))
}

pub(super) async fn is_group(ctx: &RequestContext, channel: Id) -> Result<bool, ApiError> {
    if ctx.api.storage.channel_location(channel).await? != Some(ChannelLocation::Direct) {
        return Ok(false);
    }
    Ok(matches!(ctx.channel_by_id(channel).await?, ChannelAccess::Direct(found) if found.is_group()))
}

pub(super) async fn modify(ctx: &RequestContext, channel: Id, mut form: Form) -> HandlerResult {
    let name = match form.patch("name", |form| form.text("name", 0..=*NAME.end(), TextKind::TrimmedLine)) {
        Patch::Set(name) if name.is_empty() => Patch::Clear,
        name => name,
    };
    form.unsupported(&["icon", "owner", "owner_id", "topic", "permission_overwrites", "rate_limit_per_user"]);
    form.finish()?;

    let response = ctx.submit(Command::ChangeGroup { channel, change: GroupChange::Rename(name) }).await?;
    Ok(Reply::Raw(response.body))
}

async fn add(mut ctx: RequestContext) -> HandlerResult {
    let mut form = ctx.form().await?;
    form.unsupported(&["access_token", "nick"]);
    form.finish()?;

    let change = GroupChange::Add(ctx.id("user_id")?);
    ctx.submit_no_content(Command::ChangeGroup { channel: ctx.id("channel_id")?, change }).await
}

async fn remove(ctx: RequestContext) -> HandlerResult {
    let change = GroupChange::Remove(ctx.id("user_id")?);
    ctx.submit_no_content(Command::ChangeGroup { channel: ctx.id("channel_id")?, change }).await
}
