//! The capacity that `seawall drill app` has measured, kept in the data directory for the live plan.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use seawall_net::file::{self, Durability};
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "capacity";
const FILE_BYTES_MAX: u64 = 4096;

/// What one instance of a service can do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MeasuredCapacity {
    /// The rate that uses the instance fully.
    pub requests_per_second: f64,
    /// When it was measured, in milliseconds since 1970.
    pub measured_ms: i64,
}

impl MeasuredCapacity {
    /// Replaces the service's last measurement, and returns the file's path. It blocks.
    ///
    /// # Errors
    /// The rate is not plausible, the data directory belongs to another user, or the file cannot be written.
    pub fn save(&self, data_dir: &Path, service: &str) -> io::Result<PathBuf> {
        self.check()?;

        // A file of root's could be unreadable for the operator and for backups.
        let user = rustix::process::geteuid().as_raw();
        if fs::metadata(data_dir).is_ok_and(|metadata| metadata.uid() != user) {
            let message =
                format!("{} belongs to another user; run the drill as that user", data_dir.display());
            return Err(io::Error::new(ErrorKind::PermissionDenied, message));
        }

        DirBuilder::new().recursive(true).mode(0o700).create(data_dir.join(DIRECTORY))?;
        let path = path(data_dir, service);
        file::replace(
            &path,
            file::unique_temporary(&path)?,
            serde_json::to_vec(self)?,
            Durability::OldOrNew,
        )?;
        Ok(path)
    }

    pub(super) fn read(data_dir: &Path, service: &str) -> io::Result<MeasuredCapacity> {
        let file = File::open(path(data_dir, service))?;
        let capacity: MeasuredCapacity = serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX)))?;
        capacity.check()?;
        Ok(capacity)
    }

    fn check(&self) -> io::Result<()> {
        let rate = self.requests_per_second;
        if (0.001..=1e9).contains(&rate) {
            return Ok(());
        }
        Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("requests_per_second is {rate}; use 0.001 to 1e9"),
        ))
    }
}

/// A pool without a name is called by its addresses, which can be paths.
fn path(data_dir: &Path, service: &str) -> PathBuf {
    data_dir.join(DIRECTORY).join(format!("{}.json", service.replace('/', "_")))
}
