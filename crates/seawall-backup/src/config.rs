//! The `[backup]` section.

use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::duration;
use serde::{Deserialize, Serialize};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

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
    #[serde(with = "duration")]
    pub snapshot_every: Duration,
    /// Time between test restores; zero turns them off.
    #[serde(with = "duration")]
    pub verify_every: Duration,
    /// Whether `seawall up` deletes expired backups.
    pub prune: bool,
    pub keep: Keep,
    pub s3: S3,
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
        }
    }
}

/// How far back each kind of restore point reaches.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Keep {
    /// Any second.
    #[serde(with = "duration")]
    pub archive: Duration,
    /// Every snapshot.
    #[serde(with = "duration")]
    pub hourly: Duration,
    /// The first snapshot of each day, in UTC.
    #[serde(with = "duration")]
    pub daily: Duration,
    /// The first of each week, from Monday.
    #[serde(with = "duration")]
    pub weekly: Duration,
    /// The first of each month.
    #[serde(with = "duration")]
    pub monthly: Duration,
}

impl Default for Keep {
    fn default() -> Keep {
        // Seven years have up to two leap days.
        Keep { archive: 7 * DAY, hourly: DAY, daily: 30 * DAY, weekly: 365 * DAY, monthly: 2557 * DAY }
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
