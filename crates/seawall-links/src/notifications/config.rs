//! The `[[links.webhooks]]` and `[[links.cdn_purge]]` sections.

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;

use seawall_media::cdn::{PurgeKind, Secret};
use seawall_store::outbox::{Receiver, http_url};
use serde::{Deserialize, Serialize};

use super::EventType;
use crate::config::Config;
use crate::domains::Domains;

/// Entries of each section. Each adds up to two rows to a write.
const ENTRIES_MAX: usize = 8;

/// A receiver of events.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WebhookConfig {
    /// Identifies its stored messages. Empty for the host and port of `url`.
    pub name: String,
    pub url: String,
    pub secret_file: PathBuf,
    /// Empty for the system's CAs.
    pub ca_file: PathBuf,
    pub events: Vec<EventType>,
}

/// A cache to purge. The first four keys are those of a webhook.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PurgeConfig {
    pub name: String,
    pub url: String,
    pub secret_file: PathBuf,
    pub ca_file: PathBuf,
    pub kind: PurgeKind,
    /// The domains that this cache serves. Empty for all.
    pub domains: Vec<String>,
}

impl Default for WebhookConfig {
    fn default() -> WebhookConfig {
        use EventType::{Blocked, Created, Deleted, Held, Updated};
        WebhookConfig {
            name: String::new(),
            url: String::new(),
            secret_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            events: vec![Created, Updated, Deleted, Held, Blocked],
        }
    }
}

/// An entry of either section.
pub(super) struct Entry<'a> {
    pub(super) receiver: Receiver<'a>,
    pub(super) section: Section<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Section<'a> {
    Webhook(&'a WebhookConfig),
    Purge(&'a PurgeConfig),
}

impl<'a> Entry<'a> {
    pub(super) fn all(config: &'a Config) -> impl Iterator<Item = Entry<'a>> {
        let webhooks = config.webhooks.iter().map(Section::Webhook).enumerate();
        webhooks.chain(config.cdn_purge.iter().map(Section::Purge).enumerate()).map(Entry::new)
    }

    fn new((index, section): (usize, Section<'a>)) -> Entry<'a> {
        let (Section::Webhook(WebhookConfig { name, url, secret_file, ca_file, .. })
        | Section::Purge(PurgeConfig { name, url, secret_file, ca_file, .. })) = section;
        let (key, kind, is_signed) = match section {
            Section::Webhook(_) => ("webhooks", "webhook", true),
            Section::Purge(purge) => ("cdn_purge", "purge", purge.kind == PurgeKind::Webhook),
        };
        let key = format!("links.{key}[{index}]");
        Entry { receiver: Receiver { key, kind, name, url, secret_file, ca_file, is_signed }, section }
    }

    /// Checks what is specific to its section. No message quotes the URL, whose path may be a secret.
    fn check(&self, domains: &Domains, require: &mut dyn FnMut(bool, &str, &str)) {
        if http_url(self.receiver.url).is_none() {
            return;
        }
        let purge = match self.section {
            Section::Purge(purge) => purge,
            Section::Webhook(webhook) => {
                return require(
                    !webhook.events.is_empty(),
                    "events",
                    "list one or more, such as \"link.created\"",
                );
            }
        };
        for domain in &purge.domains {
            let message = format!("{domain:?} is neither the host of links.public_url nor in links.domains");
            require(domains.configured(domain).is_ok(), "domains", &message);
        }
    }
}

/// Validates both sections, without reading their files.
pub(crate) fn check(config: &Config) -> Vec<String> {
    let (mut errors, mut destinations, domains) = (Vec::new(), HashSet::new(), Domains::new(config));
    for (key, count) in [("webhooks", config.webhooks.len()), ("cdn_purge", config.cdn_purge.len())] {
        errors
            .extend((count > ENTRIES_MAX).then(|| format!("links.{key}: use at most {ENTRIES_MAX} entries")));
    }
    for entry in Entry::all(config) {
        errors.extend(entry.receiver.check(&mut destinations));
        if let Section::Purge(purge) = entry.section {
            errors.extend(purge.kind.check(&entry.receiver));
        }
        let mut require = |ok: bool, key: &str, message: &str| {
            errors.extend((!ok).then(|| format!("{}.{key}: {message}", entry.receiver.key)));
        };
        entry.check(&domains, &mut require);
    }
    errors
}

/// The problems of the files that webhooks and purges name, each with its key.
#[must_use]
pub fn check_files(config: &Config) -> Vec<String> {
    let check = |Entry { receiver, .. }| {
        receiver.check_files(Secret::read(receiver.secret_file, receiver.is_signed).err())
    };
    Entry::all(config).flat_map(check).collect()
}

/// Leaves out the URL.
impl fmt::Debug for WebhookConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookConfig").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Leaves out the URL.
impl fmt::Debug for PurgeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PurgeConfig").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn errors(section: &str, entries: &Value) -> Vec<String> {
        match serde_json::from_value::<Config>(json!({ section: entries })) {
            Ok(config) => config.check(),
            Err(error) => vec![error.to_string()],
        }
    }

    #[test]
    fn each_mistake_gets_one_error_that_names_its_key_and_no_url() {
        let (url, file) = ("http://a.test/hunter2", "f");
        let valid = json!({"url": url, "secret_file": file});
        let numbered = |n: usize| json!({"url": url, "secret_file": file, "name": n.to_string()});
        assert_eq!(errors("webhooks", &json!([valid, numbered(1)])), [""; 0]);
        assert_eq!(
            errors("cdn_purge", &json!([{"url": "http://a.test", "domains": ["Links.localhost"]}])),
            [""; 0]
        );
        for (section, entries, expected) in [
            ("webhooks", json!([{"url": url}]), "links.webhooks[0].secret_file: "),
            ("webhooks", json!([{"secret_file": file}]), "[0].url: "),
            ("webhooks", json!([{"url": "ftp://a.test/hunter2", "secret_file": file}]), "[0].url: "),
            ("webhooks", json!([{"url": "http://me:hunter2@a.test/", "secret_file": file}]), "[0].url: "),
            ("webhooks", json!([{"url": url, "secret_file": file, "events": []}]), "[0].events: "),
            ("webhooks", json!([{"url": url, "secret_file": file, "events": ["link.x"]}]), "link.created"),
            ("webhooks", json!([{"url": url, "secret_file": file, "ca_file": file}]), "[0].ca_file: "),
            ("webhooks", json!([{"url": url, "secret_file": file, "name": "a b"}]), "[0].name: "),
            ("webhooks", json!([{"url": url, "secret": file}]), "unknown field"),
            ("webhooks", json!([valid, valid]), "[1].name: "),
            ("webhooks", (0..9).map(numbered).collect(), "links.webhooks: "),
            ("cdn_purge", json!([{"url": url}]), "links.cdn_purge[0].url: "),
            ("cdn_purge", json!([{"url": url, "secret_file": file, "kind": "cloudflare"}]), "ZONE_ID"),
            ("cdn_purge", json!([{"url": "http://a.test", "kind": "fastly"}]), "[0].secret_file: "),
            ("cdn_purge", json!([{"url": url, "kind": "webhook"}]), "[0].secret_file: "),
            ("cdn_purge", json!([{"url": "http://a.test", "domains": ["b.test"]}]), "[0].domains: "),
        ] {
            let errors = errors(section, &entries);
            assert!(
                matches!(&errors[..], [one] if one.contains(expected) && !one.contains("hunter2")),
                "{errors:?}"
            );
        }
    }
}
