//! The routes that a token in the URL authorizes: those of webhooks and of interactions.
//!
//! The token is verified against the primary before the body is read. A request without a valid one counts against its
//! address, and any other against its token.

use std::sync::Arc;

use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use seawall_net::access::ClientAddr;
use seawall_policy::placement::hash;

use super::auth::Caller;
use super::context::{BoxFuture, HandlerResult, RequestContext};
use super::dispatch::{Rejection, RouteTable};
use super::rate::{Bucket, RateLimitStatus};
use super::{Api, foreign_webhooks, interactions, token_messages, webhooks};
use crate::bots::{BotRequest, Interaction, Webhook};
use crate::command::{Command, CommandResponse};
use crate::error::ApiError;
use crate::id::Id;
use crate::model;
use crate::storage::token_hash;

/// What a valid token stands for.
pub(super) enum Holder {
    Interaction(Box<Interaction>),
    Webhook(Webhook),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Callback,
    Send,
    SendSlack,
    SendGithub,
    GetMessage,
    EditMessage,
    DeleteMessage,
    GetWebhook,
    ModifyWebhook,
    DeleteWebhook,
}

pub(super) fn register(table: &mut RouteTable) {
    const CALLBACK: &str = "/interactions/{interaction_id}/{token}/callback";
    const WEBHOOK: &str = "/webhooks/{webhook_id}/{token}";
    const MESSAGE: &str = "/webhooks/{webhook_id}/{token}/messages/{message_id}";
    let (get, post) = (("GET", MethodFilter::GET), ("POST", MethodFilter::POST));
    let (patch, delete) = (("PATCH", MethodFilter::PATCH), ("DELETE", MethodFilter::DELETE));
    for ((method, filter), path, bucket, action) in [
        (post, CALLBACK, Bucket::Changes, Action::Callback),
        (post, WEBHOOK, Bucket::Messages, Action::Send),
        (post, "/webhooks/{webhook_id}/{token}/slack", Bucket::Messages, Action::SendSlack),
        // GitHub sends bursts of events, most of which post nothing, and does not retry after a 429.
        (post, "/webhooks/{webhook_id}/{token}/github", Bucket::Reads, Action::SendGithub),
        (get, MESSAGE, Bucket::Reads, Action::GetMessage),
        (patch, MESSAGE, Bucket::Edits, Action::EditMessage),
        (delete, MESSAGE, Bucket::Deletes, Action::DeleteMessage),
        (get, WEBHOOK, Bucket::Reads, Action::GetWebhook),
        (patch, WEBHOOK, Bucket::Changes, Action::ModifyWebhook),
        (delete, WEBHOOK, Bucket::Changes, Action::DeleteWebhook),
    ] {
        table.route(method, path, on(filter, Endpoint { bucket, action }));
    }
}

#[derive(Clone, Copy)]
struct Endpoint {
    bucket: Bucket,
    action: Action,
}

impl Handler<(), Arc<Api>> for Endpoint {
    type Future = BoxFuture<Response>;

    fn call(self, request: Request, api: Arc<Api>) -> BoxFuture<Response> {
        Box::pin(async move {
            let mut response = api.respond(self.admit_and_run(&api, request).await);
            // Discord names no bucket for a callback, and hikari logs an error if it gets one.
            if self.action == Action::Callback {
                response.headers_mut().remove("x-ratelimit-bucket");
            }
            response
        })
    }
}

impl Endpoint {
    async fn admit_and_run(
        self,
        api: &Arc<Api>,
        request: Request,
    ) -> Result<(RateLimitStatus, HandlerResult), Rejection> {
        let (mut head, body) = request.into_parts();
        let params = RawPathParams::from_request_parts(&mut head, &()).await.ok();
        let param = |index| params.as_ref().and_then(|p| p.iter().nth(index)).map_or("", |(_, value)| value);
        let (id, token) = (param(0).parse().unwrap_or_default(), param(1));
        let holder = match self.authenticate(api, id, token).await {
            Ok(holder) => holder,
            Err(error) if error.status() >= 500 => return Err(Rejection::Failed(error)),
            Err(error) => {
                let client = head.extensions.get::<ClientAddr>().and_then(ClientAddr::rate_key);
                let admitted = api.limits.local.admit_unauthenticated(client, api.clock.now());
                return Ok((admitted.map_err(Rejection::RateLimited)?, Err(error)));
            }
        };
        let user = match &holder {
            Holder::Interaction(interaction) => {
                model::new_user(interaction.application, String::new(), None, true)
            }
            Holder::Webhook(webhook) => webhook.author(None),
        };
        let caller = Arc::new(Caller { user, key: hash::of(&token_hash(token)) });
        let admitted = api.limits.admit(self.bucket, (caller.user.id, caller.key), None).await;
        let rate_status = admitted.map_err(Rejection::RateLimited)?;
        let ctx =
            RequestContext::new(api.clone(), caller, &mut head, body).await.map_err(Rejection::Failed)?;
        Ok((rate_status, api.within(ctx.deadline(), Box::pin(self.run(ctx, holder))).await))
    }

    /// `id` is the interaction in a callback, and otherwise the webhook or the application.
    async fn authenticate(self, api: &Api, id: Id, token: &str) -> Result<Holder, ApiError> {
        let is_callback = self.action == Action::Callback;
        let Some((channel, claimed)) = Interaction::parse_token(token) else {
            if is_callback {
                return Err(ApiError::UnknownInteraction);
            }
            let webhook = webhooks::find(api, id).await?;
            // Hashes are compared, so that the time taken reveals nothing of the token.
            let is_valid = token_hash(&webhook.token) == token_hash(token);
            return if is_valid { Ok(Holder::Webhook(webhook)) } else { Err(ApiError::InvalidWebhookToken) };
        };
        let found = match api.storage.channel_location(channel).await? {
            Some(location) => api.storage.interaction(location, channel, claimed).await?,
            None => None,
        };
        let is_valid = |i: &Interaction| {
            i.token_hash == token_hash(token) && id == if is_callback { i.id } else { i.application }
        };
        let error = if is_callback { ApiError::UnknownInteraction } else { ApiError::InvalidWebhookToken };
        let Some(interaction) = found.filter(is_valid) else { return Err(error) };

        let is_revoked = interaction.bot_token_hash.is_some()
            && interaction.bot_token_hash != api.storage.bot_token_hash(interaction.application).await?;
        if is_revoked { Err(error) } else { Ok(Holder::Interaction(Box::new(interaction))) }
    }

    async fn run(self, ctx: RequestContext, holder: Holder) -> HandlerResult {
        match (self.action, &holder) {
            (Action::Callback, Holder::Interaction(it)) => interactions::callback(ctx, it).await,
            (Action::Send, _) => token_messages::send(ctx, &holder).await,
            (Action::SendSlack, Holder::Webhook(_)) => foreign_webhooks::from_slack(ctx, &holder).await,
            (Action::SendGithub, Holder::Webhook(_)) => foreign_webhooks::from_github(ctx, &holder).await,
            (Action::GetMessage, _) => token_messages::get(ctx, &holder).await,
            (Action::EditMessage, _) => token_messages::change(ctx, &holder, true).await,
            (Action::DeleteMessage, _) => token_messages::change(ctx, &holder, false).await,
            (Action::GetWebhook, Holder::Webhook(webhook)) => webhooks::reply(&ctx, webhook, false).await,
            (Action::ModifyWebhook, Holder::Webhook(webhook)) => {
                webhooks::modify_as(ctx, None, webhook).await
            }
            (Action::DeleteWebhook, Holder::Webhook(webhook)) => {
                webhooks::delete_as(&ctx, None, webhook).await
            }
            _ => Err(ApiError::UnknownWebhook),
        }
    }
}

impl RequestContext {
    /// Submits a request to a channel's actor for a user, or without one on the authority of the URL's token.
    pub(super) async fn submit_as(
        &self,
        user: Option<Id>,
        channel: Id,
        request: BotRequest,
    ) -> Result<CommandResponse, ApiError> {
        let command = Command::Bot { channel, request: Box::new(request) };
        self.submit_for(user, command, self.api.keys.next()).await
    }
}
