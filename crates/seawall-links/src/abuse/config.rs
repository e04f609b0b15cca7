//! The `[links.abuse]` section.

use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::duration;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::caller::Caller;

/// Every redirect looks its target up in each file.
const BLOCKLIST_FILES_MAX: usize = 16;
/// Leaves a create most of its 5 s deadline.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);
const UNKNOWN_CODES_MAX: u32 = 100_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Lists of domains that no link may lead to.
    pub blocklist_files: Vec<PathBuf>,
    /// Unknown codes that one client may request in 10 minutes. 0, the default, means no limit: behind a proxy that is
    /// not listed as trusted all visitors have one address, and one scanner would lock them all out.
    pub unknown_codes_max: u32,
    /// Whose links get a score.
    pub score_creators: Creators,
    /// A link with this score or more is held.
    pub hold_score: u32,
    pub reputation: ReputationConfig,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReputationConfig {
    /// Empty for no service.
    pub url: String,
    pub protocol: Protocol,
    /// A file with the service's API key. Empty for none.
    pub key_file: PathBuf,
    /// Empty for the system's CAs.
    pub ca_file: PathBuf,
    /// How long a create or an edit waits for the service.
    #[serde(with = "duration")]
    pub timeout: Duration,
    /// Whose links are looked up.
    pub creators: Creators,
    /// How many held links, and how many working ones, a process may look up again in an hour.
    pub rechecks_per_hour: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    Json,
    /// The Lookup API of Google Web Risk.
    WebRisk,
}

/// Each includes the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Creators {
    None,
    Anonymous,
    Keys,
    /// Also tokens and callers on this machine.
    All,
}

impl Creators {
    pub(super) fn include(self, caller: &Caller) -> bool {
        match self {
            Creators::None => false,
            Creators::Anonymous => caller.is_anonymous,
            Creators::Keys => caller.is_anonymous || caller.key_id.is_some(),
            Creators::All => true,
        }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            blocklist_files: Vec::new(),
            unknown_codes_max: 0,
            score_creators: Creators::Anonymous,
            hold_score: 100,
            reputation: ReputationConfig::default(),
        }
    }
}

impl Default for ReputationConfig {
    fn default() -> ReputationConfig {
        ReputationConfig {
            url: String::new(),
            protocol: Protocol::Json,
            key_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            timeout: Duration::from_millis(300),
            creators: Creators::All,
            rechecks_per_hour: 60,
        }
    }
}

impl ReputationConfig {
    /// `None` unless it is valid. It has no place for a secret, so it may be logged.
    pub(super) fn endpoint(&self) -> Option<Url> {
        let url = Url::parse(&self.url).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        let has_login = !url.username().is_empty() || url.password().is_some();
        (!has_login && url.query().is_none() && url.fragment().is_none()).then_some(url)
    }
}

impl Config {
    /// Returns every error, each with a suggested fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let reputation = &self.reputation;
        let has_key = !reputation.key_file.as_os_str().is_empty();
        let rules = [
            (self.blocklist_files.len() <= BLOCKLIST_FILES_MAX, "blocklist_files: use at most 16; join some"),
            (
                self.unknown_codes_max <= UNKNOWN_CODES_MAX,
                "unknown_codes_max: use at most 100000, such as 600, or 0 for no limit",
            ),
            (
                self.hold_score > 0,
                "hold_score: use 1 or more; to hold nothing, set score_creators = \"none\"",
            ),
            (
                reputation.url.is_empty() || reputation.endpoint().is_some(),
                "reputation.url: use an http or https URL without a query or a password; put a key in key_file",
            ),
            (
                !reputation.url.is_empty() || (!has_key && reputation.protocol == Protocol::Json),
                "reputation.url: set it, or remove protocol and key_file",
            ),
            (
                has_key || reputation.protocol != Protocol::WebRisk,
                "reputation.key_file: Web Risk needs a file with an API key",
            ),
            (
                !reputation.timeout.is_zero() && reputation.timeout <= TIMEOUT_MAX,
                "reputation.timeout: use more than 0 and at most \"2s\"",
            ),
        ];
        rules.iter().filter(|(is_met, _)| !is_met).map(|(_, error)| format!("links.abuse.{error}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invalid_value_is_reported_under_its_key() {
        for (json, key) in [
            (r#"{"unknown_codes_max": 100001}"#, "unknown_codes_max"),
            (r#"{"hold_score": 0}"#, "hold_score"),
            (r#"{"reputation": {"url": "checker.example"}}"#, "reputation.url"),
            (r#"{"reputation": {"url": "https://checker.example/?key=s3cret"}}"#, "reputation.url"),
            (r#"{"reputation": {"url": "https://a:s3cret@checker.example/"}}"#, "reputation.url"),
            (r#"{"reputation": {"key_file": "key"}}"#, "reputation.url"),
            (
                r#"{"reputation": {"url": "https://a.example", "protocol": "web-risk"}}"#,
                "reputation.key_file",
            ),
            (r#"{"reputation": {"timeout": "3s"}}"#, "reputation.timeout"),
        ] {
            let errors = serde_json::from_str::<Config>(json).unwrap().check();
            assert_eq!(errors.len(), 1, "{json}: {errors:?}");
            assert!(errors[0].starts_with(&format!("links.abuse.{key}: ")) && !errors[0].contains("s3cret"));
        }
    }
}
