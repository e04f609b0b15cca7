//! Application commands: a bot's own, and the index from which a user's client offers them.

use serde_json::{Value, json};

use super::channels::parse_response;
use super::context::{ChannelAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::bots::{CommandsEdit, definition};
use crate::command::Command;
use crate::error::ApiError;
use crate::form::Form;
use crate::id::Id;
use crate::model::{User, extended};
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Commands of all types in one scope.
const COMMANDS_MAX: usize = 130;

/// Bots whose commands an index lists, the oldest accounts first. Each costs two reads. Discord's limit is the same.
const BOTS_MAX: usize = 50;

pub(super) fn register(table: &mut RouteTable) {
    for (all, one) in [
        ("/applications/{application_id}/commands", "/applications/{application_id}/commands/{command_id}"),
        (
            "/applications/{application_id}/guilds/{guild_id}/commands",
            "/applications/{application_id}/guilds/{guild_id}/commands/{command_id}",
        ),
    ] {
        table.get(all, Bucket::Reads, list);
        table.put(all, Bucket::Changes, overwrite);
        table.post(all, Bucket::Changes, create);
        table.get(one, Bucket::Reads, get);
        table.patch(one, Bucket::Changes, modify);
        table.delete(one, Bucket::Changes, delete);
    }
    table.get("/guilds/{guild_id}/application-command-index", Bucket::Reads, guild_index);
    table.get("/channels/{channel_id}/application-command-index", Bucket::Reads, channel_index);
}

/// The guild in the path, if any. Only a bot has commands, and only it may manage them.
async fn scope(ctx: &RequestContext) -> Result<Option<Id>, ApiError> {
    let guild = if ctx.param("guild_id").is_empty() { None } else { Some(ctx.guild().await?.id) };
    if ctx.id("application_id")? == ctx.me.id { Ok(guild) } else { Err(ApiError::MissingAccess) }
}

async fn submit(ctx: &RequestContext, guild: Option<Id>, edit: CommandsEdit) -> Result<Value, ApiError> {
    if !ctx.me.bot {
        return Err(ApiError::MissingAccess);
    }
    parse_response(&ctx.submit(Command::EditCommands { guild, edit }).await?)
}

async fn find(ctx: &RequestContext, bot: Id, guild: Option<Id>, id: Id) -> Result<Option<Value>, ApiError> {
    Ok(ctx.api.storage.commands(bot, guild).await?.commands.into_iter().find(|c| c["id"] == json!(id)))
}

/// A command of a bot that is global or belongs to `guild`.
pub(super) async fn find_in(
    ctx: &RequestContext,
    bot: Id,
    guild: Option<Id>,
    id: Id,
) -> Result<Value, ApiError> {
    match find(ctx, bot, None, id).await? {
        None if guild.is_some() => find(ctx, bot, guild, id).await?,
        found => found,
    }
    .ok_or(ApiError::UnknownCommand)
}

fn parse(body: Value) -> Result<Value, ApiError> {
    let mut form = Form::new(body)?;
    let command = definition::parse(&mut form);
    form.finish().map(|()| command)
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let guild = scope(&ctx).await?;
    Reply::json(&ctx.api.storage.commands(ctx.me.id, guild).await?.commands)
}

async fn overwrite(mut ctx: RequestContext) -> HandlerResult {
    let guild = scope(&ctx).await?;
    let body = ctx.json().await?;
    let mut form = Form::new(json!({ "": body }))?;
    form.require_key("");
    let list = form.objects("", 0..=COMMANDS_MAX, &mut |form| Some(definition::parse(form)));
    form.finish()?;
    submit(&ctx, guild, CommandsEdit::Overwrite(list.unwrap_or_default())).await.map(Reply::Json)
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    let guild = scope(&ctx).await?;
    let command = parse(ctx.json().await?)?;
    let mut result = submit(&ctx, guild, CommandsEdit::Put(None, command)).await?;
    let command = result[1].take();
    Ok(if result[0] == true {
        Reply::Created(crate::owner::decide::raw(&command))
    } else {
        Reply::Json(command)
    })
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let found = find(&ctx, ctx.me.id, scope(&ctx).await?, ctx.id("command_id")?).await?;
    found.map(Reply::Json).ok_or(ApiError::UnknownCommand)
}

async fn modify(mut ctx: RequestContext) -> HandlerResult {
    let (guild, id) = (scope(&ctx).await?, ctx.id("command_id")?);
    let before = find(&ctx, ctx.me.id, guild, id).await?.ok_or(ApiError::UnknownCommand)?;
    let changes = ctx.json().await?;
    Form::new(changes.clone())?;
    let mut merged = extended(&before, changes);
    merged["type"] = before["type"].clone();
    let mut result = submit(&ctx, guild, CommandsEdit::Put(Some(id), parse(merged)?)).await?;
    Ok(Reply::Json(result[1].take()))
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let guild = scope(&ctx).await?;
    submit(&ctx, guild, CommandsEdit::Delete(ctx.id("command_id")?)).await.map(|_| Reply::Empty)
}

fn bots(state: &GuildState) -> Vec<User> {
    let mut bots = Vec::from_iter(state.members.values().map(|m| &m.user).filter(|user| user.bot));
    bots.sort_unstable_by_key(|bot| bot.id);
    bots.into_iter().take(BOTS_MAX).cloned().collect()
}

/// All commands in a guild, whether or not the caller may use them.
async fn guild_index(ctx: RequestContext) -> HandlerResult {
    let guild = ctx.guild().await?;
    index(&ctx, Some(guild.id), guild.read(bots), &|_| true).await
}

/// The commands that the caller may use in a channel.
async fn channel_index(ctx: RequestContext) -> HandlerResult {
    let (guild, bots, channel, permissions) = match ctx.channel().await? {
        ChannelAccess::Guild { guild, channel, permissions } => {
            (Some(guild.id), guild.read(bots), channel, permissions)
        }
        ChannelAccess::Direct(channel) => {
            let bots = channel.recipients.iter().filter(|user| user.bot).cloned().collect();
            (None, bots, channel, Permissions::EVERYONE)
        }
    };
    index(&ctx, guild, bots, &|command| definition::is_usable(command, &channel, permissions)).await
}

async fn index(
    ctx: &RequestContext,
    guild: Option<Id>,
    bots: Vec<User>,
    is_listed: &(dyn Fn(&Value) -> bool + Sync),
) -> HandlerResult {
    let (mut applications, mut commands) = (Vec::new(), Vec::new());
    for bot in bots {
        let mut own = ctx.api.storage.commands(bot.id, None).await?.commands;
        if guild.is_some() {
            own.extend(ctx.api.storage.commands(bot.id, guild).await?.commands);
        }
        own.retain(is_listed);
        if !own.is_empty() {
            applications.push(json!({ "id": bot.id, "name": bot.username, "bot": bot }));
            commands.append(&mut own);
        }
    }
    Ok(Reply::Json(json!({ "applications": applications, "application_commands": commands })))
}
