//! Admin API under `/api/admin`: operator endpoints for users, guilds, sessions and degradation.
//!
//! | request | response |
//! |---|---|
//! | `POST /users` `{"username","global_name","bot","owner_id"}` | 201 `{"user","token"}`; the token is returned only here |
//! | `GET /users?after=` | up to 1,000 accounts, by id |
//! | `POST /users/{user_id}/deactivate`, `/reactivate` | the account |
//! | `PATCH /users/{user_id}` `{"administrator"}`, or `{"owner_id"}` for a bot | the account |
//! | `GET /users?username=` | a list with the user of that name, if any |
//! | `POST /users/{user_id}/token` | `{"token"}`; earlier tokens and the password stop working |
//! | `POST /guilds` `{"name","owner_id"}` | 201 the guild, as in GUILD_CREATE |
//! | `GET /guilds?user_id=` | the user's guilds, as `[{"id","name","owner_id","members"}]` |
//! | `PUT /guilds/{guild_id}/members/{user_id}` | 201 the member; 204 if already a member |
//! | `GET`, `PUT /guilds/{guild_id}/retention`, `/users/{user_id}/retention` | `{"days"}` |
//! | `DELETE /users/{user_id}?transfer_guilds=`, `GET /deletions/{user_id}` | the deletion and its progress |
//! | `GET /deletions?after=` | up to 1,000 deletions, by user id |
//! | `GET /sessions?limit=` | this process's sessions, 1,000 by default |
//! | `POST /sessions/{session_id}/kick` `{"how"}` | 204; see [`KickMode`] |
//! | `GET /push`, `/push/failed`; `POST /push/retry`, `/push/discard` | undelivered notifications |
//! | `POST /import`, `GET /export/…` | see [`crate::import`] |
//! | `GET /history`; `POST /history/take-over` | the state of the history tier; the keyspace's new holder |
//! | `GET /ladder` | this process's [`LadderReport`] |
//! | `PUT /ladder` `{"level"}` | the same, after pinning the level; null unpins it |
//!
//! Errors have the usual format. The server lets only operators reach these paths (see `stack.rs`).

mod accounts;
mod export;
mod history;
mod import;
mod import_messages;
mod push;
mod retention;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Query, RawPathParams, Request};
use axum::handler::Handler;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use http::{HeaderMap, StatusCode};
use seawall_net::access::Denial;
use seawall_net::degradation::LadderReport;
use seawall_policy::deadline::Deadline;
use serde_json::{Value, json};

use super::context::{BoxFuture, HandlerResult, Reply, UnreadBody};
use super::{Api, account_changes, body, errors, guilds, revoked_invites, users};
use crate::command::{Command, CommandResponse};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
pub use crate::gateway::session_admin::{KickMode, SessionInfo, SessionRequest, SessionsHandle};
use crate::id::Id;
use crate::patch::Patch;

pub(super) const PREFIX: &str = "/api/admin";

/// Default `limit` of the session list.
const SESSIONS_DEFAULT: usize = 1000;

/// Builds the admin routes, for mounting at [`PREFIX`].
pub(super) fn router() -> Router<Arc<Api>> {
    let policy = || get(AdminEndpoint(retention::get_policy)).put(AdminEndpoint(retention::put_policy));
    Router::new()
        .route("/users", post(AdminEndpoint(create_user)).get(AdminEndpoint(accounts::list)))
        .route("/users/{user_id}/deactivate", post(AdminEndpoint(accounts::deactivate)))
        .route("/users/{user_id}/reactivate", post(AdminEndpoint(accounts::reactivate)))
        .route("/users/{user_id}/token", post(AdminEndpoint(reset_token)))
        .route("/guilds", post(AdminEndpoint(create_guild)).get(AdminEndpoint(list_guilds)))
        .route("/guilds/{guild_id}/members/{user_id}", put(AdminEndpoint(add_member)))
        .route("/ladder", get(AdminEndpoint(get_degradation)).put(AdminEndpoint(pin_degradation)))
        .route("/sessions", get(AdminEndpoint(list_sessions)))
        .route("/sessions/{session_id}/kick", post(AdminEndpoint(kick)))
        .route("/guilds/{guild_id}/retention", policy())
        .route("/users/{user_id}/retention", policy())
        .route(
            "/users/{user_id}",
            delete(AdminEndpoint(retention::delete_user)).patch(AdminEndpoint(accounts::update)),
        )
        .route("/push", get(AdminEndpoint(push::status)))
        .route("/push/failed", get(AdminEndpoint(push::failed)))
        .route("/push/retry", post(AdminEndpoint(push::retry)))
        .route("/push/discard", post(AdminEndpoint(push::discard)))
        .route("/history", get(AdminEndpoint(history::status)))
        .route("/history/take-over", post(AdminEndpoint(history::take_over)))
        .route("/import", post(AdminEndpoint(import::handle)))
        .route("/import/channels/{channel_id}/files", post(AdminEndpoint(import::upload)))
        .route("/export/guilds/{guild_id}", get(AdminEndpoint(export::guild)))
        .route("/export/users/{user_id}/directs", get(AdminEndpoint(export::directs)))
        .route("/export/channels/{channel_id}/messages", get(AdminEndpoint(export::messages)))
        .route("/deletions", get(AdminEndpoint(retention::list_deletions)))
        .route("/deletions/{user_id}", get(AdminEndpoint(retention::get_deletion)))
}

/// Whether `path` belongs to the admin API.
pub(crate) fn is_path(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The server's refusal in Discord's format, with Discord's codes for "unauthorized" and "missing access".
pub(crate) fn denied(Denial { problem, .. }: Denial) -> Response {
    let code = if problem.status == StatusCode::UNAUTHORIZED { 0 } else { 50001 };
    let body = json!({ "message": problem.message, "code": code }).to_string();
    problem.into_response().map(|_| body.into())
}

struct AdminRequest {
    api: Arc<Api>,
    headers: HeaderMap,
    params: Vec<(String, String)>,
    query: Vec<(String, String)>,
    body: UnreadBody,
    deadline: Option<Deadline>,
}

/// Adapts an admin handler to axum.
#[derive(Clone)]
struct AdminEndpoint<F>(F);

impl<F, Fut> Handler<(), Arc<Api>> for AdminEndpoint<F>
where
    F: Fn(AdminRequest) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = HandlerResult> + Send,
{
    type Future = BoxFuture<Response>;
    fn call(self, request: Request, api: Arc<Api>) -> BoxFuture<Response> {
        Box::pin(async move {
            let result = match AdminRequest::new(api, request).await {
                Ok(ctx) => self.0(ctx).await,
                Err(error) => Err(error),
            };
            result.map_or_else(|error| errors::response(&error), Response::from)
        })
    }
}

impl AdminRequest {
    async fn new(api: Arc<Api>, request: Request) -> Result<AdminRequest, ApiError> {
        let (mut head, body) = request.into_parts();
        let params =
            RawPathParams::from_request_parts(&mut head, &()).await.map_err(|_| ApiError::NotFound)?;
        let params = params.iter().map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
        let query = Query::<Vec<(String, String)>>::try_from_uri(&head.uri).map(|q| q.0).unwrap_or_default();
        // PostgreSQL refuses a NUL even in a comparison.
        if let Some((name, _)) = query.iter().find(|(_, value)| value.contains('\0')) {
            let name = crate::form::truncate(name);
            return Err(ApiError::field(
                &name,
                "STRING_TYPE_CONTROL",
                "Control characters may not be used here",
            ));
        }
        let deadline = head.extensions.get::<Deadline>().copied();
        Ok(AdminRequest { api, headers: head.headers, params, query, body: UnreadBody::new(body), deadline })
    }

    fn param(&self, name: &str) -> &str {
        self.params.iter().find(|(k, _)| k == name).map_or("", |(_, v)| v)
    }

    fn query(&self, name: &str) -> Result<&str, ApiError> {
        let found = self.query.iter().find(|(k, v)| k == name && !v.is_empty());
        found
            .map(|(_, v)| v.as_str())
            .ok_or_else(|| ApiError::field(name, "BASE_TYPE_REQUIRED", "This field is required"))
    }

    async fn form(&mut self) -> Result<Form, ApiError> {
        let body = self.body.take();
        Form::new(body::read(&self.headers, body, self.api.body_max).await?)
    }

    async fn submit(&self, command: Command) -> Result<CommandResponse, ApiError> {
        self.api.submit(None, command, self.api.keys.next(), self.deadline).await
    }
}

fn parse_id(text: &str, name: &str) -> Result<Id, ApiError> {
    let invalid = |_| {
        ApiError::field(
            name,
            "NUMBER_TYPE_COERCE",
            crate::form::invalid_id_message(&crate::form::truncate(text)),
        )
    };
    text.parse().map_err(invalid)
}

async fn create_user(mut ctx: AdminRequest) -> HandlerResult {
    let mut form = ctx.form().await?;
    let username = users::parse_username(&mut form, None);
    form.require("username", username.as_ref());
    let global_name = form.text("global_name", users::GLOBAL_NAME, TextKind::Name);
    let bot = form.bool("bot").unwrap_or(false);
    let owner = form.id("owner_id");
    account_changes::check_owned_is_bot(&mut form, bot, owner);
    form.finish()?;

    if let Some(owner) = owner {
        account_changes::check_can_own_another(&ctx.api, owner).await?;
    }
    let command = Command::CreateUser { username: username.unwrap_or_default(), global_name, bot };
    Ok(Reply::Created(ctx.api.submit(owner, command, ctx.api.keys.next(), ctx.deadline).await?.body))
}

async fn reset_token(ctx: AdminRequest) -> HandlerResult {
    let user = parse_id(ctx.param("user_id"), "user_id")?;
    let response = ctx.submit(Command::ResetToken { user }).await?;
    ctx.api.tokens.invalidate_all();
    revoked_invites::delete(&ctx.api.storage, &ctx.api.owner, user).await?;
    Ok(Reply::Raw(response.body))
}

async fn create_guild(mut ctx: AdminRequest) -> HandlerResult {
    let mut form = ctx.form().await?;
    let (name, owner) = (form.text("name", guilds::NAME, TextKind::TrimmedLine), form.id("owner_id"));
    form.require("name", name.as_ref());
    form.require("owner_id", owner.as_ref());
    form.finish()?;
    let command = Command::CreateGuild { name: name.unwrap_or_default(), owner };
    Ok(Reply::Created(ctx.submit(command).await?.body))
}

async fn list_guilds(ctx: AdminRequest) -> HandlerResult {
    let user = parse_id(ctx.query("user_id")?, "user_id")?;
    let mut list = Vec::new();
    for id in ctx.api.storage.guilds_of(user).await? {
        let Some(state) = ctx.api.replica.guild(id).await? else { continue };
        let state = state.read();
        if state.members.contains_key(&user) {
            let guild = &state.guild;
            let members = state.members.len();
            list.push(json!({
                "id": guild.id, "name": guild.name, "owner_id": guild.owner_id, "members": members,
            }));
        }
    }
    Ok(Reply::Json(Value::Array(list)))
}

async fn add_member(ctx: AdminRequest) -> HandlerResult {
    let (guild, user) =
        (parse_id(ctx.param("guild_id"), "guild_id")?, parse_id(ctx.param("user_id"), "user_id")?);
    let response = ctx.submit(Command::AddMember { guild, user }).await?;
    // Nothing was written, so the user was already a member.
    Ok(if response.at.is_none() { Reply::Empty } else { Reply::Created(response.body) })
}

async fn list_sessions(ctx: AdminRequest) -> HandlerResult {
    let limit = match ctx.query("limit") {
        Ok(text) => {
            text.parse().map_err(|_| ApiError::field("limit", "NUMBER_TYPE_COERCE", "Not a number"))?
        }
        Err(_) => SESSIONS_DEFAULT,
    };
    let sessions = match &ctx.api.sessions {
        Some(sessions) => sessions.request(SessionRequest::List).await?,
        None => Vec::new(),
    };
    let mut names: HashMap<Id, String> = HashMap::new();
    let mut list = Vec::new();
    for session in sessions.into_iter().take(limit) {
        let username = match names.get(&session.user) {
            Some(cached) => cached.clone(),
            None => {
                let user = ctx.api.storage.user(session.user).await?;
                let name = user.map(|u| u.username).unwrap_or_default();
                names.insert(session.user, name.clone());
                name
            }
        };
        list.push(json!({
            "id": session.id,
            "user": { "id": session.user, "username": username },
            "connected": session.connected,
            "seq": session.seq,
            "guilds": session.guilds,
            "intents": session.intents,
            "gateway": session.gateway,
        }));
    }
    Ok(Reply::Json(Value::Array(list)))
}

async fn kick(mut ctx: AdminRequest) -> HandlerResult {
    let mut form = ctx.form().await?;
    let mode = form.value("how");
    form.require("how", mode.as_ref());
    let mode = mode.and_then(|mode| {
        let parsed = serde_json::from_value::<KickMode>(mode).ok();
        if parsed.is_none() {
            form.add_error(
                "how",
                "BASE_TYPE_CHOICES",
                "Value must be one of ('tcp', 'reconnect', 'invalid').",
            );
        }
        parsed
    });
    form.finish()?;
    let (Some(mode), Some(sessions)) = (mode, &ctx.api.sessions) else { return Err(ApiError::NotFound) };
    let session = ctx.param("session_id").to_owned();
    let existed = sessions.request(|reply| SessionRequest::Kick { session, mode, reply }).await?;
    if existed { Ok(Reply::Empty) } else { Err(ApiError::NotFound) }
}

async fn get_degradation(ctx: AdminRequest) -> HandlerResult {
    Reply::json(&LadderReport::from(ctx.api.degradation.report()))
}

async fn pin_degradation(mut ctx: AdminRequest) -> HandlerResult {
    let mut form = ctx.form().await?;
    let level = form.patch("level", |form| form.int("level", 0..=i64::from(u8::MAX)));
    let level = match level {
        Patch::Keep => {
            form.require("level", None::<&i64>);
            None
        }
        Patch::Clear => None,
        Patch::Set(level) => u8::try_from(level).ok(),
    };
    form.finish()?;
    let pinned = ctx.api.degradation.pin(level, ctx.api.clock.now());
    pinned.map_err(|error| ApiError::field("level", "BASE_TYPE_CHOICES", error.to_string()))?;
    get_degradation(ctx).await
}
