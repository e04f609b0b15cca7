//! The messages of a webhook or an interaction's token: send, read, edit and delete.

use super::context::{HandlerResult, Reply, RequestContext};
use super::url_token::Holder;
use super::{messages, webhooks};
use crate::bots::{BotRequest, Sender};
use crate::command::{CommandResponse, MessageFields};
use crate::error::ApiError;
use crate::form::{Form, UNSUPPORTED, parse_int};
use crate::id::Id;
use crate::model::Message;
use crate::rich;

impl Holder {
    fn sender(&self) -> Sender {
        match self {
            Holder::Interaction(interaction) => Sender::Interaction(interaction.id),
            Holder::Webhook(webhook) => Sender::Webhook(webhook.id),
        }
    }

    /// The channel that the token belongs to.
    fn home(&self) -> Id {
        match self {
            Holder::Interaction(interaction) => interaction.channel,
            Holder::Webhook(webhook) => webhook.channel_id,
        }
    }

    /// The channel of the request: a webhook may name one of its channel's threads.
    fn channel(&self, ctx: &RequestContext) -> Result<Id, ApiError> {
        if let Holder::Interaction(_) = self {
            ctx.reject_unsupported(&["thread_id"])?;
        }
        Ok(ctx.query_id("thread_id")?.unwrap_or(self.home()))
    }

    /// The message in the path.
    fn message(&self, ctx: &RequestContext) -> Result<Id, ApiError> {
        match (self, ctx.param("message_id")) {
            (Holder::Interaction(it), "@original") => it.original.ok_or(ApiError::UnknownMessage),
            _ => ctx.id("message_id"),
        }
    }
}

pub(super) fn ephemeral_flag(form: &Form) -> u64 {
    form.peek("flags").and_then(parse_int).unwrap_or(0).cast_unsigned() & Message::EPHEMERAL
}

/// A new message, which may be ephemeral and cannot be a reply.
pub(super) fn parse_fields(form: &mut Form, channel: Id) -> MessageFields {
    form.unsupported(&["message_reference", "thread_name", "applied_tags"]);
    let ephemeral = ephemeral_flag(form);
    let mut fields = messages::parse_fields(form, channel);
    fields.flags |= ephemeral;
    if fields.content.trim().is_empty() {
        fields.content.clear();
    }
    fields
}

/// Responds after the commit, even without `wait`.
pub(super) async fn send(mut ctx: RequestContext, holder: &Holder) -> HandlerResult {
    let wants_message = ctx.query_flag("wait")? || matches!(holder, Holder::Interaction(_));
    let form = ctx.token_form_with_files(holder.home()).await?;
    let response = submit(&ctx, holder, form).await?;
    Ok(if wants_message { Reply::Raw(response.body) } else { Reply::Empty })
}

/// Validates and commits a new message.
pub(super) async fn submit(
    ctx: &RequestContext,
    holder: &Holder,
    mut form: Form,
) -> Result<CommandResponse, ApiError> {
    let channel = holder.channel(ctx)?;
    let fields = parse_fields(&mut form, channel);
    if matches!(holder, Holder::Interaction(_)) {
        form.unsupported(&["username", "avatar_url"]);
    } else if fields.flags & Message::EPHEMERAL != 0 {
        form.add_error("flags", UNSUPPORTED, "Only a response to an interaction can be ephemeral.");
    }
    // Senders pass an empty name for "the default".
    let username = webhooks::parse_name(&mut form, "username", 0).filter(|name| !name.is_empty());
    let avatar_url = rich::http_url(&mut form, "avatar_url");
    form.finish()?;
    let request = BotRequest::Send { sender: holder.sender(), fields, username, avatar_url };
    ctx.submit_as(None, channel, request).await
}

pub(super) async fn get(ctx: RequestContext, holder: &Holder) -> HandlerResult {
    let (channel, id, storage) = (holder.channel(&ctx)?, holder.message(&ctx)?, &ctx.api.storage);
    let location = storage.channel_location(channel).await?.ok_or(ApiError::UnknownChannel)?;
    let found = storage.any_message(location, channel, id).await?.filter(|message| match holder {
        Holder::Interaction(interaction) => interaction.owns(message),
        Holder::Webhook(webhook) => webhook.owns(message),
    });
    Reply::json(&found.ok_or(ApiError::UnknownMessage)?)
}

/// Edits or deletes a message.
pub(super) async fn change(mut ctx: RequestContext, holder: &Holder, is_edit: bool) -> HandlerResult {
    let (channel, message) = (holder.channel(&ctx)?, holder.message(&ctx)?);
    let mut changes = None;
    if is_edit {
        let mut form = ctx.token_form_with_files(holder.home()).await?;
        changes = Some(messages::parse_changes(&mut form));
        form.finish()?;
    }
    let request = BotRequest::Change { sender: holder.sender(), message, changes };
    let response = ctx.submit_as(None, channel, request).await?;
    Ok(if is_edit { Reply::Raw(response.body) } else { Reply::Empty })
}
