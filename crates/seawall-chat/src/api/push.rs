//! The current user's Web Push subscriptions. Discord has no such endpoints.

use serde_json::{Value, json};

use super::Api;
use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::error::ApiError;
use crate::model::iso;
use crate::push::{Push, parse_subscription};
use crate::storage::push::{Refusal, SUBSCRIPTIONS_MAX, Subscription};

pub(super) fn register(table: &mut RouteTable) {
    table.get("/push/key", Bucket::Reads, get_key);
    table.get("/users/@me/push-subscriptions", Bucket::Reads, list);
    table.post("/users/@me/push-subscriptions", Bucket::Changes, create);
    table.delete("/users/@me/push-subscriptions/{subscription_id}", Bucket::Changes, delete);
}

impl Api {
    pub(super) fn push(&self) -> Result<&Push, ApiError> {
        self.push.as_deref().ok_or(ApiError::NotFound)
    }
}

/// Leaves out the keys and the endpoint's path, which would let the reader send notifications.
fn describe(subscription: &Subscription) -> Value {
    json!({ "id": subscription.id, "origin": subscription.origin, "created_at": iso(subscription.created_at) })
}

async fn get_key(ctx: RequestContext) -> HandlerResult {
    Ok(Reply::Json(json!({ "public_key": ctx.api.push()?.public_key().await? })))
}

async fn list(ctx: RequestContext) -> HandlerResult {
    Ok(Reply::Json(ctx.api.storage.subscriptions(ctx.me.id).await?.iter().map(describe).collect()))
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    let form = ctx.form().await?;
    let push = ctx.api.push()?;
    let new = parse_subscription(form, &push.config, ctx.now())?;
    let limit = |message| Err(ApiError::field("endpoint", "PUSH_LIMIT_REACHED", message));
    match push.subscribe(ctx.me.id, ctx.token_hash(), &new).await? {
        None => Ok(Reply::Json(json!({ "id": new.id }))),
        Some(Refusal::TokenRevoked) => Err(ApiError::Unauthorized),
        Some(Refusal::TooManySubscriptions) => {
            limit(format!("A user can have {SUBSCRIPTIONS_MAX} subscriptions; delete one first."))
        }
        Some(Refusal::TooManyServices) => limit("This server accepts no further push services.".to_owned()),
    }
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let all = ctx.api.storage.subscriptions(ctx.me.id).await?;
    let found = all.iter().find(|it| it.id == ctx.param("subscription_id")).ok_or(ApiError::NotFound)?;
    ctx.api.storage.unsubscribe(ctx.me.id, &found.id).await?;
    Ok(Reply::Empty)
}
