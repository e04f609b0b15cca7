//! Interactions: the route by which a user's client creates one, and the bot's first response.

use serde_json::Value;

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{commands, messages, token_messages};
use crate::bots::definition::{self, CHAT_INPUT, OPTIONS_MAX};
use crate::bots::options::OptionsParser;
use crate::bots::{BotRequest, Callback, Input, Interaction, modal, select};
use crate::command::{Command, MessageFields};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::id::Id;
use crate::model::Message;
use crate::storage;

pub(super) fn register(table: &mut RouteTable) {
    // Not the bucket of messages: autocomplete sends one for every few keystrokes.
    table.post("/interactions", Bucket::Reactions, invoke);
}

async fn invoke(mut ctx: RequestContext) -> HandlerResult {
    let mut form = ctx.form().await?;
    let (kind, channel) = (form.choice("type", &[2, 3, 4, 5]), form.id("channel_id"));
    let (kind, channel) = (form.required("type", kind), form.required("channel_id", channel));
    let nonce = messages::parse_nonce(&mut form);
    form.require_key("data");
    let data = form.value("data").and_then(|data| form.nested("data", data));
    let (Some(kind), Some(channel), Some(mut data)) = (kind, channel, data) else {
        return form.finish().and(Err(ApiError::Internal));
    };
    let input = match u8::try_from(kind) {
        Ok(Interaction::COMPONENT) => component(&mut form, &mut data),
        Ok(Interaction::MODAL_SUBMIT) => {
            let (trigger, components) =
                (required_id(&mut data, "id"), data.list("components", modal::ROWS_MAX));
            trigger.map(|trigger| Input::Modal { trigger, components: components.unwrap_or_default() })
        }
        kind => match required_id(&mut form, "application_id").zip(required_id(&mut data, "id")) {
            Some((bot, id)) => {
                // Access comes first, because the errors below describe the guild's commands.
                let location = ctx.channel_by_id(channel).await?.location();
                let found = commands::find_in(&ctx, bot, location.guild(), id).await?;
                Some(command(&mut data, found, kind == Ok(Interaction::AUTOCOMPLETE)))
            }
            None => None,
        },
    };
    form.merge_errors(data);
    form.finish()?;
    let attachment_size_limit = ctx.api.media()?.config().size_max;
    let has_nonce = nonce.is_some();
    let request =
        BotRequest::Invoke { input: input.ok_or(ApiError::Internal)?, nonce, attachment_size_limit };
    let key = match serde_json::to_string(&request) {
        Ok(text) if has_nonce => storage::nonce_key(channel, ctx.me.id, &text),
        _ => ctx.api.keys.next(),
    };
    Ok(Reply::Raw(ctx.submit_keyed(Command::Bot { channel, request: Box::new(request) }, key).await?.body))
}

fn required_id(form: &mut Form, key: &str) -> Option<Id> {
    let id = form.id(key);
    form.required(key, id)
}

fn command(data: &mut Form, mut command: Value, is_autocomplete: bool) -> Input {
    let mut parser = OptionsParser { is_autocomplete, ..OptionsParser::default() };
    let options = parser.parse(data, &command);
    if is_autocomplete && parser.focused != 1 {
        data.add_error(
            "options",
            "APPLICATION_COMMAND_OPTION_INVALID",
            "Exactly one option must be focused.",
        );
    }
    let target = if command["type"] == CHAT_INPUT { None } else { required_id(data, "target_id") };
    command["options"] = Value::Null;
    Input::Command { command, options, references: parser.references, target, is_autocomplete }
}

fn component(form: &mut Form, data: &mut Form) -> Option<Input> {
    let (message, custom_id) =
        (required_id(form, "message_id"), data.text("custom_id", 1..=100, TextKind::Lines));
    let values = select::texts(&data.list("values", OPTIONS_MAX).unwrap_or_default());
    Some(Input::Component { custom_id: data.required("custom_id", custom_id)?, message: message?, values })
}

/// Handles a bot's first response to an interaction.
pub(super) async fn callback(mut ctx: RequestContext, interaction: &Interaction) -> HandlerResult {
    let with_response = ctx.query_flag("with_response")?;
    let mut form = ctx.token_form_with_files(interaction.channel).await?;
    let kind = form.choice("type", &[4, 5, 6, 7, 8, 9]);
    let kind = form.required("type", kind);
    let data = form.value("data").unwrap_or_else(|| Value::Object(Default::default()));
    let (Some(kind), Some(mut data)) = (kind, form.nested("data", data)) else {
        return form.finish().and(Err(ApiError::Internal));
    };
    data.files = std::mem::take(&mut form.files);
    let callback = match kind {
        4 => Callback::Message(token_messages::parse_fields(&mut data, interaction.channel)),
        5 => {
            let flags = token_messages::ephemeral_flag(&data) | Message::LOADING;
            data.unsupported(&["content", "embeds", "components", "attachments"]);
            Callback::Message(MessageFields { flags, ..MessageFields::default() })
        }
        6 => Callback::Update(None),
        7 => Callback::Update(Some(messages::parse_changes(&mut data))),
        8 => Callback::Choices(definition::choices(&mut data, None).unwrap_or_default()),
        _ => Callback::Modal(modal::parse(&mut data)),
    };
    form.merge_errors(data);
    form.finish()?;
    let request = BotRequest::Respond { interaction: interaction.id, callback };
    let response = ctx.submit_as(None, interaction.channel, request).await?;
    Ok(if with_response { Reply::Raw(response.body) } else { Reply::Empty })
}
