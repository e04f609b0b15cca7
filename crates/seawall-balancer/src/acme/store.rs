//! The files of one CA: `account.json`, `DOMAIN.dat` with the open order and the backoff, and `DOMAIN.pem` with a
//! certificate's key and chain. Those are in one file so that a crash cannot leave a key that does not match.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use http::Uri;
use ring::digest::{SHA256, digest};
use seawall_net::file::{Durability, Replacement, unique_temporary};
use seawall_net::tasks::Tasks;

/// Above the largest response that the client accepts; a chain takes about 4 KiB.
const FILE_BYTES_MAX: u64 = 2 << 20;

pub(super) struct Store {
    dir: PathBuf,
    tasks: Tasks,
}

/// Each directory URL has its own files, so that a staging certificate is never served in production.
pub(super) fn ca_name(directory: &str) -> String {
    let url: Uri = directory.parse().unwrap_or_default();
    format!("{}-{:016x}", url.host().unwrap_or_default(), short_hash(directory))
}

/// A domain's name in paths, without a character that a shell expands.
pub(super) fn file_stem(domain: &str) -> String {
    domain.replace('*', "_")
}

/// The start of the SHA-256 digest, which is the same on every machine and in every release.
pub(super) fn short_hash(text: &str) -> u64 {
    digest(&SHA256, text.as_bytes()).as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

impl Store {
    pub(super) fn new(dir: PathBuf, tasks: Tasks) -> Store {
        Store { dir, tasks }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns `None` if the file does not exist.
    pub(super) async fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        self.run("read", name, |path| {
            let mut bytes = Vec::new();
            match File::open(path) {
                Ok(file) => file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| Some(bytes)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Creates the directory, which only the owner may enter.
    pub(super) async fn create(&self) -> Result<(), String> {
        self.run("create", "", |dir| DirBuilder::new().recursive(true).mode(0o700).create(dir)).await
    }

    /// Replaces a file atomically and durably. Only the owner may read it.
    pub(super) async fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), String> {
        self.create().await?;
        self.run("write", name, move |path| {
            // Unique, because two processes share the directory during an upgrade.
            let new = Replacement::private(unique_temporary(path)?)?;
            new.file().write_all(&bytes)?;
            new.commit(path, Durability::Durable)
        })
        .await
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), String> {
        self.run("remove", name, |path| fs::remove_file(path)).await
    }

    async fn run<T: Send + 'static>(
        &self,
        verb: &str,
        name: &str,
        operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let path = self.path(name);
        let result = self.tasks.blocking(move || operation(&path)).await;
        let result = result.unwrap_or_else(|panic| Err(io::Error::other(panic.to_string())));
        result.map_err(|error| format!("cannot {verb} {}: {error}", self.path(name).display()))
    }
}
