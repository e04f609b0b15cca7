//! Validates embeds and components against Discord's documentation.
//!
//! Client libraries parse both into strict types, so one malformed value would crash every listener. Each
//! parser here builds its result from the fields that passed validation, and records the rest as errors in
//! the [`Form`]. A request with errors is rejected. A stored message passes through the same parsers with the
//! errors discarded, because earlier releases stored embeds and components unvalidated: the reader gets the
//! valid parts.

mod components;
mod embeds;

use serde_json::{Map, Value};

use crate::form::{Form, TextKind};

pub(crate) use components::{
    SELECT_MENUS, channel_types, check_layout, collect_text, optional_text, required_text, select_menu,
};
pub(crate) use embeds::{EMBEDS_MAX, TEXT_MAX as EMBED_TEXT_MAX};

/// Maximum JSON size of a message's embeds, or of its components. Keeps a reply and the message it refers to
/// within the store's limit for one event.
const BYTES_MAX: usize = 64 * 1024;
/// Maximum characters in a URL.
const URL_MAX: usize = 2048;
/// Maximum characters in an image's alt text.
const ALT_TEXT_MAX: usize = 1024;
/// The largest RGB value.
pub(crate) const COLOR_MAX: u32 = 0xFF_FFFF;
const HTTP_SCHEMES: &[&str] = &["http", "https"];

/// The `embeds` of a request; `None` if absent.
pub(crate) fn embeds(form: &mut Form) -> Option<Vec<Value>> {
    let list = embeds::parse(form)?;
    check_size(form, "embeds", list)
}

/// The `components` of a request; `None` if absent. [`check_layout`] has the rules that depend on the message's flags.
pub(crate) fn components(form: &mut Form) -> Option<Vec<Value>> {
    let list = components::parse(form)?;
    check_size(form, "components", list)
}

pub(crate) fn stored_embeds(list: Vec<Value>) -> Vec<Value> {
    sanitize("embeds", list, embeds::parse)
}

pub(crate) fn stored_components(list: Vec<Value>) -> Vec<Value> {
    sanitize("components", list, components::parse)
}

fn sanitize(key: &str, list: Vec<Value>, parse: fn(&mut Form) -> Option<Vec<Value>>) -> Vec<Value> {
    if list.is_empty() {
        return list;
    }
    let body = Value::Object(Map::from_iter([(key.to_owned(), Value::Array(list))]));
    Form::new(body).ok().and_then(|mut form| parse(&mut form)).unwrap_or_default()
}

fn check_size(form: &mut Form, key: &str, list: Vec<Value>) -> Option<Vec<Value>> {
    let bytes = list.iter().map(|v| v.to_string().len()).sum::<usize>();
    if bytes <= BYTES_MAX {
        return Some(list);
    }
    form.add_error(key, "BASE_TYPE_MAX_LENGTH", format!("Must be {BYTES_MAX} or fewer bytes as JSON."));
    None
}

pub(crate) fn object(fields: Vec<(&str, Option<Value>)>) -> Value {
    Value::Object(fields.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect())
}

pub(crate) fn http_url(form: &mut Form, key: &str) -> Option<Value> {
    url(form, key, URL_MAX, HTTP_SCHEMES)
}

/// A URL with one of `schemes`. An empty string counts as absent.
fn url(form: &mut Form, key: &str, max: usize, schemes: &[&str]) -> Option<Value> {
    let url = form.text(key, 0..=max, TextKind::TrimmedLine).filter(|url| !url.is_empty())?;
    let is_allowed = |(scheme, _): &(&str, &str)| schemes.iter().any(|s| s.eq_ignore_ascii_case(scheme));
    let Some((_, rest)) = url.split_once("://").filter(is_allowed) else {
        let message = format!("Scheme must be one of ('{}').", schemes.join("', '"));
        form.add_error(key, "URL_TYPE_INVALID_SCHEME", message);
        return None;
    };
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if host.is_empty() || host.contains(char::is_whitespace) {
        form.add_error(key, "URL_TYPE_INVALID_URL", "Not a well formed URL.");
        return None;
    }
    Some(Value::String(url))
}
