//! `[operator.alerts]`

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::host::chain;
use seawall_net::tls::{ClientOptions, client_config};
use seawall_store::outbox::read_secret;
use serde::{Deserialize, Serialize};

use super::rules::{Rule, Rules};
use super::template::is_label_template;
use super::webhook::Webhook;
use crate::tsdb::Labels;
use crate::tsdb::labels::is_label_name;

const RECEIVERS_MAX: usize = 8;
const RULES_MAX: usize = 256;
const LABELS_ADVICE: &str = "a name has letters, digits and _, and is not alertname or severity";
/// It does not quote the URL, which may hold a secret.
pub(super) const URL_ADVICE: &str = "use an http or https URL without a user name";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Time between evaluations.
    #[serde(with = "seawall_policy::duration")]
    pub interval: Duration,
    /// Names of shipped alerts.
    pub disable: Vec<String>,
    /// Added to every alert that does not have them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alertmanagers: Vec<Alertmanager>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<Webhook>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Alertmanager {
    pub url: String,
    /// For basic authentication. Without it, the secret is a bearer token.
    pub username: Option<String>,
    pub secret_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            interval: Duration::from_secs(15),
            disable: Vec::new(),
            labels: BTreeMap::new(),
            rules: Vec::new(),
            alertmanagers: Vec::new(),
            webhooks: Vec::new(),
        }
    }
}

impl Config {
    pub(super) fn common_labels(&self) -> Labels {
        Labels::new(self.labels.iter().map(|(key, value)| (key.as_str(), value.as_str())))
    }

    /// Returns every invalid value as `KEY: advice`.
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |holds: bool, problem: String| {
            problems.extend((!holds).then(|| format!("operator.alerts.{problem}")))
        };
        let intervals = Duration::from_millis(100)..=Duration::from_secs(120);
        require(intervals.contains(&self.interval), "interval: use 100ms to 2m".into());
        for name in &self.disable {
            let is_shipped = Rules::shipped().alerts.iter().any(|rule| rule.name == *name);
            require(
                is_shipped,
                format!("disable: {name:?} is not a shipped alert; `seawall alerts rules` lists them"),
            );
        }
        require(are_valid(&self.labels), format!("labels: {LABELS_ADVICE}"));
        require(self.rules.len() <= RULES_MAX, format!("rules: list at most {RULES_MAX}"));
        let all = Rules::configured(self).alerts;
        for (index, rule @ Rule { name, labels, .. }) in self.rules.iter().enumerate() {
            require(
                is_label_name(name),
                format!("rules[{index}].name: use letters, digits and _, as in QueueTooLong"),
            );
            require(are_valid(labels), format!("rules[{index}].labels: {LABELS_ADVICE}"));
            let alike = all.iter().filter(|other| other.has_labels_of(rule));
            let advice = "exists already with this severity; to replace a shipped alert, also disable it";
            require(alike.count() == 1, format!("rules[{index}].name: {name} {advice}"));
        }
        for (index, receiver) in self.alertmanagers.iter().enumerate() {
            require(parse_url(&receiver.url).is_some(), format!("alertmanagers[{index}].url: {URL_ADVICE}"));
            let has_password = receiver.username.is_none() || receiver.secret_file.is_some();
            require(
                has_password,
                format!("alertmanagers[{index}].secret_file: name a file with the user's password"),
            );
        }
        for (index, receiver) in self.webhooks.iter().enumerate() {
            if let Err(error) = receiver.check() {
                require(false, format!("webhooks[{index}].{error}"));
            }
            require(
                receiver.repeat_interval.as_secs() > 0,
                format!("webhooks[{index}].repeat_interval: use 1s or more"),
            );
        }
        for (key, count) in [("alertmanagers", self.alertmanagers.len()), ("webhooks", self.webhooks.len())] {
            require(count <= RECEIVERS_MAX, format!("{key}: list at most {RECEIVERS_MAX}"));
        }
        problems
    }

    /// Returns the values that are valid but probably mistakes, as `KEY: advice`.
    pub fn warnings(&self) -> Vec<String> {
        let advice = "sent as written; a label can use only {{ $labels.NAME }}";
        let mut warnings = Vec::new();
        for (index, rule) in self.rules.iter().enumerate() {
            for (key, text) in &rule.labels {
                if text.contains("{{") && !is_label_template(text) {
                    warnings.push(format!("operator.alerts.rules[{index}].labels.{key}: {advice}"));
                }
            }
        }
        warnings
    }

    /// Returns the files that are unusable on this machine, as `KEY: advice`.
    pub fn check_files(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut check = |key: String, problem: Option<String>, ca_file: &Option<PathBuf>| {
            let ca = ca_file.clone().and_then(|file| {
                client_config(&ClientOptions { ca_file: Some(file), ..Default::default() }).err()
            });
            problems.extend(problem.map(|problem| format!("operator.alerts.{key}.{problem}")));
            problems.extend(ca.map(|error| format!("operator.alerts.{key}.ca_file: {}", chain(&error))));
        };
        for (index, own) in self.alertmanagers.iter().enumerate() {
            let secret = own.secret_file.as_deref().and_then(|file| read_secret(file).err());
            check(
                format!("alertmanagers[{index}]"),
                secret.map(|error| format!("secret_file: {error}")),
                &own.ca_file,
            );
        }
        for (index, own) in self.webhooks.iter().enumerate() {
            check(
                format!("webhooks[{index}]"),
                own.check_files().err().map(|error| error.to_string()),
                &own.ca_file,
            );
        }
        problems
    }
}

fn are_valid(labels: &BTreeMap<String, String>) -> bool {
    labels
        .keys()
        .all(|key| is_label_name(key) && !key.starts_with("__") && key != "alertname" && key != "severity")
}

pub(super) fn parse_url(text: &str) -> Option<http::Uri> {
    let url: http::Uri = text.parse().ok()?;
    let is_valid = matches!(url.scheme_str()?, "http" | "https") && !url.authority()?.as_str().contains('@');
    is_valid.then_some(url)
}
