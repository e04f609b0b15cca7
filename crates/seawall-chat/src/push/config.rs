//! The `[chat.push]` section.

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::host::chain;
use seawall_net::tls;
use seawall_policy::duration;
use seawall_store::outbox::SigningKeys;
use serde::{Deserialize, Serialize};
use url::Url;

/// Each adds a row to every notification.
const WEBHOOKS_MAX: usize = 8;
const NAME_LEN_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PushConfig {
    /// The least time between two notifications to one user about one channel.
    #[serde(with = "duration")]
    pub interval: Duration,
    /// How push services reach the operator: a `mailto:` or `https:` URL, or empty.
    pub contact: String,
    /// Push services that may use plain HTTP or a private address, as `scheme://host[:port]`.
    pub trusted_origins: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookConfig>,
}

/// A receiver of every user's notifications.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WebhookConfig {
    /// Identifies its stored messages. Empty for the host and port of `url`.
    pub name: String,
    pub url: String,
    pub secret_file: PathBuf,
    /// Empty for the system's CAs.
    pub ca_file: PathBuf,
}

impl Default for PushConfig {
    fn default() -> PushConfig {
        let (contact, trusted_origins, webhooks) = Default::default();
        PushConfig { interval: Duration::from_secs(10), contact, trusted_origins, webhooks }
    }
}

impl PushConfig {
    /// Validates the section, without reading its files. No message quotes a URL, whose path may be a secret.
    pub(crate) fn check(&self) -> Vec<String> {
        let mut errors = Vec::new();
        let mut require = |ok: bool, key: &str, advice: &str| {
            errors.extend((!ok).then(|| format!("chat.push.{key}: {advice}")));
        };
        let intervals = Duration::from_millis(100)..=Duration::from_secs(300);
        require(intervals.contains(&self.interval), "interval", "use 100ms to 5m, such as \"10s\"");
        let is_contact =
            Url::parse(&self.contact).is_ok_and(|url| matches!(url.scheme(), "mailto" | "https"));
        require(is_contact || self.contact.is_empty(), "contact", "use a mailto: or https: URL");
        let is_origin = |text: &String| http_url(text).is_some_and(|url| origin(&url) == *text);
        let advice =
            "use lower-case origins without a path or a default port, such as \"http://10.0.0.5:8080\"";
        require(self.trusted_origins.iter().all(is_origin), "trusted_origins", advice);
        require(self.webhooks.len() <= WEBHOOKS_MAX, "webhooks", "use at most 8 entries");
        let mut destinations = HashSet::new();
        for (index, webhook) in self.webhooks.iter().enumerate() {
            let mut require = |ok, key, advice| require(ok, &format!("webhooks[{index}].{key}"), advice);
            let Some(url) = http_url(&webhook.url) else {
                require(false, "url", "use an http or https URL without a user name or a fragment");
                continue;
            };
            let is_word = webhook.name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.:".contains(&b));
            let is_name = is_word && webhook.name.len() <= NAME_LEN_MAX;
            require(is_name, "name", "use up to 64 letters, digits and -_.:");
            let is_unique = destinations.insert(webhook.destination(&url));
            require(is_unique, "name", "set one that no other entry has; the default is the URL's host");
            require(!webhook.secret_file.as_os_str().is_empty(), "secret_file", SigningKeys::ADVICE);
            let can_use_ca = webhook.ca_file().is_none() || url.scheme() == "https";
            require(can_use_ca, "ca_file", "remove it, or use an https URL");
        }
        errors
    }

    /// The problems of the files that the webhooks name, each with its key.
    #[must_use]
    pub fn check_files(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (index, webhook) in self.webhooks.iter().enumerate() {
            let key = format!("chat.push.webhooks[{index}]");
            let secret = SigningKeys::read(&webhook.secret_file);
            problems.extend(secret.err().map(|error| format!("{key}.secret_file: {error}")));
            if let ca_file @ Some(_) = webhook.ca_file() {
                let error = tls::client_config(&tls::ClientOptions { ca_file, ..Default::default() }).err();
                problems.extend(error.map(|error| format!("{key}.ca_file: {}", chain(&error))));
            }
        }
        problems
    }

    pub(super) fn trusts(&self, origin: &str) -> bool {
        self.trusted_origins.iter().any(|trusted| trusted == origin)
    }
}

impl WebhookConfig {
    /// Its name in the outbox.
    pub(super) fn destination(&self, url: &Url) -> String {
        format!("webhook:{}", if self.name.is_empty() { url.authority() } else { &self.name })
    }

    pub(super) fn ca_file(&self) -> Option<PathBuf> {
        Some(self.ca_file.clone()).filter(|file| !file.as_os_str().is_empty())
    }
}

/// Leaves out the URL.
impl fmt::Debug for WebhookConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookConfig").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Parses an http or https URL without a user name or a fragment.
pub(super) fn http_url(text: &str) -> Option<Url> {
    Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https") && !url.authority().contains('@') && url.fragment().is_none()
    })
}

pub(super) fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_mistake_gets_one_error_that_names_its_key_and_no_url() {
        let url = "http://a.test/hunter2";
        let valid = json!({"url": url, "secret_file": "f"});
        for (section, key) in [
            (json!({"interval": "0s"}), "interval"),
            (json!({"contact": "ops@a.test"}), "contact"),
            (json!({"trusted_origins": [url]}), "trusted_origins"),
            (json!({"webhooks": [{"url": url}]}), "webhooks[0].secret_file"),
            (json!({"webhooks": [{"url": "http://me:hunter2@a.test"}]}), "webhooks[0].url"),
            (json!({"webhooks": [{"url": url, "secret_file": "f", "ca_file": "f"}]}), "webhooks[0].ca_file"),
            (json!({"webhooks": [valid, valid]}), "webhooks[1].name"),
        ] {
            let errors = serde_json::from_value::<PushConfig>(section).unwrap().check();
            let is_expected =
                |one: &str| one.starts_with(&format!("chat.push.{key}: ")) && !one.contains("hunter2");
            assert!(matches!(&errors[..], [one] if is_expected(one)), "{errors:?}");
        }
    }
}
