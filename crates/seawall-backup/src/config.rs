//! The `[backup]` section.

use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_store::objects::{Location, S3Settings};
use serde::{Deserialize, Serialize};

use crate::keys::Keys;
use crate::pgbackrest::{self, Postgres};
use crate::time::{DAY, YEAR, period};

const HOUR: Duration = Duration::from_secs(3600);
/// Amazon's cheapest class that can be read without thawing.
const COLD_CLASS_OF_AMAZON: &str = "GLACIER_IR";
/// The subdirectory of `backup.url` for a data directory's backups.
const DATA: &str = "data";

/// Where backups go, and for how long they are kept.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// A directory or `s3://BUCKET/PREFIX`. If set, `seawall up` archives continuously.
    pub url: String,
    /// Tells apart the data directories of several hosts that share `url`.
    pub host: String,
    /// An age identity file. Backups are encrypted to it, and decrypted with it.
    pub identity_file: PathBuf,
    /// Further age public keys that backups are encrypted to.
    pub recipients: Vec<String>,
    /// Time between scheduled snapshots.
    #[serde(with = "period")]
    pub snapshot_every: Duration,
    /// Time between test restores; zero turns them off.
    #[serde(with = "period")]
    pub verify_every: Duration,
    /// Whether `seawall up` deletes expired backups.
    pub prune: bool,
    pub keep: Keep,
    pub s3: S3,
    pub postgres: Postgres,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            url: String::new(),
            host: String::new(),
            identity_file: PathBuf::new(),
            recipients: Vec::new(),
            snapshot_every: HOUR,
            verify_every: DAY,
            prune: true,
            keep: Keep::default(),
            s3: S3::default(),
            postgres: Postgres::default(),
        }
    }
}

impl Config {
    /// Whether backups are configured.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.url.is_empty()
    }

    /// Returns the invalid values, each with its key. Reads no file.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.is_enabled() {
            problems.extend(self.location().err());
        }
        if self.is_enabled() && self.postgres.is_enabled() {
            problems.extend(pgbackrest::validate(self).err());
        }
        if !self.host.is_empty() && !is_name(&self.host) {
            problems.push("backup.host: use letters, digits, dots, dashes and underscores".to_owned());
        }
        if self.snapshot_every < Duration::from_secs(1) {
            problems.push("backup.snapshot_every: use 1s or more".to_owned());
        }
        if !self.verify_every.is_zero() && self.verify_every < Duration::from_secs(1) {
            problems.push("backup.verify_every: use 1s or more, or 0s for never".to_owned());
        }
        let class = self.s3.cold_storage_class.as_str();
        if matches!(class, "GLACIER" | "DEEP_ARCHIVE") {
            problems.push(format!(
                "backup.s3.cold_storage_class: {class} cannot be read without thawing, and the archive follows the \
                 monthly snapshot; use {COLD_CLASS_OF_AMAZON}"
            ));
        } else if !class.is_empty() && !is_name(class) {
            problems.push("backup.s3.cold_storage_class: use a name such as STANDARD_IA".to_owned());
        }
        problems
    }

    /// Returns the files that cannot be used, each with its key.
    #[must_use]
    pub fn check_files(&self) -> Vec<String> {
        if !self.is_enabled() {
            return Vec::new();
        }
        let credentials =
            self.s3.settings().credentials().map_err(|e| format!("backup.s3.credentials_file: {e}"));
        Keys::load(self).err().into_iter().chain(credentials.err()).collect()
    }

    /// `url`, parsed.
    pub fn location(&self) -> Result<Location, String> {
        Location::parse(&self.url).map_err(|reason| format!("backup.url: {reason}"))
    }

    /// Where this host's data directory is backed up.
    pub(crate) fn data_location(&self) -> Result<Location, String> {
        let name = if self.host.is_empty() { DATA.to_owned() } else { format!("{DATA}-{}", self.host) };
        Ok(self.location()?.join(&name))
    }

    /// The `host` whose backups are in the subdirectory `name`, if any.
    pub(crate) fn host_of_directory(name: &str) -> Option<&str> {
        name.strip_prefix(DATA)
            .and_then(|rest| if rest.is_empty() { Some(rest) } else { rest.strip_prefix('-') })
    }

    /// Refuses a repository inside `data`, which would back up itself and be lost with it.
    pub(crate) fn check_outside(&self, data: &Path) -> Result<(), String> {
        match self.data_location()? {
            Location::Directory(path) if resolve(&path).starts_with(resolve(data)) => Err(format!(
                "backup.url: {} is inside the data directory; use another disk or S3",
                path.display()
            )),
            _ => Ok(()),
        }
    }

    /// The storage class of monthly snapshots. Other services than Amazon's may reject any but their own.
    pub(crate) fn cold_storage_class(&self) -> Option<String> {
        let is_amazon =
            || self.s3.settings().effective_endpoint().is_none_or(|url| url.contains(".amazonaws.com"));
        match self.s3.cold_storage_class.as_str() {
            _ if !matches!(self.location(), Ok(Location::S3 { .. })) => None,
            "" => is_amazon().then(|| COLD_CLASS_OF_AMAZON.to_owned()),
            class => Some(class.to_owned()),
        }
    }
}

/// Whether `text` can be part of a key.
pub(crate) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

/// The absolute path without symbolic links, as far as it exists.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved =
        |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.clone())
}

/// How far back each kind of restore point reaches.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Keep {
    /// Any second.
    #[serde(with = "period")]
    pub archive: Duration,
    /// Every snapshot.
    #[serde(with = "period")]
    pub hourly: Duration,
    /// The first snapshot of each day, in UTC.
    #[serde(with = "period")]
    pub daily: Duration,
    /// The first of each week, from Monday.
    #[serde(with = "period")]
    pub weekly: Duration,
    /// The first of each month.
    #[serde(with = "period")]
    pub monthly: Duration,
}

impl Default for Keep {
    fn default() -> Keep {
        Keep { archive: 7 * DAY, hourly: DAY, daily: 30 * DAY, weekly: YEAR, monthly: 7 * YEAR }
    }
}

/// Settings for an `s3://` URL. An empty one is taken from the usual `AWS_*` variable.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct S3 {
    /// The URL of a service other than Amazon's.
    pub endpoint: String,
    pub region: String,
    /// Holds `ACCESS_KEY_ID:SECRET_ACCESS_KEY`.
    pub credentials_file: PathBuf,
    /// The CA of the endpoint's certificate, if the system does not trust it.
    pub ca_file: PathBuf,
    /// The storage class of monthly snapshots.
    pub cold_storage_class: String,
}

impl S3 {
    /// The same for the object store.
    #[must_use]
    pub fn settings(&self) -> S3Settings {
        let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        let path = |path: &PathBuf| Some(path.clone()).filter(|path| !path.as_os_str().is_empty());
        S3Settings {
            endpoint: text(&self.endpoint),
            region: text(&self.region),
            credentials_file: path(&self.credentials_file),
            ca_file: path(&self.ca_file),
        }
    }
}
