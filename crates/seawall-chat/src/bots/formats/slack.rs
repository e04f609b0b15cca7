//! Slack's incoming webhooks.

use seawall_policy::Wall;
use serde_json::{Value, json};

use super::{fit, text};
use crate::bots::items;
use crate::error::ApiError;
use crate::form::{Form, UNSUPPORTED, echo};
use crate::model::iso;
use crate::rich::EMBEDS_MAX;
use crate::slack::{embed, text_of};

const BLOCKS: &[&str] = &["actions", "context", "divider", "header", "image", "markdown", "section"];
/// Slack's limit.
const BLOCKS_MAX: usize = 50;
/// 10000-01-01, in seconds.
const TIME_MAX: f64 = 253_402_300_800.0;

pub(crate) fn message(payload: &Value) -> Result<Value, ApiError> {
    let mut form = Form::new(payload.clone())?;
    form.unsupported(&["thread_ts"]);
    form.list("blocks", BLOCKS_MAX);
    form.objects("attachments", 0..=EMBEDS_MAX, &mut |_| None);
    form.finish()?;

    let mut embeds = items(&payload["attachments"]).iter().map(attachment).collect::<Result<Vec<_>, _>>()?;
    fit(&mut embeds);

    Ok(json!({
        "content": with_links(&text_of(payload), payload)?,
        "embeds": embeds,
        "username": payload["username"],
        "avatar_url": payload["icon_url"],
    }))
}

fn attachment(attachment: &Value) -> Result<Value, ApiError> {
    let mut embed = embed(attachment);
    let description = with_links(text(&embed["description"]), attachment)?;
    if !description.is_empty() {
        embed["description"] = description.into();
    }

    let seconds = echo(&attachment["ts"]).parse::<f64>().ok().filter(|time| (1.0..TIME_MAX).contains(time));
    embed["timestamp"] = seconds.map(|seconds| iso(Wall((seconds * 1000.0) as i64))).into();
    Ok(embed)
}

/// Appends the buttons of a message or an attachment as links. Refuses the blocks that would be lost.
fn with_links(content: &str, part: &Value) -> Result<String, ApiError> {
    let mut elements = Vec::from_iter(items(&part["actions"]));
    for block in items(&part["blocks"]) {
        if !BLOCKS.contains(&text(&block["type"])) {
            let message = format!("This server does not support blocks of type {}.", echo(&block["type"]));
            return Err(ApiError::field("blocks", UNSUPPORTED, message));
        }
        if block["type"] == "actions" {
            elements.extend(items(&block["elements"]));
        }
        elements.extend(block.get("accessory").filter(|accessory| !accessory.is_null()));
    }

    let links = elements.into_iter().map(link).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("{content}\n{}", links.join(" · ")).trim().to_owned())
}

fn link(element: &Value) -> Result<String, ApiError> {
    let Some(url) = element["url"].as_str().or_else(|| element["image_url"].as_str()) else {
        return Err(ApiError::field("actions", UNSUPPORTED, "This server supports only buttons with a URL."));
    };

    let labels = [&element["text"]["text"], &element["text"], &element["alt_text"]];
    let label = labels.into_iter().find_map(Value::as_str).unwrap_or("Link");
    Ok(format!("[{label}]({})", url.replace(')', "%29").replace(' ', "%20")))
}
