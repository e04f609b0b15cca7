//! Context of an authenticated request: path and query parameters, body, access checks and command
//! submission.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, Query, RawPathParams};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::{Mutex, RwLock};
use percent_encoding::percent_decode;
use seawall_cluster::STALE;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::auth::Caller;
use super::{Api, body, errors};
use crate::audit::is_audited;
use crate::command::{Command, CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::form::{self, Form};
use crate::id::Id;
use crate::model::{Channel, User, parse_timestamp};
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::ChannelLocation;

/// Write timeout for a request without a deadline. The listener's deadline is usually shorter.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum query parameters. A search may name 500 channels and 200 users.
const QUERY_MAX: usize = 1024;

/// Maximum characters in an audit log reason.
const REASON_MAX: usize = 512;

pub(super) type HandlerResult = Result<Reply, ApiError>;

pub(super) type BoxFuture<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;

/// A successful response.
#[derive(Debug)]
pub(super) enum Reply {
    /// 200 with a JSON body.
    Json(Value),
    /// 201 with a JSON body.
    Created(Box<RawValue>),
    /// 200 with JSON that is already serialized, such as the owner process's response.
    Raw(Box<RawValue>),
    /// 200 with plain text.
    Text(&'static str),
    /// 204.
    Empty,
    /// The same, marked as possibly out of date.
    Stale(Box<Reply>),
    /// The same, with further headers.
    WithHeaders(Box<(Reply, HeaderMap)>),
}

impl Reply {
    pub(super) fn stale_if(self, is_stale: bool) -> Reply {
        if is_stale { Reply::Stale(Box::new(self)) } else { self }
    }

    /// 200 with `document` as JSON.
    pub(super) fn json(document: &impl Serialize) -> Result<Reply, ApiError> {
        serde_json::value::to_raw_value(document).map(Reply::Raw).map_err(|e| {
            tracing::error!(error = %e, "cannot serialize response");
            ApiError::Internal
        })
    }
}

impl From<Reply> for Response {
    fn from(reply: Reply) -> Response {
        match reply {
            Reply::Json(document) => errors::json_bytes(StatusCode::OK, document.to_string()),
            Reply::Raw(raw) => errors::json_bytes(StatusCode::OK, String::from(Box::<str>::from(raw))),
            Reply::Created(raw) => {
                errors::json_bytes(StatusCode::CREATED, String::from(Box::<str>::from(raw)))
            }
            Reply::Stale(reply) => {
                let mut response = Response::from(*reply);
                response.headers_mut().insert(STALE, HeaderValue::from_static("true"));
                response
            }
            Reply::WithHeaders(parts) => {
                let mut response = Response::from(parts.0);
                response.headers_mut().extend(parts.1);
                response
            }
            Reply::Text(text) => text.into_response(),
            Reply::Empty => {
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::NO_CONTENT;
                response
            }
        }
    }
}

/// A guild that the caller is a member of.
#[derive(Clone)]
pub(super) struct GuildAccess {
    pub(super) id: Id,
    state: Arc<RwLock<GuildState>>,
}

impl GuildAccess {
    /// Runs `f` under the read lock. `f` must be short and must not block, because the gateway shares this
    /// state.
    pub(super) fn read<T>(&self, f: impl FnOnce(&GuildState) -> T) -> T {
        f(&self.state.read())
    }
}

/// A channel that the caller can view.
pub(super) enum ChannelAccess {
    Guild {
        guild: GuildAccess,
        channel: Channel,
        permissions: Permissions,
    },
    /// A DM channel that the caller is a recipient of.
    Direct(Channel),
}

impl ChannelAccess {
    pub(super) fn location(&self) -> ChannelLocation {
        match self {
            ChannelAccess::Guild { guild, .. } => ChannelLocation::Guild(guild.id),
            ChannelAccess::Direct(_) => ChannelLocation::Direct,
        }
    }

    /// Whether the caller can read the message history.
    pub(super) fn can_read_history(&self) -> bool {
        match self {
            ChannelAccess::Guild { permissions, .. } => permissions.has(Permissions::READ_HISTORY),
            ChannelAccess::Direct(_) => true,
        }
    }
}

/// A request body that has not been read yet. The mutex is never locked: it only makes the context `Sync`,
/// which `Body` is not.
pub(super) struct UnreadBody(Mutex<Body>);

impl UnreadBody {
    pub(super) fn new(body: Body) -> UnreadBody {
        UnreadBody(Mutex::new(body))
    }

    pub(super) fn take(&mut self) -> Body {
        std::mem::take(self.0.get_mut())
    }
}

pub(super) struct RequestContext {
    pub(super) api: Arc<Api>,
    pub(super) me: User,
    pub(super) headers: HeaderMap,
    params: Vec<(String, String)>,
    query: Vec<(String, String)>,
    pub(super) body: UnreadBody,
    deadline: Option<Deadline>,
}

impl RequestContext {
    pub(super) async fn new(
        api: Arc<Api>,
        caller: Arc<Caller>,
        head: &mut Parts,
        body: Body,
    ) -> Result<RequestContext, ApiError> {
        // Fails only if the percent-decoded path is not UTF-8.
        let params = RawPathParams::from_request_parts(head, &()).await.map_err(|_| ApiError::NotFound)?;
        let params = params.iter().map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
        let query = Query::<Vec<(String, String)>>::try_from_uri(&head.uri).map(|q| q.0).unwrap_or_default();
        if query.len() > QUERY_MAX {
            let message = format!("Must have {QUERY_MAX} or fewer parameters.");
            return Err(ApiError::field("query", "BASE_TYPE_MAX_LENGTH", message));
        }
        Ok(RequestContext {
            me: caller.user.clone(),
            api,
            headers: std::mem::take(&mut head.headers),
            params,
            query,
            body: UnreadBody::new(body),
            deadline: head.extensions.get::<Deadline>().copied(),
        })
    }

    /// The request's deadline, if the listener set one.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.deadline
    }

    /// Discord's "major parameter": the channel or guild id that scopes the rate limit.
    pub(super) fn major_param(&self) -> Option<Id> {
        let (_, value) = self.params.iter().find(|(k, _)| k == "channel_id" || k == "guild_id")?;
        value.parse().ok()
    }

    /// The stored form of the caller's token.
    pub(super) fn token_hash(&self) -> [u8; 32] {
        crate::storage::token_hash(
            seawall_net::auth::credentials(&self.headers).map_or("", |(_, token)| token),
        )
    }

    pub(super) fn param(&self, name: &str) -> &str {
        self.params.iter().find(|(k, _)| k == name).map_or("", |(_, v)| v)
    }

    pub(super) fn id(&self, name: &str) -> Result<Id, ApiError> {
        parse_id(name, self.param(name))
    }

    /// Returns a query parameter. An empty one counts as absent.
    pub(super) fn query(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(k, v)| k == name && !v.is_empty()).map(|(_, v)| v.as_str())
    }

    /// Returns all non-empty values of a query parameter.
    pub(super) fn query_all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(k, v)| k == name && !v.is_empty()).map(|(_, v)| v.as_str())
    }

    pub(super) fn query_id(&self, name: &str) -> Result<Option<Id>, ApiError> {
        self.query(name).map(|text| parse_id(name, text)).transpose()
    }

    pub(super) fn query_time(&self, name: &str) -> Result<Option<Wall>, ApiError> {
        let Some(text) = self.query(name) else { return Ok(None) };
        // The `+` of an offset arrives as a space if the client did not escape it.
        let time = parse_timestamp(text).or_else(|| parse_timestamp(&text.replace(' ', "+")));
        let message = || form::invalid_timestamp_message(&form::truncate(text));
        time.map(Some).ok_or_else(|| ApiError::field(name, "DATE_TIME_TYPE_PARSE", message()))
    }

    /// Parses a boolean query parameter; false if absent.
    pub(super) fn query_flag(&self, name: &str) -> Result<bool, ApiError> {
        match self.query(name) {
            Some("true" | "True" | "1") => Ok(true),
            Some("false" | "False" | "0") | None => Ok(false),
            Some(_) => Err(ApiError::field(name, "BOOLEAN_TYPE_CONVERT", "Must be either true or false.")),
        }
    }

    /// Rejects documented query parameters that are not implemented.
    pub(super) fn reject_unsupported(&self, names: &[&str]) -> Result<(), ApiError> {
        match names.iter().find(|name| self.query(name).is_some()) {
            Some(name) => {
                Err(ApiError::field(name, form::UNSUPPORTED, "This server does not support this parameter."))
            }
            None => Ok(()),
        }
    }

    /// The reason for a moderation action: the URL-encoded header `X-Audit-Log-Reason`, or the query parameter `reason`
    /// that older libraries send.
    pub(super) fn audit_log_reason(&self) -> Result<Option<String>, ApiError> {
        let reason = match self.headers.get("x-audit-log-reason") {
            Some(header) => percent_decode(header.as_bytes()).decode_utf8().map_err(|_| {
                let message = "X-Audit-Log-Reason must be URL-encoded UTF-8.";
                ApiError::field("reason", "STRING_TYPE_CONVERT", message)
            })?,
            None => self.query("reason").unwrap_or_default().into(),
        };
        let mut form = Form::new(serde_json::json!({ "reason": reason }))?;
        let reason = form.text("reason", 0..=REASON_MAX, form::TextKind::Lines);
        form.finish().map(|()| reason.filter(|reason| !reason.is_empty()))
    }

    pub(super) fn now(&self) -> Wall {
        self.api.clock.wall()
    }

    pub(super) fn limit(&self, range: RangeInclusive<i64>, default: usize) -> Result<usize, ApiError> {
        let Some(text) = self.query("limit") else { return Ok(default) };
        let Ok(number) = text.parse::<i64>() else {
            let message = format!("Value \"{}\" is not int.", form::truncate(text));
            return Err(ApiError::field("limit", "NUMBER_TYPE_COERCE", message));
        };
        form::check_range(number, &range)
            .map_err(|(code, message)| ApiError::field("limit", code, message))?;
        Ok(usize::try_from(number).unwrap_or(default))
    }

    /// Reads the body as any JSON value. Call at most once.
    pub(super) async fn json(&mut self) -> Result<Value, ApiError> {
        let body = self.body.take();
        body::read(&self.headers, body, self.api.body_max).await
    }

    /// Reads the body as a JSON object to validate.
    pub(super) async fn form(&mut self) -> Result<Form, ApiError> {
        Form::new(self.json().await?)
    }

    /// Like [`RequestContext::form`], for a message, which may also be URL-encoded.
    pub(super) async fn message_form(&mut self) -> Result<Form, ApiError> {
        let body = self.body.take();
        Form::new(body::read_message(&self.headers, body, self.api.body_max).await?)
    }

    /// Returns the guild in the path, if the caller is a member.
    pub(super) async fn guild(&self) -> Result<GuildAccess, ApiError> {
        self.guild_by_id(self.id("guild_id")?).await
    }

    /// Returns a guild if the caller is a member. Non-members get `UnknownGuild`, as if it did not exist.
    pub(super) async fn guild_by_id(&self, id: Id) -> Result<GuildAccess, ApiError> {
        let state = self.api.replica.guild(id).await?;
        let guild = GuildAccess { id, state: state.ok_or(ApiError::UnknownGuild)? };
        let is_member = guild.read(|g| g.members.contains_key(&self.me.id));
        if is_member { Ok(guild) } else { Err(ApiError::UnknownGuild) }
    }

    /// Returns the guild in the path, if the caller has the `required` permissions.
    pub(super) async fn guild_requiring(&self, required: Permissions) -> Result<GuildAccess, ApiError> {
        let guild = self.guild().await?;
        let is_allowed = guild.read(|g| g.permissions(self.me.id, self.now())).has(required);
        if is_allowed { Ok(guild) } else { Err(ApiError::MissingPermissions) }
    }

    /// Returns the channel in the path, if the caller can view it. Non-members get `UnknownChannel`, which
    /// hides its existence. Members get `MissingAccess`, as libraries expect.
    pub(super) async fn channel(&self) -> Result<ChannelAccess, ApiError> {
        self.channel_by_id(self.id("channel_id")?).await
    }

    pub(super) async fn channel_by_id(&self, id: Id) -> Result<ChannelAccess, ApiError> {
        match self.api.storage.channel_location(id).await? {
            None => Err(ApiError::UnknownChannel),
            Some(ChannelLocation::Direct) => {
                let found = self.api.storage.local_direct(id).await?;
                found
                    .filter(|c| c.recipients.iter().any(|r| r.id == self.me.id))
                    .map(ChannelAccess::Direct)
                    .ok_or(ApiError::UnknownChannel)
            }
            Some(ChannelLocation::Guild(guild)) => {
                let guild = match self.guild_by_id(guild).await {
                    Err(ApiError::UnknownGuild) => return Err(ApiError::UnknownChannel),
                    other => other?,
                };
                let me = self.me.id;
                let found = guild.read(|g| {
                    g.channel_or_thread(id).cloned().map(|c| (c, g.permissions_in(me, id, self.now())))
                });
                let (channel, permissions) = found.ok_or(ApiError::UnknownChannel)?;
                if !permissions.has(Permissions::VIEW_CHANNEL) {
                    return Err(ApiError::MissingAccess);
                }
                Ok(ChannelAccess::Guild { guild, channel, permissions })
            }
        }
    }

    /// Submits a command to the owner process on behalf of the caller.
    pub(super) async fn submit(&self, command: Command) -> Result<CommandResponse, ApiError> {
        self.submit_keyed(command, self.api.keys.next()).await
    }

    /// Submits a command and responds with 204.
    pub(super) async fn submit_no_content(&self, command: Command) -> Result<Reply, ApiError> {
        self.submit(command).await.map(|_| Reply::Empty)
    }

    /// Submits a command with the given idempotency key, so that a repeat is applied only once.
    pub(super) async fn submit_keyed(
        &self,
        command: Command,
        key: [u8; 16],
    ) -> Result<CommandResponse, ApiError> {
        self.submit_for(Some(self.me.id), command, key).await
    }

    /// Submits a command with this request's deadline, and its reason for the audit log.
    pub(super) async fn submit_for(
        &self,
        requester: Option<Id>,
        command: Command,
        key: [u8; 16],
    ) -> Result<CommandResponse, ApiError> {
        let reason = if is_audited(&command) { self.audit_log_reason()? } else { None };
        let timeout_ms = self.api.timeout_ms(self.deadline);
        self.api.send_to_owner(CommandRequest { requester, command, key, timeout_ms, reason }).await
    }
}

impl Api {
    pub(super) async fn submit(
        &self,
        requester: Option<Id>,
        command: Command,
        key: [u8; 16],
        deadline: Option<Deadline>,
    ) -> Result<CommandResponse, ApiError> {
        let timeout_ms = self.timeout_ms(deadline);
        self.send_to_owner(CommandRequest { requester, command, key, timeout_ms, reason: None }).await
    }

    fn timeout_ms(&self, deadline: Option<Deadline>) -> u64 {
        let remaining = deadline.map_or(WRITE_TIMEOUT, |d| d.remaining(self.clock.now()));
        u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)
    }

    async fn send_to_owner(&self, request: CommandRequest) -> Result<CommandResponse, ApiError> {
        let affects_replica = affects_replica(&request.command);
        let response = self.owner.submit(request).await?;
        // Read-your-writes: later reads in this process wait for the replica to reach this position.
        if affects_replica {
            self.replica.observe_write(response.at);
        }
        self.storage.until_local(response.at).await;
        Ok(response)
    }
}

fn parse_id(name: &str, text: &str) -> Result<Id, ApiError> {
    let message = || form::invalid_id_message(&form::truncate(text));
    text.parse().map_err(|_| ApiError::field(name, "NUMBER_TYPE_COERCE", message()))
}

/// Whether a command changes the state that the replica follows. Other commands may commit without a change
/// event, so a read that waited for their position would never see it.
fn affects_replica(command: &Command) -> bool {
    !matches!(
        command,
        Command::CreateUser { .. }
            | Command::ResetToken { .. }
            | Command::UpdateUser { .. }
            | Command::DeleteUser { .. }
            | Command::SetRetention { .. }
            | Command::OpenDirect { .. }
            | Command::CreateGroup(_)
            | Command::ChangeGroup { .. }
            | Command::Presence { .. }
    )
}
