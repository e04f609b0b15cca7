//! `[[operator.alerts.webhooks]]`

use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use seawall_store::outbox::{SigningKeys, read_secret};
use serde::{Deserialize, Serialize};

use super::config::{URL_ADVICE, parse_url};

/// Of a Discord id. Another API may have a similar path with a small number.
const SNOWFLAKE_DIGITS_MIN: usize = 15;
const ROUTING_KEY_BYTES: usize = 32;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    pub url: Option<String>,
    /// Holds the URL, which for a chat is a secret.
    pub url_file: Option<PathBuf>,
    /// `None`: recognised from the URL.
    pub format: Option<Format>,
    /// The signing secrets, or PagerDuty's integration key.
    pub secret_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    /// How often an alert that keeps firing is sent again.
    #[serde(default = "four_hours", with = "seawall_policy::duration")]
    pub repeat_interval: Duration,
}

/// Alertmanager's default.
fn four_hours() -> Duration {
    Duration::from_secs(4 * 3600)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// What Alertmanager sends to its webhooks, signed.
    Alertmanager,
    Slack,
    /// Also Seawall's chat.
    Discord,
    PagerDuty,
}

/// Each starts with its key, and none quotes the URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum WebhookError {
    #[error("url: set either url or url_file")]
    UrlCount,
    #[error("url: {}", URL_ADVICE)]
    Url,
    #[error("url_file: {0}")]
    UrlFile(String),
    #[error("secret_file: {}; for a chat, set format to slack or discord instead", SigningKeys::ADVICE)]
    SigningKey,
    #[error("secret_file: name a file with the 32 characters of the PagerDuty integration key")]
    RoutingKey,
    #[error("secret_file: {0}")]
    SecretFile(String),
}

impl Format {
    fn of(url: &Uri) -> Format {
        let host = url.host().unwrap_or_default().to_ascii_lowercase();
        let segments = Vec::from_iter(url.path().split('/').filter(|segment| !segment.is_empty()));
        match (host.as_str(), segments.as_slice()) {
            ("hooks.slack.com" | "hooks.slack-gov.com", ["services", ..]) => Format::Slack,
            ("events.pagerduty.com" | "events.eu.pagerduty.com", ["v2", "enqueue"]) => Format::PagerDuty,
            (_, ["api", .., "webhooks", id, _]) if is_snowflake(id) => Format::Discord,
            _ => Format::Alertmanager,
        }
    }
}

fn is_snowflake(id: &str) -> bool {
    id.len() >= SNOWFLAKE_DIGITS_MIN && id.parse::<u64>().is_ok()
}

impl Webhook {
    /// The URL and its format. It blocks to read `url_file`.
    pub(super) fn destination(&self) -> Result<(String, Format), WebhookError> {
        let (text, invalid) = match (&self.url, &self.url_file) {
            (Some(url), None) => (url.clone(), WebhookError::Url),
            (None, Some(file)) => {
                (read_secret(file).map_err(WebhookError::UrlFile)?, WebhookError::UrlFile(URL_ADVICE.into()))
            }
            _ => return Err(WebhookError::UrlCount),
        };
        let url = parse_url(&text).ok_or(invalid)?;

        match self.format.unwrap_or_else(|| Format::of(&url)) {
            Format::Alertmanager if self.secret_file.is_none() => Err(WebhookError::SigningKey),
            Format::PagerDuty if self.secret_file.is_none() => Err(WebhookError::RoutingKey),
            format => Ok((text, format)),
        }
    }

    /// Reads no file.
    pub(super) fn check(&self) -> Result<(), WebhookError> {
        if self.url.is_none() && self.url_file.is_some() { Ok(()) } else { self.destination().map(drop) }
    }

    /// Leaves out what [`Webhook::check`] reports.
    pub(super) fn check_files(&self) -> Result<(), WebhookError> {
        if self.check().is_err() {
            return Ok(());
        }

        let (_, format) = self.destination()?;
        match (format, &self.secret_file) {
            (Format::Alertmanager, Some(file)) => {
                SigningKeys::read(file).map(drop).map_err(WebhookError::SecretFile)
            }
            (Format::PagerDuty, Some(file)) => {
                let key = read_secret(file).map_err(WebhookError::SecretFile)?;
                if key.len() == ROUTING_KEY_BYTES { Ok(()) } else { Err(WebhookError::RoutingKey) }
            }
            _ => Ok(()),
        }
    }

    /// Masks a URL that is all it takes to post.
    pub fn redact(&mut self) {
        let Some(text) = &self.url else { return };
        if !matches!(self.destination(), Ok((_, Format::Alertmanager | Format::PagerDuty))) {
            let origin = Vec::from_iter(text.split(['/', '?']).take(3)).join("/");
            self.url = Some(format!("{origin}/***"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_recognised_and_a_chats_url_is_masked() {
        for (url, format) in [
            ("https://hooks.slack.com/services/T/B/token", Format::Slack),
            ("https://hooks.slack.com.example.org/services/T/B/token", Format::Alertmanager),
            ("https://discord.com/api/webhooks/1234567890123456789/token?thread_id=1", Format::Discord),
            ("http://127.0.0.1:7020/api/v10/webhooks/1234567890123456789/token", Format::Discord),
            ("https://example.org/api/webhooks/7/alerts", Format::Alertmanager),
            ("https://events.eu.pagerduty.com/v2/enqueue", Format::PagerDuty),
        ] {
            let mut webhook: Webhook = toml::from_str(&format!("url = '{url}'\nsecret_file = 'a'")).unwrap();
            assert_eq!(webhook.destination().unwrap().1, format, "{url}");

            webhook.redact();
            let shown = webhook.url.unwrap();
            let is_chat = matches!(format, Format::Slack | Format::Discord);
            assert!(if is_chat { !shown.contains("token") } else { shown == url }, "{shown}");
        }
    }
}
