//! A user's interactions: commands, components and modals.

use serde_json::{Value, json};

use super::messages::{self, ChannelRef};
use super::{Caller, Context, Plan, PlanResult, RowChange, event, extended, resolved};
use crate::bots::definition::{self, CHAT_INPUT, MESSAGE_COMMAND, USER, USER_COMMAND};
use crate::bots::{Input, Interaction, Reference, find_component, items, modal, select};
use crate::error::ApiError;
use crate::event::{Audience, EventKind};
use crate::id::{Id, parse_id};
use crate::model::Message;
use crate::permissions::Permissions;
use crate::storage::{BotRow, token_hash};

const BUTTON: i64 = 2;

/// A request to create an interaction, with the rows that it names.
pub struct Invocation {
    pub input: Input,
    pub nonce: Option<Value>,
    pub attachment_size_limit: u64,
    /// The message of the component, or the target of a message command.
    pub message: Option<Message>,
    /// The interaction whose modal is submitted.
    pub trigger: Option<Interaction>,
    /// Random bytes for the token.
    pub secret: [u8; 32],
}

/// The part of an interaction that depends on its type.
struct Details {
    kind: u8,
    application: Option<Id>,
    data: Value,
    /// Further fields of `interaction_metadata`.
    metadata: Value,
    message_kind: u8,
    source: Option<Message>,
}

/// Stores an interaction and sends it to its bot.
///
/// # Errors
/// A hidden channel, a missing permission, an unknown command, message or modal, or invalid values.
pub fn invoke(channel_ref: ChannelRef<'_>, cx: &mut Context<'_>, invocation: Invocation) -> PlanResult {
    let Invocation { input, nonce, attachment_size_limit, message, trigger, secret } = invocation;
    let user = channel_ref.find_user(cx.user()?).ok_or(ApiError::UnknownChannel)?;
    let (channel, _) = channel_ref.permissions(cx.caller())?;
    channel_ref.forbid_timed_out(cx)?;
    if !channel.has_messages() {
        return Err(ApiError::WrongChannelType);
    }
    // An ephemeral message exists only for its user.
    let message = message.filter(|m| m.flags & Message::EPHEMERAL == 0 || m.origin.user() == Some(user.id));
    let mut rows = Vec::new();
    let details = match input {
        Input::Command { command, options, references, target, is_autocomplete } => {
            if command["type"] == CHAT_INPUT {
                // The response would be a way to post in a locked thread.
                messages::check_can_send(channel_ref, cx)?;
            }
            let kind = if is_autocomplete { Interaction::AUTOCOMPLETE } else { Interaction::COMMAND };
            let target = (target, message);
            Details {
                kind,
                ..self::command(channel_ref, cx.caller(), &command, options, references, target)?
            }
        }
        Input::Component { custom_id, values, .. } => component(
            channel_ref,
            cx.caller(),
            message.ok_or(ApiError::UnknownMessage)?,
            &custom_id,
            &values,
        )?,
        Input::Modal { components, .. } => {
            let mut trigger = trigger.filter(|t| t.user == user.id).ok_or(ApiError::UnknownInteraction)?;
            let form = trigger.modal.take().ok_or(ApiError::UnknownInteraction)?;
            let (mut data, references) = modal::submission(&form, &components)?;
            resolved::add(&mut data, channel_ref, cx.caller(), &references)?;
            let details = Details {
                kind: Interaction::MODAL_SUBMIT,
                application: Some(trigger.application),
                data,
                metadata: json!({ "triggering_interaction_metadata": trigger.metadata }),
                message_kind: trigger.message_kind,
                source: message,
            };
            rows.push(RowChange::Bot(BotRow::Interaction(Box::new(trigger))));
            details
        }
    };
    let bot = details.application.and_then(|id| channel_ref.find_user(id)).filter(|bot| bot.bot);
    let (application, id) = (bot.ok_or(ApiError::UnknownApplication)?.id, (cx.ids)());
    let token = Interaction::token(channel.id, id, &secret);
    let owners = json!({ "0": channel_ref.guild().unwrap_or_default() });
    let common = json!({ "id": id, "type": details.kind, "authorizing_integration_owners": owners });
    let mut d = extended(&common, place(channel_ref, cx.caller(), application));
    d["application_id"] = json!(application);
    (d["data"], d["token"]) = (details.data, json!(token));
    d["attachment_size_limit"] = attachment_size_limit.into();
    if let Some(source) = &details.source {
        d["message"] = json!(source);
    }
    let mut metadata = extended(&common, details.metadata);
    metadata["user"] = json!(user);
    let reply = json!({ "id": id, "nonce": nonce });
    rows.push(RowChange::Bot(BotRow::Interaction(Box::new(Interaction {
        id,
        kind: details.kind,
        application,
        user: user.id,
        channel: channel.id,
        token_hash: token_hash(&token),
        bot_token_hash: None,
        nonce,
        metadata,
        message_kind: details.message_kind,
        source: details.source.map(|message| message.id),
        is_acknowledged: false,
        original: None,
        modal: None,
    }))));
    let dispatch = event(EventKind::InteractionCreate, Audience::Users(vec![application]), cx.requester, &d);
    Ok(Plan::new(rows, vec![dispatch], &reply))
}

/// The fields of INTERACTION_CREATE that say who acted where.
fn place(channel_ref: ChannelRef<'_>, caller: Caller, bot: Id) -> Value {
    let (user, channel) = (caller.user.unwrap_or_default(), channel_ref.channel());
    let mut d = json!({
        "version": 1, "locale": "en-US", "entitlements": [], "channel_id": channel,
        "app_permissions": bot_permissions(channel_ref, Caller { user: Some(bot), ..caller }),
        "channel": resolved::channel(channel_ref, caller, channel),
        "context": u8::from(channel_ref.guild().is_none()),
    });
    match channel_ref.guild() {
        Some(guild) => {
            d["guild"] = json!({ "id": guild, "locale": "en-US", "features": [] });
            (d["guild_id"], d["guild_locale"]) = (json!(guild), "en-US".into());
            d["member"] = resolved::member(channel_ref, caller, user).into();
        }
        None => {
            d["user"] = json!(channel_ref.find_user(user));
            d["channel"]["recipients"] = json!([channel_ref.find_user(user)]);
        }
    }
    d
}

/// A bot may respond, with embeds and files, even in a channel that it cannot view.
pub(super) fn bot_permissions(channel_ref: ChannelRef<'_>, bot: Caller) -> Permissions {
    let own = channel_ref.permissions(bot).map_or(Permissions::NONE, |(_, permissions)| permissions);
    own.with(Permissions::EMBED_LINKS).with(Permissions::ATTACH_FILES)
}

fn command(
    channel_ref: ChannelRef<'_>,
    caller: Caller,
    command: &Value,
    options: Vec<Value>,
    mut references: Vec<Reference>,
    (target, message): (Option<Id>, Option<Message>),
) -> Result<Details, ApiError> {
    let (channel, permissions) = channel_ref.permissions(caller)?;
    if !definition::is_usable(command, channel, permissions) {
        return Err(ApiError::MissingPermissions);
    }
    let mut name = command["name"].as_str().unwrap_or_default().to_owned();
    let mut nested = options.first();
    while let Some(option) = nested.filter(|option| definition::is_nested(option)) {
        name = format!("{name} {}", option["name"].as_str().unwrap_or_default());
        nested = items(&option["options"]).first();
    }
    let mut data = json!({ "id": command["id"], "name": command["name"], "type": command["type"] });
    let mut metadata = json!({ "name": name, "command_type": command["type"] });
    if let Some(guild) = command.get("guild_id") {
        data["guild_id"] = guild.clone();
    }
    if !options.is_empty() {
        data["options"] = options.into();
    }
    if let Some(id) = target {
        data["target_id"] = json!(id);
        if command["type"] == USER_COMMAND {
            references.push(Reference { kind: USER, id, channel_types: Value::Null });
        }
    }
    resolved::add(&mut data, channel_ref, caller, &references)?;
    if command["type"] == MESSAGE_COMMAND {
        let message = message.filter(|_| permissions.has(Permissions::READ_HISTORY));
        let message = message.ok_or(ApiError::UnknownMessage)?;
        metadata["target_message_id"] = json!(message.id);
        data["resolved"] = json!({ "messages": { message.id.to_string(): message } });
    }
    Ok(Details {
        kind: Interaction::COMMAND,
        application: parse_id(&command["application_id"]),
        data,
        metadata,
        message_kind: if command["type"] == CHAT_INPUT { Message::COMMAND } else { Message::MENU_COMMAND },
        source: None,
    })
}

fn component(
    channel_ref: ChannelRef<'_>,
    caller: Caller,
    message: Message,
    custom_id: &str,
    values: &[String],
) -> Result<Details, ApiError> {
    let invalid = |path, text: &str| ApiError::field(path, "COMPONENT_VALIDATION_FAILED", text);
    let found =
        find_component(&message.components, &|c| c["custom_id"] == custom_id && c["disabled"] != true);
    let found = found.ok_or_else(|| invalid("data.custom_id", "No such component, or it is disabled."))?;
    let kind = found["type"].as_i64().unwrap_or_default();
    let references = select::check(found, values, "data.values")?;

    let mut data = json!({ "id": found["id"], "custom_id": custom_id, "component_type": kind });
    if kind != BUTTON {
        data["values"] = json!(values);
    }
    resolved::add(&mut data, channel_ref, caller, &references)?;
    Ok(Details {
        kind: Interaction::COMPONENT,
        application: message.origin.application_id.or(Some(message.author.id)),
        data,
        metadata: json!({ "interacted_message_id": message.id }),
        message_kind: Message::DEFAULT,
        source: Some(message),
    })
}
