//! Converts Slack's message format to Discord's.

mod emoji;
mod markdown;

use serde_json::{Value, json};

pub use self::emoji::emoji;
pub use self::markdown::markdown;

/// The text of a message or an attachment, as Markdown. With layout blocks, `text` is only a summary for notifications.
#[must_use]
pub fn text_of(message: &Value) -> String {
    let mut lines = Vec::from_iter(items(&message["blocks"]).flat_map(block_lines));
    // What people type has a block of this type, and the same again in `text`.
    if lines.is_empty() || items(&message["blocks"]).any(|block| block["type"] == "rich_text") {
        lines.insert(0, converted(&message["text"]).unwrap_or_default());
    }
    lines.join("\n")
}

fn block_lines(block: &Value) -> Vec<String> {
    let text = |object: &Value| converted(&object["text"]);
    match block["type"].as_str() {
        Some("header") => Vec::from_iter(text(&block["text"]).map(|title| format!("**{title}**"))),
        Some("section") => {
            [&block["text"]].into_iter().chain(items(&block["fields"])).filter_map(text).collect()
        }
        Some("context") => items(&block["elements"]).filter_map(text).collect(),
        Some("markdown") => Vec::from_iter(block["text"].as_str().map(str::to_owned)),
        Some("image") => Vec::from_iter(block["image_url"].as_str().map(str::to_owned)),
        _ => Vec::new(),
    }
}

/// The embed for one of a message's `attachments`, not yet validated.
#[must_use]
pub fn embed(attachment: &Value) -> Value {
    let title = label(&attachment["title"]);
    let text = format!("{}\n{}", converted(&attachment["pretext"]).unwrap_or_default(), text_of(attachment));
    let description = match text.trim() {
        "" => converted(&attachment["fallback"]).filter(|_| title.is_none()),
        text => Some(text.to_owned()),
    };

    let field = |field: &Value| {
        let name = label(&field["title"]).unwrap_or_default();
        let value = converted(&field["value"]).unwrap_or_default();
        json!({ "name": name, "value": value, "inline": field["short"] == true })
    };
    let author = |name| json!({ "name": name, "url": attachment["author_link"] });
    json!({
        "title": title,
        "url": attachment["title_link"],
        "description": description,
        "color": attachment["color"].as_str().and_then(color),
        "author": label(&attachment["author_name"]).map(author),
        "footer": { "text": label(&attachment["footer"]) },
        "image": { "url": attachment["image_url"] },
        "thumbnail": { "url": attachment["thumb_url"] },
        "fields": Vec::from_iter(items(&attachment["fields"]).map(field)),
    })
}

fn color(name: &str) -> Option<u32> {
    match name {
        "good" => Some(0x2E_B886),
        "warning" => Some(0xDA_A038),
        "danger" => Some(0xA3_0200),
        hex => rgb(hex.trim_start_matches('#')),
    }
}

/// A colour in CSS's hexadecimal notation, without its opacity.
fn rgb(hex: &str) -> Option<u32> {
    let repeats = if hex.len() <= 4 { 2 } else { 1 };
    let digits = String::from_iter(hex.chars().flat_map(|digit| std::iter::repeat_n(digit, repeats)).take(6));
    u32::from_str_radix(&digits, 16).ok()
}

fn converted(text: &Value) -> Option<String> {
    match text {
        Value::String(text) if !text.is_empty() => Some(markdown(text)),
        // Scripts put counts and flags in an attachment's fields.
        Value::Number(_) | Value::Bool(_) => Some(text.to_string()),
        _ => None,
    }
}

/// A text that is not shown as Markdown.
fn label(text: &Value) -> Option<String> {
    match text {
        Value::String(text) if !text.is_empty() => Some(markdown::unescaped(text)),
        other => converted(other),
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_texts_shown_as_markdown_are_escaped() {
        let text = "2*3*4";
        let escaped = r"2\*3\*4";
        let section = json!({ "type": "section", "text": { "text": text } });
        assert_eq!(text_of(&json!({ "blocks": [section] })), escaped);

        let fields = json!([{ "title": text, "value": text }]);
        let embed = embed(
            &json!({ "title": text, "text": text, "author_name": text, "footer": text, "fields": fields }),
        );
        for (path, expected) in [
            ("/description", escaped),
            ("/fields/0/value", escaped),
            ("/title", text),
            ("/author/name", text),
            ("/footer/text", text),
            ("/fields/0/name", text),
        ] {
            assert_eq!(embed.pointer(path).and_then(Value::as_str), Some(expected), "{path}");
        }
    }
}
