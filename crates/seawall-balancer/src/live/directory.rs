//! One balancer's directory on disk.
//!
//! During a binary upgrade two processes use it. Each change therefore holds a lock, for the change only, and
//! replaces files atomically, so that readers need no lock.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_net::file::{self, Durability};
use seawall_net::tasks::Tasks;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// 2 s in all: a process that is frozen while it holds the lock must not stop the other's changes for good.
const LOCK_ATTEMPTS: u32 = 1_000;
const LOCK_PAUSE: Duration = Duration::from_millis(2);

#[derive(Clone)]
pub(crate) struct Directory {
    path: PathBuf,
    tasks: Tasks,
}

impl Directory {
    /// The admin address tells apart the balancers that share `data`, and is the same after an upgrade.
    pub(super) fn new(data: &Path, admin: SocketAddr, tasks: Tasks) -> Directory {
        Directory { path: data.join("balancer").join(format!("{}_{}", admin.ip(), admin.port())), tasks }
    }

    /// Runs `read` off the event loop.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let path = self.path.clone();
        let result = self.tasks.blocking(move || read(&path)).await.map_err(|panic| panic.to_string())?;
        result.map_err(|error| format!("cannot use {}: {error}", self.path.display()))
    }

    /// Runs `change` off the event loop, with the lock held.
    pub(crate) async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        self.read(|dir| {
            let _lock = lock(dir)?;
            change(dir)
        })
        .await
    }
}

fn lock(dir: &Path) -> io::Result<File> {
    fs::create_dir_all(dir)?;
    let file = File::options().create(true).append(true).open(dir.join("lock"))?;
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::new(ErrorKind::TimedOut, "another process holds its lock"))
}

/// Replaces a file durably: a crash leaves the old content or the new. Needs the lock.
pub(super) fn replace(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    file::replace(&dir.join(name), dir.join("next.tmp"), content, Durability::Durable)
}

pub(crate) fn save(dir: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    replace(dir, name, &serde_json::to_vec(value)?)
}

/// The JSON in a file, or the default if there is no such file.
pub(crate) fn load<T: DeserializeOwned + Default>(dir: &Path, name: &str) -> io::Result<T> {
    let Some(bytes) = if_found(fs::read(dir.join(name)))? else { return Ok(T::default()) };
    serde_json::from_slice(&bytes)
        .map_err(|error| io::Error::other(format!("{name} is damaged ({error}); delete it")))
}

pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_writers_lose_no_change() {
        let dir = tempfile::tempdir().unwrap();
        let increment = || {
            let _lock = lock(dir.path()).unwrap();
            save(dir.path(), "count", &(load::<u32>(dir.path(), "count").unwrap() + 1)).unwrap();
        };
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| (0..10).for_each(|_| increment()));
            }
        });
        assert_eq!(load::<u32>(dir.path(), "count").unwrap(), 20);
    }
}
