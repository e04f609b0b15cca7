//! The configuration and process-wide services that all parts of the gateway use. Nothing here changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::tasks::Tasks;
use seawall_policy::Clock;

use crate::config::Config;
use crate::metrics::Metrics;
use crate::storage::Storage;

/// Minimum time that a segment is kept after the last session needed it. Retention must exceed the session
/// TTL.
const RETENTION_MIN: Duration = Duration::from_secs(600);

pub(super) struct Env {
    pub(super) config: Config,
    /// This gateway's id, generated at each start.
    pub(super) gateway: String,
    /// The directory that holds the journals of all gateways.
    pub(super) journal_root: PathBuf,
    pub(super) boot_id: String,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) tasks: Tasks,
    pub(super) storage: Arc<Storage>,
    pub(super) metrics: Metrics,
}

impl Env {
    /// How long a client may go without a heartbeat.
    pub(super) fn heartbeat_timeout(&self) -> Duration {
        self.config.heartbeat_interval * 3 / 2
    }

    /// How long a session's checkpoint stays at the client's last acknowledgement. It exceeds the time for
    /// which a client can be disconnected, acknowledge late, or stay silent after resuming.
    pub(super) fn checkpoint_max_age(&self) -> Duration {
        self.config.session_ttl + self.heartbeat_timeout() * 4
    }

    /// How long a journal is kept after its last write.
    pub(super) fn journal_retention(&self) -> Duration {
        RETENTION_MIN.max(self.config.session_ttl * 2)
    }
}
