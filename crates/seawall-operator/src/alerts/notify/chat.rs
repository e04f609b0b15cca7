//! Messages for Slack, and for Discord and Seawall's chat, which have one API.
//!
//! A label's value may come from an application's visitor, so no text can mention anyone, disguise a link, or start a
//! line.

use serde_json::{Value, json};

use super::one_line;
use crate::alerts::{Alert, State};

/// Discord takes 2,000 characters, and Slack splits a message above 4,000. A character is at least a byte.
const DISCORD_BYTES_MAX: usize = 2000;
const SLACK_BYTES_MAX: usize = 4000;
/// Of each part before it is escaped. With these, one alert always fits.
const SUMMARY_BYTES_MAX: usize = 300;
const LABELS_BYTES_MAX: usize = 100;
const ACTION_BYTES_MAX: usize = 350;
/// Room for the number of alerts that were left out.
const MORE_BYTES_MAX: usize = 24;

pub(super) fn slack_body(group: &[&Alert], console: &str) -> Value {
    json!({
        "text": text(group, console, escape_slack, SLACK_BYTES_MAX),
        "mrkdwn": false,
        "unfurl_links": false,
        "unfurl_media": false,
    })
}

pub(super) fn discord_body(group: &[&Alert], console: &str) -> Value {
    json!({
        "content": text(group, console, escape_discord, DISCORD_BYTES_MAX),
        "allowed_mentions": { "parse": [] },
    })
}

fn text(group: &[&Alert], console: &str, escape: fn(&str) -> String, bytes_max: usize) -> String {
    let mut footer = String::new();
    if let Some(alert) = group.iter().find(|alert| alert.state == State::Firing && !alert.action.is_empty()) {
        footer = escape(&format!("What to do: {}\n", one_line(&alert.action, ACTION_BYTES_MAX)));
    }
    footer += &format!("{console}/console/alerts");

    let mut text = String::new();
    for (index, alert) in group.iter().enumerate() {
        let line = escape(&line(alert));
        if text.len() + line.len() + MORE_BYTES_MAX + footer.len() > bytes_max {
            text += &format!("and {} more\n", group.len() - index);
            break;
        }
        text += &line;
    }
    text + &footer
}

fn line(alert: &Alert) -> String {
    let status = if alert.state == State::Firing { alert.severity.as_str() } else { alert.state.as_str() };
    let summary = one_line(&format!("{}: {}", alert.name, alert.summary), SUMMARY_BYTES_MAX);
    let mut line = format!("{} {summary}", status.to_uppercase());

    let labels = alert.labels.iter().filter(|(key, _)| !matches!(*key, "alertname" | "severity"));
    let labels = Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}")));
    if !labels.is_empty() {
        line += &format!(" ({})", one_line(&labels.join(" "), LABELS_BYTES_MAX));
    }
    line + "\n"
}

/// The zero-width space is for servers with Slack's API, such as Mattermost, to which a bare `@name` is a mention.
fn escape_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

fn escape_discord(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if "\\*_~`|[]<@".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
