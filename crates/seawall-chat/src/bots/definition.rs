//! Validates the definition of an application command, and decides where a user may invoke it.
//!
//! As with embeds, the result is built from the fields that passed, so a client never has to parse an invalid one.

use serde_json::{Map, Value, json};

use super::items;
use crate::form::{Form, TextKind, UNSUPPORTED, echo, parse_int};
use crate::id::parse_id;
use crate::model::Channel;
use crate::permissions::Permissions;
use crate::rich::{channel_types, object};

pub(crate) const CHAT_INPUT: i64 = 1;
pub(crate) const USER_COMMAND: i64 = 2;
pub(crate) const MESSAGE_COMMAND: i64 = 3;

pub(crate) const SUBCOMMAND: i64 = 1;
pub(crate) const GROUP: i64 = 2;
pub(crate) const STRING: i64 = 3;
pub(crate) const INTEGER: i64 = 4;
pub(crate) const BOOLEAN: i64 = 5;
pub(crate) const USER: i64 = 6;
pub(crate) const CHANNEL: i64 = 7;
pub(crate) const ROLE: i64 = 8;
pub(crate) const MENTIONABLE: i64 = 9;
pub(crate) const NUMBER: i64 = 10;
pub(crate) const ATTACHMENT: i64 = 11;

/// The option types that may be nested in a command, a group and a subcommand.
const IN_COMMAND: &[i64] = &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11];
const IN_GROUP: &[i64] = &[SUBCOMMAND];
const IN_SUBCOMMAND: &[i64] = IN_COMMAND.split_at(2).1;

/// Maximum options of a command, and choices of an option.
pub(crate) const OPTIONS_MAX: usize = 25;
/// Maximum characters in a string option.
pub(crate) const STRING_MAX: i64 = 6000;
/// The largest integer that a JavaScript number holds exactly.
pub(crate) const INTEGER_MAX: i64 = (1 << 53) - 1;
/// Maximum translations of one text. Discord has 32 locales.
const LOCALES_MAX: usize = 64;

/// One command, without its ids.
pub(crate) fn parse(form: &mut Form) -> Value {
    let kind = form.choice("type", &[CHAT_INPUT, USER_COMMAND, MESSAGE_COMMAND]).unwrap_or(CHAT_INPUT);
    form.unsupported(&["handler"]);
    form.fixed("default_permission", &true.into());
    let mut fields = if kind == CHAT_INPUT {
        let mut fields = name_and_description(form);
        fields.push(("options", options(form, IN_COMMAND)));
        fields
    } else {
        form.unsupported(&["description", "options"]);
        let name = form.text("name", 1..=32, TextKind::TrimmedLine);
        vec![
            ("name", form.required("name", name).map(Value::from)),
            ("name_localizations", localizations(form, "name_localizations", 32)),
            ("description", Some("".into())),
        ]
    };
    let installs = small_set(form, "integration_types", 1).unwrap_or_else(|| vec![0]);
    if !installs.contains(&0) {
        form.add_error("integration_types", UNSUPPORTED, "This server has no user-installed applications.");
    }
    fields.extend([
        ("type", Some(kind.into())),
        ("default_member_permissions", Some(json!(form.permissions("default_member_permissions")))),
        ("dm_permission", Some(form.bool("dm_permission").unwrap_or(true).into())),
        ("contexts", Some(small_set(form, "contexts", 2).into())),
        ("integration_types", Some(installs.into())),
        ("nsfw", Some(form.bool("nsfw").unwrap_or(false).into())),
    ]);
    object(fields)
}

fn name_and_description(form: &mut Form) -> Vec<(&'static str, Option<Value>)> {
    let name = form.text("name", 1..=32, TextKind::Line);
    // U+0900 to U+097F and U+0E00 to U+0E7F are Devanagari and Thai, whose vowel signs are not letters.
    let is_allowed = |c: char| {
        c.is_alphanumeric() || matches!(c, '-' | '_' | '\'' | '\u{900}'..='\u{97F}' | '\u{E00}'..='\u{E7F}')
    };
    if name.as_ref().is_some_and(|name| !name.chars().all(is_allowed) || name.to_lowercase() != *name) {
        let message = "Use only lowercase letters, digits, hyphens, underscores and apostrophes.";
        form.add_error("name", "APPLICATION_COMMAND_INVALID_NAME", message);
    }
    let description = form.text("description", 1..=100, TextKind::Lines);
    vec![
        ("name", form.required("name", name).map(Value::from)),
        ("name_localizations", localizations(form, "name_localizations", 32)),
        ("description", form.required("description", description).map(Value::from)),
        ("description_localizations", localizations(form, "description_localizations", 100)),
    ]
}

fn localizations(form: &mut Form, key: &str, max: usize) -> Option<Value> {
    let value = form.value(key)?;
    let locales = Vec::from_iter(value.as_object().into_iter().flat_map(Map::keys).cloned());
    let is_locale = |l: &String| l.len() <= 8 && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    if locales.len() > LOCALES_MAX || !locales.iter().all(is_locale) {
        form.add_error(key, "ENUM_TYPE_COERCE", "The keys must be locales, such as en-US.");
        return None;
    }
    let mut inner = form.nested(key, value)?;
    let mut texts = Map::new();
    for locale in locales {
        if let Some(text) = inner.text(&locale, 1..=max, TextKind::Lines) {
            texts.insert(locale, text.into());
        }
    }
    form.merge_errors(inner);
    (!texts.is_empty()).then(|| texts.into())
}

/// A list of numbers from 0 to `max`. An empty one counts as absent.
fn small_set(form: &mut Form, key: &str, max: i64) -> Option<Vec<i64>> {
    let list = form.list(key, 3).filter(|list| !list.is_empty())?;
    let numbers: Option<_> = list.iter().map(|v| parse_int(v).filter(|n| (0..=max).contains(n))).collect();
    if numbers.is_none() {
        form.add_error(key, "BASE_TYPE_CHOICES", format!("Each value must be between 0 and {max}."));
    }
    numbers
}

fn options(form: &mut Form, types: &[i64]) -> Option<Value> {
    let list = form.objects("options", 0..=OPTIONS_MAX, &mut |form| option(form, types))?;
    for (i, option) in list.iter().enumerate().skip(1) {
        let (code, message) = if list[..i].iter().any(|other| other["name"] == option["name"]) {
            ("NAME_INVALID", "Option names must be unique.")
        } else if is_nested(option) != is_nested(&list[0]) {
            ("TYPE_INVALID", "Subcommands and groups cannot be mixed with other options.")
        } else if option["required"] == true && list[i - 1]["required"] != true {
            ("REQUIRED_INVALID", "Required options must be placed before the others.")
        } else {
            continue;
        };
        form.add_error(&format!("options.{i}"), &format!("APPLICATION_COMMAND_OPTIONS_{code}"), message);
    }
    (!list.is_empty()).then(|| list.into())
}

/// Whether an option is a subcommand or a group.
pub(crate) fn is_nested(option: &Value) -> bool {
    option["type"] == SUBCOMMAND || option["type"] == GROUP
}

fn option(form: &mut Form, types: &[i64]) -> Option<Value> {
    let kind = form.choice("type", types);
    let kind = form.required("type", kind)?;
    let mut fields = name_and_description(form);
    fields.push(("type", Some(kind.into())));
    match kind {
        GROUP => fields.push(("options", options(form, IN_GROUP))),
        SUBCOMMAND => fields.push(("options", options(form, IN_SUBCOMMAND))),
        CHANNEL => fields.push(("channel_types", channel_types(form))),
        STRING => {
            fields.push(("min_length", form.int("min_length", 0..=STRING_MAX).map(Value::from)));
            fields.push(("max_length", form.int("max_length", 1..=STRING_MAX).map(Value::from)));
        }
        INTEGER | NUMBER => {
            fields.extend(["min_value", "max_value"].map(|key| (key, number(form, key, kind))))
        }
        _ => {}
    }
    if matches!(kind, STRING | INTEGER | NUMBER) {
        let choices = choices(form, Some(kind)).filter(|list| !list.is_empty());
        let autocomplete = form.bool("autocomplete").filter(|is_set| *is_set);
        if choices.is_some() && autocomplete.is_some() {
            let message = "An option cannot have both choices and autocomplete.";
            form.add_error("autocomplete", "APPLICATION_COMMAND_OPTION_AUTOCOMPLETE_INVALID", message);
        }
        fields
            .extend([("choices", choices.map(Value::from)), ("autocomplete", autocomplete.map(Value::from))]);
    }
    if !matches!(kind, GROUP | SUBCOMMAND) {
        fields.push(("required", form.bool("required").filter(|is_set| *is_set).map(Value::from)));
    }
    Some(object(fields))
}

/// The choices of an option of type `kind`, or those of an autocomplete response.
pub(crate) fn choices(form: &mut Form, kind: Option<i64>) -> Option<Vec<Value>> {
    form.objects("choices", 0..=OPTIONS_MAX, &mut |form| {
        let is_number = form.peek("value").is_some_and(Value::is_number);
        let value = match kind.unwrap_or(if is_number { NUMBER } else { STRING }) {
            STRING => form.text("value", 0..=100, TextKind::Lines).map(Value::from),
            kind => number(form, "value", kind),
        };
        let name = form.text("name", 1..=100, TextKind::Lines);
        Some(object(vec![
            ("name", form.required("name", name).map(Value::from)),
            ("name_localizations", localizations(form, "name_localizations", 100)),
            ("value", form.required("value", value)),
        ]))
    })
}

/// The value of an INTEGER or NUMBER option.
pub(crate) fn number(form: &mut Form, key: &str, kind: i64) -> Option<Value> {
    if kind == INTEGER {
        return form.int(key, -INTEGER_MAX..=INTEGER_MAX).map(Value::from);
    }
    let value = form.value(key)?;
    if !value.is_number() {
        form.add_error(key, "NUMBER_TYPE_COERCE", format!("Value \"{}\" is not a number.", echo(&value)));
        return None;
    }
    Some(value)
}

/// Whether a user with `permissions` in `channel` may invoke a command there.
pub(crate) fn is_usable(command: &Value, channel: &Channel, permissions: Permissions) -> bool {
    let is_direct = channel.kind == Channel::DM;
    let is_in_context = match items(&command["contexts"]) {
        [] => !is_direct || command["dm_permission"] == true,
        contexts => contexts.contains(&u8::from(is_direct).into()),
    };
    let mut needed = match parse_id(&command["default_member_permissions"]).filter(|_| !is_direct) {
        None => Permissions::NONE,
        Some(bits) if bits.0 == 0 => Permissions::ADMINISTRATOR,
        Some(bits) => Permissions(bits.0),
    };
    // Otherwise a bot would post for a user in a channel that is read-only for that user.
    if command["type"] == CHAT_INPUT {
        needed = needed.with(Permissions::SEND_MESSAGES);
    }
    is_in_context
        && (channel.nsfw || command["nsfw"] != true)
        && permissions.has(needed.with(Permissions::USE_APPLICATION_COMMANDS))
}
