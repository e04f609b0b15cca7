//! The `[chat.push]` section.

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::duration;
use seawall_store::outbox::{Receiver, SigningKeys, http_url};
use serde::{Deserialize, Serialize};
use url::Url;

/// Each adds a row to every notification.
const WEBHOOKS_MAX: usize = 8;
/// The contact of a server that knows no public name of its own. The domain is reserved, so it names no third party.
const NO_CONTACT: &str = "mailto:nobody@example.com";
const PRIVATE_TLDS: [&str; 8] =
    ["arpa", "example", "internal", "invalid", "lan", "local", "localhost", "test"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PushConfig {
    /// The least time between two notifications to one user about one channel.
    #[serde(with = "duration")]
    pub interval: Duration,
    /// How push services reach the operator: a `mailto:` or `https:` URL. Empty for the host of `gateway_url`.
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
        errors.extend(self.receivers().flat_map(|receiver| receiver.check(&mut destinations)));
        errors
    }

    /// The problems of the files that the webhooks name, each with its key.
    #[must_use]
    pub fn check_files(&self) -> Vec<String> {
        let check =
            |receiver: Receiver<'_>| receiver.check_files(SigningKeys::read(receiver.secret_file).err());
        self.receivers().flat_map(check).collect()
    }

    pub(super) fn receivers(&self) -> impl Iterator<Item = Receiver<'_>> {
        self.webhooks.iter().enumerate().map(|(index, WebhookConfig { name, url, secret_file, ca_file })| {
            let key = format!("chat.push.webhooks[{index}]");
            Receiver { key, kind: "webhook", name, url, secret_file, ca_file, is_signed: true }
        })
    }

    /// Fills in an empty contact. Apple refuses a token that has none, or one with a private host name.
    pub(crate) fn with_contact(&self, gateway_url: &str) -> PushConfig {
        let mut config = self.clone();
        if config.contact.is_empty() {
            config.contact = public_site(gateway_url).unwrap_or_else(|| NO_CONTACT.to_owned());
        }
        config
    }

    pub(super) fn trusts(&self, origin: &str) -> bool {
        self.trusted_origins.iter().any(|trusted| trusted == origin)
    }
}

/// Leaves out the URL.
impl fmt::Debug for WebhookConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookConfig").field("name", &self.name).finish_non_exhaustive()
    }
}

fn public_site(url: &str) -> Option<String> {
    let url = Url::parse(url).ok()?;
    let host = url.domain()?.trim_end_matches('.');
    let (_, tld) = host.rsplit_once('.')?;
    (!PRIVATE_TLDS.contains(&tld)).then(|| format!("https://{host}"))
}

pub(super) fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn default_contact_has_a_public_host() {
        let contact = |url| PushConfig::default().with_contact(url).contact;
        assert_eq!(contact("wss://chat.example.org:8443/gateway"), "https://chat.example.org");
        for url in ["", "ws://localhost:7020", "wss://10.0.0.5", "wss://chat.local"] {
            assert_eq!(contact(url), NO_CONTACT, "{url}");
        }
    }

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
