//! The operator endpoints behind `seawall chat import`.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{AdminRequest, import_messages, parse_id};
use crate::api::context::{HandlerResult, Reply};
use crate::api::{body, channels, guilds, users};
use crate::command::{ChannelFields, Command, CommandResponse, RoleFields};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::group::NewGroup;
use crate::id::{self, Id};
use crate::import::{Created, Found, GLOBAL, NewUser, Request, SizeLimits, Step, clean_name};
use crate::model::{Channel, Role};
use crate::patch::Patch;
use crate::permissions::Permissions;
use crate::rich::COLOR_MAX;
use crate::storage::ChannelLocation;
use crate::storage::import::key_hash;

pub(super) async fn handle(mut ctx: AdminRequest) -> HandlerResult {
    let unread = ctx.body.take();
    let request = serde_json::from_value(body::read(&ctx.headers, unread, ctx.api.body_max).await?);
    let request = request.map_err(|error| ApiError::field("", "MODEL_TYPE_CONVERT", error.to_string()))?;
    Box::pin(execute(&ctx, request)).await
}

async fn execute(ctx: &AdminRequest, request: Request) -> HandlerResult {
    match request {
        Request::Limits => {
            Reply::json(&SizeLimits { body: ctx.api.body_max, file: ctx.api.media()?.config().size_max })
        }
        Request::Find { scope, key } => Reply::json(&find(ctx, scope, &key).await?),
        Request::FindDirect(one, other) => Reply::json(&find_direct(ctx, one, other).await?),
        Request::FindMessages { channel, ids } => import_messages::find(ctx, channel, ids).await,
        Request::User { key, user } => create_user(ctx, &key, user).await,
        Request::Link { key, user } => {
            ctx.api.storage.user(user).await?.ok_or(ApiError::UnknownUser)?;
            let earlier = ctx.api.storage.imported(GLOBAL, &key).await?;
            record(ctx, &key, earlier.unwrap_or(user)).await
        }
        Request::Guild { key, name, owner, everyone } => {
            create_guild(ctx, &key, &name, owner, everyone).await
        }
        Request::Role { guild, key, role } => {
            run(ctx, Step::Role { guild, key, fields: role_fields(&role) }).await
        }
        Request::Member { guild, user, nick, roles } => {
            run(ctx, Step::Member { guild, user, nick: display_name(nick), roles }).await
        }
        Request::Channel { guild, key, channel } => {
            run(ctx, Step::Channel { guild, key, fields: channel_fields(*channel) }).await
        }
        Request::Direct(one, other) => run(ctx, Step::Direct(one, other)).await,
        Request::Group { key, name, users } => create_group(ctx, &key, &name, &users).await,
        Request::Messages { channel, entries } => import_messages::add(ctx, channel, entries).await,
        Request::Finish { channel } => run(ctx, Step::Finish { channel }).await,
    }
}

/// Stores one file, and returns its attachment. It is deleted unless a message claims it within an hour.
pub(super) async fn upload(mut ctx: AdminRequest) -> HandlerResult {
    let channel = parse_id(ctx.param("channel_id"), "channel_id")?;
    let target = location(&ctx, channel).await.map(|location| (location, channel, 1));

    let unread = ctx.body.take();
    let mut form = Box::pin(ctx.api.read_files(&ctx.headers, unread, target)).await?;
    let (_, attachment) = form.files.pop().ok_or_else(body::malformed)?;
    Ok(Reply::Json(attachment))
}

pub(super) async fn location(ctx: &AdminRequest, channel: Id) -> Result<ChannelLocation, ApiError> {
    ctx.api.storage.channel_location(channel).await?.ok_or(ApiError::UnknownChannel)
}

pub(super) fn decode<T: DeserializeOwned>(response: &CommandResponse) -> Result<T, ApiError> {
    serde_json::from_str(response.body.get()).map_err(|_| ApiError::Internal)
}

async fn run(ctx: &AdminRequest, step: Step) -> HandlerResult {
    Ok(Reply::Raw(ctx.submit(Command::Import(Box::new(step))).await?.body))
}

async fn find(ctx: &AdminRequest, scope: Id, key: &str) -> Result<Option<Found>, ApiError> {
    let storage = &ctx.api.storage;
    let Some(id) = storage.imported(scope, key).await? else { return Ok(None) };
    if scope == GLOBAL {
        let exists = storage.user(id).await?.is_some()
            || storage.direct(id).await?.is_some()
            || storage.guild(id).await?.is_some();
        return Ok(Some(Found { id, is_deleted: !exists, is_public: false }));
    }

    let guild = ctx.api.replica.guild(scope).await?.ok_or(ApiError::UnknownGuild)?;
    let state = guild.read();
    let exists = state.channels.contains_key(&id) || state.roles.contains_key(&id);
    Ok(Some(Found { id, is_deleted: !exists, is_public: state.can_view_as_member(Id(0), id) }))
}

async fn find_direct(ctx: &AdminRequest, one: Id, other: Id) -> Result<Option<Id>, ApiError> {
    let Some(id) = ctx.api.storage.direct_between(one, other).await? else { return Ok(None) };
    Ok(ctx.api.storage.direct(id).await?.map(|channel| channel.id))
}

/// Creates something whose key is on another shard, and so is recorded afterwards. If that fails, the next attempt with
/// the same `key` gets the same response.
async fn create(ctx: &AdminRequest, key: &str, command: Command) -> Result<Value, ApiError> {
    decode(&ctx.api.submit(None, command, key_hash(key), ctx.deadline).await?)
}

async fn record(ctx: &AdminRequest, key: &str, id: Id) -> HandlerResult {
    ctx.api.storage.record_import(key, id).await?;
    Reply::json(&Created { id })
}

async fn create_user(ctx: &AdminRequest, key: &str, user: NewUser) -> HandlerResult {
    let is_active = user.is_active;
    let id = match ctx.api.storage.imported(GLOBAL, key).await? {
        Some(id) => id,
        None => create_account(ctx, key, user).await?,
    };

    // Last, because the creation of a deactivated account cannot be repeated.
    if !is_active {
        ctx.api.storage.deactivate(id).await?;
    }
    Reply::json(&Created { id })
}

/// The account's token is discarded, so it has no usable credential.
async fn create_account(ctx: &AdminRequest, key: &str, user: NewUser) -> Result<Id, ApiError> {
    let mut form = Form::new(json!({ "username": user.username }))?;
    let username = users::parse_username(&mut form, None).unwrap_or_default();
    form.finish()?;

    let command =
        Command::CreateUser { username, global_name: display_name(user.display_name), bot: user.is_bot };
    let id = id_of(&create(ctx, key, command).await?["user"])?;
    ctx.api.storage.record_import(key, id).await?;
    Ok(id)
}

async fn create_guild(
    ctx: &AdminRequest,
    key: &str,
    name: &str,
    owner: Id,
    everyone: Permissions,
) -> HandlerResult {
    let deleted = match find(ctx, GLOBAL, key).await? {
        Some(Found { id, is_deleted: false, .. }) => return Reply::json(&Created { id }),
        earlier => earlier.map_or(Id(0), |found| found.id),
    };

    let mut form = Form::new(json!({ "name": name }))?;
    let name = form.text("name", guilds::NAME, TextKind::TrimmedLine).unwrap_or_default();
    form.finish()?;

    let command = Command::CreateGuild { name, owner: Some(owner) };
    let created = create(ctx, &format!("{key} after {deleted}"), command).await?;
    let guild = id_of(&created)?;

    match ctx.submit(Command::DeleteChannel { channel: id_of(&created["channels"][0])? }).await {
        Ok(_) | Err(ApiError::UnknownChannel) => {}
        Err(error) => return Err(error),
    }
    let change = RoleFields { permissions: Some(everyone), ..RoleFields::default() };
    ctx.submit(Command::UpdateRole { guild, role: guild, change }).await?;

    tracing::info!(%guild, "guild created for an import");
    record(ctx, key, guild).await
}

/// Leaves out bots. Exports name no owner, so the first active account becomes it.
async fn create_group(ctx: &AdminRequest, key: &str, name: &str, users: &[Id]) -> HandlerResult {
    let storage = &ctx.api.storage;
    if let Some(id) = storage.imported(GLOBAL, key).await? {
        return Reply::json(&Created { id });
    }

    let mut recipients = Vec::new();
    let mut deactivated = Vec::new();
    for user in storage.users(users).await? {
        match storage.active_user(user.id).await? {
            _ if user.bot => {}
            Some(_) => recipients.push(user.id),
            None => deactivated.push(user.id),
        }
    }
    recipients.extend(deactivated);

    let owner = *recipients.first().ok_or(ApiError::UnknownUser)?;
    let new = NewGroup { owner, recipients, name: clean_name(name, *channels::NAME.end()) };
    let id = id_of(&create(ctx, key, Command::CreateGroup(new)).await?)?;
    record(ctx, key, id).await
}

fn id_of(object: &Value) -> Result<Id, ApiError> {
    id::parse_id(&object["id"]).ok_or(ApiError::Internal)
}

fn display_name(name: Option<String>) -> Option<String> {
    clean_name(&name?, *users::GLOBAL_NAME.end())
}

fn role_fields(role: &Role) -> RoleFields {
    RoleFields {
        name: clean_name(&role.name, *channels::NAME.end()),
        color: Some(role.color.min(COLOR_MAX)),
        hoist: Some(role.hoist),
        permissions: Some(role.permissions),
        mentionable: Some(role.mentionable),
        position: Some(role.position.clamp(1, channels::POSITION_MAX)),
    }
}

fn channel_fields(channel: Channel) -> ChannelFields {
    let shorten =
        |topic: String| Patch::Set(topic.chars().filter(|c| *c != '\0').take(channels::TOPIC_MAX).collect());
    ChannelFields {
        name: channel.name.and_then(|name| clean_name(&name, *channels::NAME.end())),
        kind: Some(channel.kind),
        topic: channel.topic.map_or(Patch::Keep, shorten),
        parent_id: channel.parent_id.map_or(Patch::Keep, Patch::Set),
        nsfw: Some(channel.nsfw),
        rate_limit_per_user: Some(channel.rate_limit_per_user.min(channels::SLOW_MODE_MAX)),
        permission_overwrites: Some(channel.permission_overwrites),
        ..ChannelFields::default()
    }
}
