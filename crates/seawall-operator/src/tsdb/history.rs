//! Carries the series over a restart, in a snapshot file. No failure of that file stops the operator.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seawall_net::file::{Durability, Replacement};
use seawall_net::host::Host;
use seawall_policy::Wall;

use super::{Config, Tsdb};
use crate::{Lifecycle, StopCause};

/// In the data directory. Backups leave it out.
const FILE: &str = "operator/series";
/// A large snapshot is written less often, since databases share the disk. A crash loses one interval.
const BYTES_PER_SECOND: u64 = 32 << 10;
const INTERVAL_MIN: Duration = Duration::from_secs(60);
const INTERVAL_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a stop waits for the last snapshot.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct History {
    tsdb: Arc<Tsdb>,
    file: PathBuf,
    host: Host,
    lifecycle: Lifecycle,
}

impl History {
    /// Creates the store, with what can be read of the last snapshot. After a reload it is the same store as before.
    pub(crate) fn open(config: &Config, data_dir: &Path, host: &Host, lifecycle: &Lifecycle) -> History {
        let file = data_dir.join(FILE);
        let tsdb = lifecycle.kept_or(|| load(config, &file, host.clock.wall()));
        History { tsdb, file, host: host.clone(), lifecycle: lifecycle.clone() }
    }

    pub(crate) fn tsdb(&self) -> Arc<Tsdb> {
        self.tsdb.clone()
    }

    /// Saves the store at intervals, and a last time when the system stops.
    pub(crate) async fn run(&self) {
        let timeout = async {
            let grace = self.host.tasks.stopping().await;
            tokio::time::sleep(STOP_TIMEOUT.min(grace / 2)).await;
        };
        tokio::select! {
            () = self.keep_saving() => {}
            () = timeout => tracing::info!("stopping before the newest samples are saved"),
        }
    }

    async fn keep_saving(&self) {
        let mut interval = INTERVAL_MIN;
        let mut was_failing = false;
        let mut is_running = true;
        while is_running {
            is_running = self.host.tasks.sleep(interval).await;
            if !is_running && self.lifecycle.stop_cause() == StopCause::Reload {
                return;
            }

            let writer = self.clone();
            let Ok(result) = self.host.tasks.blocking(move || writer.write()).await else { continue };
            match &result {
                Ok(bytes) => {
                    interval =
                        Duration::from_secs(bytes / BYTES_PER_SECOND).clamp(INTERVAL_MIN, INTERVAL_MAX);
                }
                Err(_) if was_failing => {}
                Err(error) => tracing::warn!(file = %self.file.display(), %error, "cannot save the series"),
            }
            was_failing = result.is_err();
        }
    }

    fn write(&self) -> io::Result<u64> {
        self.file.parent().map(fs::create_dir_all).transpose()?;
        let new = Replacement::private(self.file.with_extension("tmp"))?;
        let bytes = self.tsdb.save(&mut BufWriter::new(new.file()))?;

        new.commit(&self.file, Durability::OldOrNew)?;
        Ok(bytes)
    }
}

fn load(config: &Config, file: &Path, now: Wall) -> Tsdb {
    let tsdb = Tsdb::new(config.clone());
    let restored = match File::open(file) {
        Ok(opened) => tsdb.restore(BufReader::new(opened), now),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    };

    if let Err(error) = restored {
        tracing::warn!(file = %file.display(), %error, "cannot restore all series; some charts start now");
    }
    tsdb
}
