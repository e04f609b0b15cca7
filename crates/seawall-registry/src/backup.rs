//! Manual and scheduled backups of the whole state, and restore into a running cluster.
//!
//! A backup has the format of a Raft snapshot: a header, the state, and a checksum over both. A scheduled
//! backup is read back and decoded before it gets its final name, so an unreadable one is detected at once.
//!
//! File names contain the timestamp and sort chronologically. Modification times are ignored, so copies keep
//! their age.

pub(crate) mod archive;

use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use seawall_consensus::SnapshotWriter;
use seawall_net::file::{Durability, Replacement};
use seawall_net::host::chain;
use seawall_policy::Wall;

use crate::config::BackupConfig;
use crate::error::{RaftError, RegistryError, Result};
use crate::ids::uuid;
use crate::machine::reserved::TOKENS;
use crate::machine::{Command, Reply};
use crate::recovery;
use crate::service::Registry;

/// How often the scheduler checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Chunk size of a restore; well below the maximum log entry size, even as JSON.
const RESTORE_CHUNK_BYTES: usize = 1 << 20;
const PREFIX: &str = "registry-";
const SUFFIX: &str = ".snapshot";

impl Registry {
    /// Returns a snapshot that includes every write this server has acknowledged.
    ///
    /// # Errors
    /// [`RegistryError::Raft`] before the cluster is bootstrapped.
    pub async fn snapshot(&self) -> Result<Bytes> {
        let writer = self.log.node.backup().await.ok_or(RaftError::NoLeader)?;
        let write = move || {
            let mut bytes = Vec::new();
            writer(&mut bytes).map(|()| Bytes::from(bytes))
        };
        let result =
            self.tasks.blocking(write).await.map_err(|panicked| RegistryError::Invalid(panicked.0))?;
        result.map_err(|error| RegistryError::Invalid(error.to_string()))
    }

    /// Replaces the state with a backup, at the same log index on all nodes. Leases restart and all blocking
    /// queries wake. No change to tokens and policies is undone.
    ///
    /// # Errors
    /// [`RegistryError::InvalidSnapshot`] if the backup is unusable, [`RegistryError::Invalid`] if another
    /// restore interfered; the state is unchanged in both cases. See [`RaftError`] for the rest.
    pub async fn restore(&self, backup: Vec<u8>) -> Result<()> {
        let check = move || {
            let backup =
                archive::unpack(backup).map_err(|error| RegistryError::InvalidSnapshot(chain(&error)))?;
            recovery::parse_backup(&backup)
                .map(|(summary, state)| (summary.voters, Bytes::copy_from_slice(state)))
                .map_err(|error| RegistryError::InvalidSnapshot(chain(&error)))
        };
        let checked =
            self.tasks.blocking(check).await.map_err(|panicked| RegistryError::Invalid(panicked.0))?;
        let (voters, state) = checked?;
        let keeps_tokens = self.can_spare(&[TOKENS], "Restores of a registry with tokens").await?;
        let id = uuid(&mut self.rng.lock());
        let mut chunks = 0;
        for chunk in state.chunks(RESTORE_CHUNK_BYTES) {
            let part = Command::RestorePart { id: id.clone(), sequence: chunks, bytes: chunk.to_vec() };
            self.restore_step(&part).await?;
            chunks += 1;
        }
        let finish = if keeps_tokens {
            Command::RestoreKeepingTokens { id, chunks }
        } else {
            Command::Restore { id, chunks }
        };
        self.restore_step(&finish).await?;
        tracing::warn!(bytes = state.len(), "registry state restored from a backup");
        // The backup may come from a cluster with other node names. On failure, a later heartbeat registers
        // this server.
        if let Err(error) = self.send_heartbeat().await {
            tracing::warn!(?error, "cannot register this server in the restored catalog");
        } else if let [(_, address)] = &voters[..]
            && !self.is_sole_voter()
            && let Err(error) = self.adopt_services(address).await
        {
            tracing::warn!(?error, "cannot move the former server's services; register them again");
        }
        Ok(())
    }

    async fn restore_step(&self, command: &Command) -> Result<()> {
        match self.log.propose(command).await? {
            Reply::Done => Ok(()),
            _ => Err(RegistryError::Invalid(
                "another restore started concurrently; this one changed nothing".into(),
            )),
        }
    }

    /// Writes scheduled backups while this node is the leader. Runs until shutdown.
    pub(crate) async fn run_backups(self: Arc<Self>, settings: BackupConfig) {
        while self.tasks.sleep(settings.every.min(CHECK_INTERVAL)).await {
            if !self.cluster().is_active_leader {
                continue;
            }
            match self.backup_if_due(&settings).await {
                Ok(None) => {}
                Ok(Some(_)) if self.failpoints.has("one-backup") => _ = self.tasks.stopping().await,
                Ok(Some(file)) => {
                    self.metrics.backups.inc();
                    tracing::info!(file = %file.display(), "wrote a backup of the registry");
                }
                Err(error) => {
                    self.metrics.backups_failed.inc();
                    tracing::error!(dir = %settings.dir.display(), error, "registry backup failed");
                }
            }
        }
    }

    async fn backup_if_due(&self, settings: &BackupConfig) -> Result<Option<PathBuf>, String> {
        let (now, dir) = (self.wall(), settings.dir.clone());
        let is_due = {
            let (dir, since) = (dir.clone(), file_name(before(now, settings.every)));
            move || list(&dir).map(|names| is_due(&names, &since, &file_name(now)))
        };
        let is_due = self.tasks.blocking(is_due).await.map_err(|panicked| panicked.0)?;
        if !is_due.map_err(|error| error.to_string())? {
            return Ok(None);
        }
        let writer = self.log.node.backup().await.ok_or("the cluster is not bootstrapped yet")?;
        let (temp, keep_from) = (format!("{}.new", self.cluster().me), file_name(before(now, settings.keep)));
        let count_min = settings.keep.div_duration_f64(settings.every) as usize;
        let write = move || {
            let file = dir.join(file_name(now));
            write_verified(&dir.join(temp), &file, writer)?;
            remove_old(&dir, &keep_from, count_min)
                .map_err(|error| format!("cannot remove old backups: {error}"))?;
            Ok(Some(file))
        };
        self.tasks.blocking(write).await.map_err(|panicked| panicked.0)?
    }
}

/// A backup that is named after `now` was written under a wrong clock, and must not hold up the next ones.
fn is_due(names: &[String], since: &str, now: &str) -> bool {
    !names.iter().any(|name| since < name.as_str() && name.as_str() <= now)
}

fn before(now: Wall, duration: Duration) -> Wall {
    Wall(now.0.saturating_sub(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
}

/// `registry-20261120T140307Z.snapshot`.
fn file_name(timestamp: Wall) -> String {
    let time: String =
        timestamp.to_string().chars().take_while(|c| *c != '.').filter(|c| !"-:".contains(*c)).collect();
    format!("{PREFIX}{time}Z{SUFFIX}")
}

/// Lists the backups in `dir`, oldest first. Creates the directory if needed.
fn list(dir: &Path) -> io::Result<Vec<String>> {
    fs::create_dir_all(dir)?;
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.extend(entry?.file_name().into_string().ok());
    }
    names.retain(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX));
    names.sort_unstable();
    Ok(names)
}

/// Writes a backup to `temp`, verifies it, then renames it to `file`.
fn write_verified(temp: &Path, file: &Path, writer: SnapshotWriter) -> Result<(), String> {
    let write_error = |error: io::Error| format!("cannot write {}: {error}", file.display());
    let new = Replacement::create(temp.to_owned()).map_err(write_error)?;
    let mut out = BufWriter::new(new.file());
    writer(&mut out).and_then(|()| out.flush()).map_err(write_error)?;
    drop(out);

    let written = fs::read(temp).map_err(write_error)?;
    recovery::verify(&written).map_err(|error| format!("backup verification failed: {}", chain(&error)))?;
    new.commit(file, Durability::Durable).map_err(write_error)
}

/// Removes backups whose names sort before `keep_from`, but leaves `count_min` and at least one, so that a clock
/// that is ahead cannot expire them all. Call only once the newest is verified.
fn remove_old(dir: &Path, keep_from: &str, count_min: usize) -> io::Result<()> {
    let mut names = list(dir)?;
    names.truncate(names.len().saturating_sub(count_min.max(1)));
    names.iter().filter(|name| name.as_str() < keep_from).try_for_each(|name| fs::remove_file(dir.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_sort_chronologically() {
        assert_eq!(file_name(Wall(1_795_183_387_250)), "registry-20261120T140307Z.snapshot");
        assert!(file_name(Wall(1_795_183_387_250)) < file_name(Wall(1_795_183_388_000)));
    }

    #[test]
    fn pruning_keeps_newest_backup_and_unrelated_files() {
        let dir = tempfile::tempdir().unwrap();
        let day = |n: i64| file_name(Wall(n * 24 * 3600 * 1000));
        let other = "notes.txt".to_owned();
        for file in [day(1), day(2), day(3), other.clone()] {
            fs::write(dir.path().join(file), "x").unwrap();
        }
        remove_old(dir.path(), &day(2), 0).unwrap();
        remove_old(dir.path(), &day(9), 2).unwrap();
        assert_eq!(list(dir.path()).unwrap(), [day(2), day(3)]);
        remove_old(dir.path(), &day(9), 0).unwrap();
        assert_eq!(list(dir.path()).unwrap(), [day(3)]);
        assert!(dir.path().join(other).exists());
    }

    #[test]
    fn backup_from_the_future_does_not_delay_the_next() {
        let [old, since, now, future] = [1, 2, 3, 4].map(|seconds| file_name(Wall(seconds * 1000)));
        assert!(is_due(&[old, future.clone()], &since, &now));
        assert!(!is_due(&[now.clone(), future], &since, &now));
    }

    #[test]
    fn unverifiable_backup_is_not_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let (temp, file) = (dir.path().join("x.new"), dir.path().join(file_name(Wall(0))));
        let garbage: SnapshotWriter = Box::new(|out| out.write_all(b"nonsense"));
        let error = write_verified(&temp, &file, garbage).unwrap_err();
        assert!(error.contains("verification failed") && !file.exists(), "{error}");
    }
}
