//! Validates message components (nesting rules and fields) and assigns their ids.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

use super::{ALT_TEXT_MAX, COLOR_MAX, HTTP_SCHEMES, URL_MAX, object, url};
use crate::error::ApiError;
use crate::form::{Form, TextKind, parse_int};
use crate::model::{Emoji, Message};

const ACTION_ROW: i64 = 1;
const BUTTON: i64 = 2;
const STRING_SELECT: i64 = 3;
const USER_SELECT: i64 = 5;
const ROLE_SELECT: i64 = 6;
const MENTIONABLE_SELECT: i64 = 7;
const CHANNEL_SELECT: i64 = 8;
const SECTION: i64 = 9;
const TEXT_DISPLAY: i64 = 10;
const THUMBNAIL: i64 = 11;
const MEDIA_GALLERY: i64 = 12;
const FILE: i64 = 13;
const SEPARATOR: i64 = 14;
const CONTAINER: i64 = 17;

const TOP_LEVEL: &[i64] = &[ACTION_ROW, SECTION, TEXT_DISPLAY, MEDIA_GALLERY, FILE, SEPARATOR, CONTAINER];
const IN_CONTAINER: &[i64] = &[ACTION_ROW, SECTION, TEXT_DISPLAY, MEDIA_GALLERY, FILE, SEPARATOR];
const IN_ROW: &[i64] = &[BUTTON, STRING_SELECT, USER_SELECT, ROLE_SELECT, MENTIONABLE_SELECT, CHANNEL_SELECT];
pub(crate) const SELECT_MENUS: &[i64] = IN_ROW.split_at(1).1;

const LINK_STYLE: i64 = 5;
const PREMIUM_STYLE: i64 = 6;

/// Maximum components per message, nested ones included.
const COMPONENTS_MAX: usize = 40;
/// Maximum action rows in a message without the flag IS_COMPONENTS_V2.
const ROWS_MAX: usize = 5;
/// Maximum options, default values or channel types in a select menu.
const CHOICES_MAX: usize = 25;

type Fields = Vec<(&'static str, Option<Value>)>;

pub(super) fn parse(form: &mut Form) -> Option<Vec<Value>> {
    let mut parser = Parser::default();
    let mut list = parser.children(form, 0..=COMPONENTS_MAX, TOP_LEVEL)?;
    if parser.count > COMPONENTS_MAX {
        let message = format!("Total number of components cannot exceed {COMPONENTS_MAX}.");
        form.add_error("components", "COMPONENT_MAX_TOTAL_COMPONENTS_EXCEEDED", message);
    }
    let mut unused = (1..).filter(|id| !parser.ids.contains(id));
    list.iter_mut().for_each(|component| assign_ids(component, &mut unused));
    Some(list)
}

/// The rules that depend on the flag IS_COMPONENTS_V2, for a message as it is about to be stored.
pub(crate) fn check_layout(message: &Message) -> Result<(), ApiError> {
    if message.flags & Message::COMPONENTS_V2 != 0 {
        let field = match (message.content.is_empty(), message.embeds.is_empty()) {
            (true, true) => return Ok(()),
            (false, _) => "content",
            (true, false) => "embeds",
        };
        let text = format!("The '{field}' field cannot be used with the flag IS_COMPONENTS_V2.");
        return Err(ApiError::field(field, "MESSAGE_CANNOT_USE_LEGACY_FIELDS_WITH_COMPONENTS_V2", text));
    }
    if let Some(i) = message.components.iter().position(|component| component["type"] != ACTION_ROW) {
        let text = "Only action rows can be used without the flag IS_COMPONENTS_V2.";
        return Err(ApiError::field(&format!("components.{i}.type"), "BASE_TYPE_CHOICES", text));
    }
    if message.components.len() > ROWS_MAX {
        let text = format!("Must be {ROWS_MAX} or fewer in length.");
        return Err(ApiError::field("components", "BASE_TYPE_MAX_LENGTH", text));
    }
    Ok(())
}

/// Appends the content of every text display to `out`, one per line.
pub(crate) fn collect_text(components: &[Value], out: &mut String) {
    for component in components {
        if let Some(content) = component["content"].as_str() {
            out.push('\n');
            out.push_str(content);
        }
        if let Some(children) = component["components"].as_array() {
            collect_text(children, out);
        }
    }
}

/// Numbers the components that have no id, depth first.
fn assign_ids(component: &mut Value, unused: &mut dyn Iterator<Item = i64>) {
    let Value::Object(fields) = component else { return };
    fields.entry("id").or_insert_with(|| unused.next().into());
    if let Some(Value::Array(children)) = fields.get_mut("components") {
        children.iter_mut().for_each(|child| assign_ids(child, unused));
    }
    if let Some(accessory) = fields.get_mut("accessory") {
        assign_ids(accessory, unused);
    }
}

/// Tracks the component count and the ids that must be unique within a message.
#[derive(Default)]
struct Parser {
    count: usize,
    ids: HashSet<i64>,
    custom_ids: HashSet<String>,
}

impl Parser {
    /// The valid components in the field `components`.
    fn children(
        &mut self,
        form: &mut Form,
        length: RangeInclusive<usize>,
        types: &[i64],
    ) -> Option<Vec<Value>> {
        form.objects("components", length, &mut |form| self.component(form, types))
    }

    /// One component of one of `types`; `None` if a required field is missing or invalid.
    fn component(&mut self, form: &mut Form, types: &[i64]) -> Option<Value> {
        self.count += 1;
        if self.count > COMPONENTS_MAX {
            return None;
        }
        let kind = form.choice("type", types);
        let kind = form.required("type", kind)?;
        let id = self.id(form);
        let mut fields = match kind {
            ACTION_ROW => self.action_row(form)?,
            BUTTON => self.button(form)?,
            SECTION => self.section(form)?,
            CONTAINER => self.container(form)?,
            TEXT_DISPLAY => vec![("content", Some(required_text(form, "content", 4000)?))],
            THUMBNAIL => media_item(form)?,
            MEDIA_GALLERY => {
                let items = form.objects("items", 1..=10, &mut |form| media_item(form).map(object));
                vec![("items", Some(items.filter(|items| !items.is_empty())?.into()))]
            }
            SEPARATOR => vec![
                ("divider", Some(form.bool("divider").unwrap_or(true).into())),
                ("spacing", Some(form.choice("spacing", &[1, 2]).unwrap_or(1).into())),
            ],
            FILE => {
                form.add_error(
                    "file",
                    "FILES_NOT_SUPPORTED",
                    "This server does not support file components; use an attachment.",
                );
                return None;
            }
            _ => self.select(form, kind)?,
        };
        fields.extend([("type", Some(kind.into())), ("id", id.map(Value::from))]);
        Some(object(fields))
    }

    /// An id that the sender chose. 0 means none.
    fn id(&mut self, form: &mut Form) -> Option<i64> {
        let id = form.int("id", 0..=i64::from(i32::MAX)).filter(|id| *id != 0)?;
        if self.ids.insert(id) {
            return Some(id);
        }
        form.add_error("id", "COMPONENT_ID_DUPLICATED", "Component id cannot be duplicated.");
        None
    }

    fn custom_id(&mut self, form: &mut Form) -> Option<Value> {
        let custom_id = form.text("custom_id", 1..=100, TextKind::Lines);
        let custom_id = form.required("custom_id", custom_id)?;
        if !self.custom_ids.insert(custom_id.clone()) {
            form.add_error(
                "custom_id",
                "COMPONENT_CUSTOM_ID_DUPLICATED",
                "Component custom id cannot be duplicated.",
            );
        }
        Some(custom_id.into())
    }

    fn action_row(&mut self, form: &mut Form) -> Option<Fields> {
        let children = self.children(form, 1..=5, IN_ROW).filter(|list| !list.is_empty())?;
        if children.len() > 1 && children.iter().any(|child| child["type"] != BUTTON) {
            let message = "An action row holds up to 5 buttons or a single select menu.";
            form.add_error("components", "COMPONENT_LAYOUT_WIDTH_EXCEEDED", message);
        }
        Some(vec![("components", Some(children.into()))])
    }

    fn section(&mut self, form: &mut Form) -> Option<Fields> {
        let children = self.children(form, 1..=3, &[TEXT_DISPLAY]).filter(|list| !list.is_empty());
        form.require_key("accessory");
        let accessory = form.object("accessory", &mut |form| self.component(form, &[BUTTON, THUMBNAIL]));
        Some(vec![("components", Some(children?.into())), ("accessory", Some(accessory?))])
    }

    fn container(&mut self, form: &mut Form) -> Option<Fields> {
        let children = self.children(form, 1..=COMPONENTS_MAX, IN_CONTAINER).filter(|list| !list.is_empty());
        Some(vec![
            ("accent_color", Some(form.count("accent_color", COLOR_MAX).into())),
            ("spoiler", flag(form, "spoiler")),
            ("components", Some(children?.into())),
        ])
    }

    fn button(&mut self, form: &mut Form) -> Option<Fields> {
        let style = form.int("style", 1..=PREMIUM_STYLE);
        let style = form.required("style", style)?;
        let (key, target, forbidden): (_, _, &[&str]) = match style {
            LINK_STYLE => {
                ("url", url(form, "url", 512, &["http", "https", "discord"]), &["custom_id", "sku_id"])
            }
            PREMIUM_STYLE => {
                ("sku_id", form.id("sku_id").map(|id| json!(id)), &["custom_id", "label", "url", "emoji"])
            }
            _ => ("custom_id", self.custom_id(form), &["url", "sku_id"]),
        };
        for key in forbidden {
            if form.value(key).is_some_and(|value| value != "") {
                let message = format!("A button of style {style} cannot have this field.");
                form.add_error(key, "BUTTON_COMPONENT_FIELD_NOT_ALLOWED", message);
            }
        }
        Some(vec![
            ("style", Some(style.into())),
            ("label", optional_text(form, "label", 80)),
            ("emoji", form.object("emoji", &mut emoji)),
            ("disabled", flag(form, "disabled")),
            (key, Some(form.required(key, target)?)),
        ])
    }

    fn select(&mut self, form: &mut Form, kind: i64) -> Option<Fields> {
        let custom_id = self.custom_id(form);
        let mut fields = select_menu(form, kind)?;
        fields.push(("custom_id", Some(custom_id?)));
        Some(fields)
    }
}

/// The fields of a select menu, without its type and ids.
pub(crate) fn select_menu(form: &mut Form, kind: i64) -> Option<Fields> {
    let min = form.int("min_values", 0..=25).unwrap_or(1);
    let max = form.int("max_values", 1..=25).unwrap_or(1);
    if min > max {
        form.add_error("min_values", "NUMBER_TYPE_MAX", "Must be less than or equal to max_values.");
    }
    let mut fields = vec![
        ("placeholder", optional_text(form, "placeholder", 150)),
        ("min_values", Some(min.min(max).into())),
        ("max_values", Some(max.into())),
        ("disabled", flag(form, "disabled")),
    ];
    if kind == STRING_SELECT {
        let options = form.objects("options", 1..=CHOICES_MAX, &mut option);
        fields.push(("options", Some(options.filter(|list| !list.is_empty())?.into())));
    } else {
        let max_defaults = usize::try_from(max).unwrap_or(CHOICES_MAX);
        let defaults =
            form.objects("default_values", 0..=max_defaults, &mut |form| default_value(form, kind));
        fields.push(("default_values", defaults.map(Value::from)));
    }
    if kind == CHANNEL_SELECT {
        fields.push(("channel_types", channel_types(form)));
    }
    Some(fields)
}

fn option(form: &mut Form) -> Option<Value> {
    let (label, value) = (required_text(form, "label", 100), required_text(form, "value", 100));
    Some(object(vec![
        ("description", optional_text(form, "description", 100)),
        ("emoji", form.object("emoji", &mut emoji)),
        ("default", flag(form, "default")),
        ("label", Some(label?)),
        ("value", Some(value?)),
    ]))
}

fn default_value(form: &mut Form, select: i64) -> Option<Value> {
    let types: &[&str] = match select {
        USER_SELECT => &["user"],
        ROLE_SELECT => &["role"],
        MENTIONABLE_SELECT => &["user", "role"],
        _ => &["channel"],
    };
    let id = form.id("id");
    let id = form.required("id", id);
    let kind = form.value("type").filter(|kind| types.iter().any(|known| kind == known));
    if kind.is_none() {
        form.add_error(
            "type",
            "BASE_TYPE_CHOICES",
            format!("Value must be one of ('{}').", types.join("', '")),
        );
    }
    Some(object(vec![("id", Some(json!(id?))), ("type", Some(kind?))]))
}

pub(crate) fn channel_types(form: &mut Form) -> Option<Value> {
    let mut types = Vec::new();
    for (i, value) in form.list("channel_types", CHOICES_MAX)?.iter().enumerate() {
        match parse_int(value).filter(|kind| matches!(kind, 0..=5 | 10..=16)) {
            Some(kind) => types.push(Value::from(kind)),
            None => form.add_error(&format!("channel_types.{i}"), "BASE_TYPE_CHOICES", "Not a channel type."),
        }
    }
    Some(types.into())
}

/// A Unicode emoji. Guilds have no custom ones.
fn emoji(form: &mut Form) -> Option<Value> {
    // Some libraries write the missing id of a Unicode emoji as 0.
    if form.id("id").is_some_and(|id| id.0 != 0) {
        form.add_error("id", "COMPONENT_INVALID_EMOJI", "This server has no custom emoji.");
        return None;
    }
    let name = form.value("name").filter(|name| name != "")?;
    if !name.as_str().is_some_and(Emoji::is_valid) {
        form.add_error("name", "COMPONENT_INVALID_EMOJI", "Invalid emoji");
        return None;
    }
    Some(object(vec![("name", Some(name))]))
}

/// A thumbnail, or one item of a gallery.
fn media_item(form: &mut Form) -> Option<Fields> {
    form.require_key("media");
    let media = form.object("media", &mut |form| {
        let url = url(form, "url", URL_MAX, HTTP_SCHEMES);
        let url = form.required("url", url)?;
        // The server keeps no copy, so there is no id and no other address.
        Some(json!({ "id": "0", "url": url, "proxy_url": url }))
    });
    Some(vec![
        ("description", Some(optional_text(form, "description", ALT_TEXT_MAX).into())),
        ("spoiler", flag(form, "spoiler")),
        ("media", Some(media?)),
    ])
}

pub(crate) fn required_text(form: &mut Form, key: &str, max: usize) -> Option<Value> {
    let text = form.text(key, 1..=max, TextKind::Lines);
    form.required(key, text).map(Value::from)
}

pub(crate) fn optional_text(form: &mut Form, key: &str, max: usize) -> Option<Value> {
    form.text(key, 0..=max, TextKind::Lines).map(Value::from)
}

/// A boolean that defaults to false.
fn flag(form: &mut Form, key: &str) -> Option<Value> {
    Some(form.bool(key).unwrap_or(false).into())
}
