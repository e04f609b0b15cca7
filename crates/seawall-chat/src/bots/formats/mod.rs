//! Converts the webhook payloads of other services to Discord's. The result is then validated like any other.

pub(crate) mod github;
pub(crate) mod slack;

use serde_json::Value;

use crate::rich::EMBED_TEXT_MAX;

/// Shortens the texts of embeds to Discord's limits. The senders do not know them, and a refusal would lose an alert.
pub(crate) fn fit(embeds: &mut [Value]) {
    let mut texts = Vec::new();
    for (key, value) in embeds.iter_mut().filter_map(Value::as_object_mut).flatten() {
        collect_texts(key, value, &mut texts);
    }

    // Shortest first, so that the long texts share what the short ones leave.
    texts.sort_by_cached_key(|(text, max)| text.chars().count().min(*max));
    let mut left = EMBED_TEXT_MAX;
    for (sharing, (text, max)) in (1..=texts.len()).rev().zip(texts) {
        *text = shortened(text, max.min(left / sharing));
        left = left.saturating_sub(text.chars().count());
    }
}

/// Adds each text in an embed's field `key`, with its limit.
fn collect_texts<'a>(key: &str, value: &'a mut Value, texts: &mut Vec<(&'a mut String, usize)>) {
    match value {
        Value::String(text) => match key {
            "title" | "name" => texts.push((text, 256)),
            "value" => texts.push((text, 1024)),
            "text" => texts.push((text, 2048)),
            "description" => texts.push((text, 4096)),
            _ => {}
        },
        Value::Array(list) => list.iter_mut().for_each(|item| collect_texts(key, item, texts)),
        Value::Object(fields) => fields.iter_mut().for_each(|(key, item)| collect_texts(key, item, texts)),
        _ => {}
    }
}

fn shortened(text: &str, max: usize) -> String {
    if text.chars().count() <= max {
        return text.to_owned();
    }
    text.chars().take(max.saturating_sub(1)).chain(['…']).collect()
}

/// A JSON string; empty for any other value.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
