//! The `[links.analytics]` section.

use std::path::PathBuf;
use std::time::Duration;

use seawall_net::auth::redact;
use seawall_policy::duration;
use seawall_store::{Server, UrlError};
use serde::{Deserialize, Serialize};

/// Statistics are deleted by whole days.
const RETENTION_MIN: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub enabled: bool,
    /// How long statistics are kept; zero keeps them. Lifetime totals always stay.
    #[serde(with = "duration::period")]
    pub retention: Duration,
    /// The URL of a PostgreSQL database for analytics alone. If empty, they are stored with the links.
    pub database: String,
    pub password_file: PathBuf,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            enabled: true,
            retention: Duration::ZERO,
            database: String::new(),
            password_file: PathBuf::new(),
        }
    }
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("enabled", &self.enabled)
            .field("retention", &self.retention)
            .field("database", &redact(&self.database))
            .field("password_file", &self.password_file)
            .finish()
    }
}

impl Config {
    /// The database of `database`, if that is set.
    pub fn server(&self) -> Result<Option<Server>, UrlError> {
        let server = (!self.database.is_empty()).then(|| Server::parse(&self.database, None)).transpose()?;
        Ok(server.map(|server| server.with_password_file(&self.password_file)))
    }

    /// Every error, each starting with its key.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut errors = Vec::from_iter(self.server().err().map(|error| format!("database: {error}")));
        if !self.retention.is_zero() && self.retention < RETENTION_MIN {
            errors.push("retention: use \"1d\" or more, or \"0s\" to keep all statistics".to_owned());
        }
        if self.database.is_empty() && !self.password_file.as_os_str().is_empty() {
            errors.push("password_file: set links.analytics.database too, or remove this key".to_owned());
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_values_are_named_and_no_password_is_shown() {
        let database = "mysql://app:hunter2@db/clicks".to_owned();
        let config = Config { database, retention: Duration::from_secs(60), ..Config::default() };
        let shown = format!("{:?} {config:?}", config.check());
        assert!(shown.contains("\"database: ") && shown.contains("\"retention: "), "{shown}");
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}
