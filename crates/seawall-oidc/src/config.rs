//! The `[sso]` section.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use seawall_net::access::Scope;
use serde::{Deserialize, Serialize};

use crate::fetch::{Location, is_confidential, parse_url};
use crate::person::Rule;

const RULE_FORMS: &str = r#""group:NAME", "domain:example.org", "email:ADDRESS", "subject:ID" or "*""#;

/// The provider, and who may do what. Single sign-on is off unless there is an issuer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub issuer: String,
    pub client_id: String,
    pub client_secret_file: PathBuf,
    /// The provider's CAs; the system's if empty.
    pub ca_file: PathBuf,
    /// What the pages call the provider.
    pub name: String,
    /// The OAuth scopes to request.
    pub scopes: Vec<String>,
    /// A claim's name, or a JSON pointer.
    pub groups_claim: String,
    /// A person must match one of these rules.
    pub allow: Vec<String>,
    /// Whether such a person gets an account in chat and the feed without an invite.
    pub sign_up: bool,
    /// Whether chat and the feed also have passwords.
    pub passwords: bool,
    /// The scopes that each rule gives in links and the console.
    pub grants: BTreeMap<String, Vec<Scope>>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            issuer: String::new(),
            client_id: String::new(),
            client_secret_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            name: "single sign-on".to_owned(),
            scopes: ["openid", "profile", "email"].map(str::to_owned).into(),
            groups_claim: "groups".to_owned(),
            allow: Vec::new(),
            sign_up: true,
            passwords: true,
            grants: BTreeMap::new(),
        }
    }
}

/// A configuration with the contents of its files. Not `Debug`.
///
/// The process gives it to its systems as an `Arc<Settings>` in [`seawall_net::node::Node::extensions`].
pub struct Settings {
    pub(crate) config: Config,
    pub(crate) client_secret: String,
    pub(crate) issuer: Location,
}

/// A file of the section cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("{key}: cannot read {}: {error}", file.display())]
    Read { key: &'static str, file: PathBuf, error: io::Error },
    #[error("sso.client_secret_file: the file must hold the secret alone, on one line")]
    Secret,
    #[error("sso.ca_file: the file must hold certificates in PEM")]
    Ca,
}

impl Config {
    /// The invalid values, each with its key and a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        if *self == Config::default() {
            return Vec::new();
        }

        let is_issuer = parse_url(&self.issuer).is_ok_and(|url| is_confidential(&url))
            && !self.issuer.contains(['?', '#'])
            && !self.issuer.contains("/.well-known/");
        let conditions = [
            (
                is_issuer,
                "sso.issuer: use the provider's issuer URL, such as \"https://accounts.google.com\"; http works only on loopback",
            ),
            (!self.client_id.is_empty(), "sso.client_id: set the id that the provider gave to this client"),
            (
                is_set(&self.client_secret_file),
                "sso.client_secret_file: name a file with the client's secret",
            ),
            (!self.name.trim().is_empty(), "sso.name: set what the pages call the provider"),
            (self.scopes.iter().any(|scope| scope == "openid"), "sso.scopes: include \"openid\""),
        ];
        let failed = conditions.into_iter().filter(|(holds, _)| !holds);
        let mut problems: Vec<String> = failed.map(|(_, problem)| problem.to_owned()).collect();

        // There is no default, because anyone can get an account at a public provider.
        if self.allow.is_empty() {
            problems.push(format!("sso.allow: say who may sign in, with {RULE_FORMS}"));
        }
        for rule in self.rules().filter(|rule| Rule::parse(rule).is_none()) {
            let key = if self.allow.contains(rule) { "sso.allow" } else { "sso.grants" };
            problems.push(format!("{key}: {rule:?} is not a rule; use {RULE_FORMS}"));
        }
        problems
    }

    /// Reads the files, and blocks meanwhile. `None` if single sign-on is off.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn load(&self) -> Result<Option<Arc<Settings>>, SettingsError> {
        if self.issuer.is_empty() {
            return Ok(None);
        }

        let client_secret = read("sso.client_secret_file", &self.client_secret_file)?;
        if client_secret.lines().count() != 1 {
            return Err(SettingsError::Secret);
        }

        let issuer = Location {
            url: self.issuer.clone(),
            ca: read("sso.ca_file", &self.ca_file)?,
            is_discovery: true,
        };
        if is_set(&self.ca_file) && !matches!(issuer.roots(), Ok(Some(_))) {
            return Err(SettingsError::Ca);
        }
        Ok(Some(Arc::new(Settings { config: self.clone(), client_secret, issuer })))
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &String> {
        self.allow.iter().chain(self.grants.keys())
    }
}

fn is_set(file: &Path) -> bool {
    !file.as_os_str().is_empty()
}

fn read(key: &'static str, file: &Path) -> Result<String, SettingsError> {
    if !is_set(file) {
        return Ok(String::new());
    }
    let text = fs::read_to_string(file).map_err(|error| SettingsError::Read {
        key,
        file: file.to_owned(),
        error,
    })?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_invalid_value_is_reported_with_its_key() {
        for (key, value) in [
            ("issuer", json!("")),
            ("issuer", json!("http://id.example.org")),
            ("issuer", json!("https://id.example.org/.well-known/openid-configuration")),
            ("client_id", json!("")),
            ("client_secret_file", json!("")),
            ("scopes", json!(["email"])),
            ("allow", json!([])),
            ("allow", json!(["example.org"])),
            ("allow", json!(["domain:*.example.org"])),
            ("grants", json!({"group:": ["all:read"]})),
        ] {
            let mut section = json!({"issuer": "http://[::1]:1", "client_id": "a", "client_secret_file": "a", "allow": ["*"]});
            section[key] = value;

            let problems = Config::deserialize(&section).unwrap().check();
            assert!(
                problems.len() == 1 && problems[0].contains(&format!(".{key}: ")),
                "{section}: {problems:?}"
            );
        }
    }
}
