//! A webhook's `/slack` and `/github` routes.

use serde_json::Value;

use super::context::{HandlerResult, Reply, RequestContext};
use super::url_token::Holder;
use super::{body, token_messages};
use crate::bots::formats::{github, slack};
use crate::error::ApiError;
use crate::form::Form;

pub(super) async fn from_slack(mut ctx: RequestContext, holder: &Holder) -> HandlerResult {
    let message = slack::message(&payload(&mut ctx).await?)?;
    token_messages::submit(&ctx, holder, Form::new(message)?).await?;
    // Slack's response. Alertmanager takes any other for a failure.
    Ok(Reply::Text("ok"))
}

pub(super) async fn from_github(mut ctx: RequestContext, holder: &Holder) -> HandlerResult {
    let payload = payload(&mut ctx).await?;
    let Some(event) = ctx.headers.get(github::EVENT_HEADER).and_then(|value| value.to_str().ok()) else {
        return Err(ApiError::field(github::EVENT_HEADER, "BASE_TYPE_REQUIRED", "This header is required"));
    };

    if let Some(message) = github::message(event, &payload)? {
        token_messages::submit(&ctx, holder, Form::new(message)?).await?;
    }
    Ok(Reply::Empty)
}

async fn payload(ctx: &mut RequestContext) -> Result<Value, ApiError> {
    let unread = ctx.body.take();
    body::read_foreign(&ctx.headers, unread, ctx.api.body_max).await
}
