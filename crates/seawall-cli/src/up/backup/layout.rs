//! Which files of a data directory belong to which system, and which systems a restore has left out.
//!
//! A system that is left out has a file `SYSTEM.not-restored`, so that it does not start empty by mistake. The file is
//! backed up, so a later restore knows that too.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use seawall_backup::finish::{FinishError, Set, shard_files};
use seawall_net::file::sync_dir;

use crate::config::definitions;
use crate::up::System;

/// Where `Installation::forget` puts shards. It is not backed up.
pub(crate) const FORGOTTEN_DIR: &str = "forgotten";
/// States that `seawall cluster restore` has all files. It holds only until the first start, which deletes it.
pub(crate) const RECEIPT: &str = "cluster-restore.tmp";
/// Each `seawall up` holds a shared lock on this file, which exists already and so needs no free space.
const LOCKED_FILE: &str = "format";

pub(crate) fn sets(system: System) -> impl Iterator<Item = Set> {
    let sets: &'static [Set] = match system {
        System::Sharded(index) => definitions()[index].sets,
        _ => &[],
    };
    sets.iter().copied()
}

/// The directories that a system may have, relative to the data directory.
pub(crate) fn directories(system: System) -> Vec<PathBuf> {
    match system {
        System::Registry => seawall_registry::recovery::DIRECTORIES.iter().map(PathBuf::from).collect(),
        _ => vec![system.name().into(), Path::new("files").join(system.name())],
    }
}

/// The files and directories that `system` has in `data`, relative to it.
pub(crate) fn entries(data: &Path, system: System) -> Result<Vec<PathBuf>, FinishError> {
    let mut entries = directories(system);
    entries.retain(|directory| data.join(directory).exists());
    for (set, _) in sets(system) {
        let files = shard_files(data, set)?;
        entries.extend(files.iter().filter_map(|(_, path)| path.file_name()).map(PathBuf::from));
    }
    Ok(entries)
}

/// Moves a system's directories next to its forgotten shards.
pub(crate) fn set_directories_aside(data: &Path, system: System) -> io::Result<()> {
    let aside = data.join(FORGOTTEN_DIR);
    for directory in directories(system).iter().filter(|directory| data.join(directory).exists()) {
        fs::create_dir_all(&aside)?;
        let target =
            tempfile::Builder::new().prefix(&format!("{}-", system.name())).tempdir_in(&aside)?.keep();
        move_entry(&data.join(directory), &target.join(directory))?;
    }
    Ok(())
}

/// Durably moves a file or directory, also to another disk: `files` is often a link to one.
pub(crate) fn move_entry(from: &Path, to: &Path) -> io::Result<()> {
    let parent = to.parent().unwrap_or(to);
    fs::create_dir_all(parent)?;

    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices && from.is_dir() => {
            for entry in fs::read_dir(from)? {
                let name = entry?.file_name();
                move_entry(&from.join(&name), &to.join(&name))?;
            }
            fs::remove_dir_all(from)?;
        }
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            fs::copy(from, to)?;
            File::open(to)?.sync_all()?;
            fs::remove_file(from)?;
        }
        result => result?,
    }
    sync_dir(parent)
}

/// The agent's files are among the registry's.
pub(crate) fn owner_of_files(system: System) -> System {
    if system == System::Agent { System::Registry } else { system }
}

fn marker(data: &Path, system: System) -> PathBuf {
    data.join(format!("{}.not-restored", owner_of_files(system).name()))
}

pub(crate) fn is_left_out(data: &Path, system: System) -> bool {
    marker(data, system).exists()
}

pub(crate) fn mark_left_out(data: &Path, system: System) -> io::Result<()> {
    fs::write(marker(data, system), "Delete this file to start the system without its data.\n")?;
    sync_dir(data)
}

pub(crate) fn mark_restored(data: &Path, system: System) -> io::Result<()> {
    fs::remove_file(marker(data, system))?;
    sync_dir(data)
}

pub(crate) fn describe_left_out(data: &Path) -> Vec<String> {
    let left_out = System::ALL.into_iter().filter(|system| is_left_out(data, *system));
    left_out.map(|system| refusal(data, system)).collect()
}

fn refusal(data: &Path, system: System) -> String {
    let name = system.name();
    format!(
        "{name} was not restored into {data}; add it with `seawall restore --data {data} --only {name}`, or delete {} \
         to start it empty",
        marker(data, system).display(),
        data = data.display(),
    )
}

/// Checks that `systems` may start, and keeps restores out of `data` until the result is dropped.
pub(crate) fn lock_to_run(data: &Path, systems: &[System]) -> Result<File, String> {
    let lock = open(&data.join(LOCKED_FILE))?;
    // On a file system without locks, a restore refuses to run.
    if let Err(TryLockError::WouldBlock) = lock.try_lock_shared() {
        return Err(format!("a restore into {} is running; let it finish", data.display()));
    }

    match systems.iter().find(|system| is_left_out(data, **system)) {
        Some(system) => Err(refusal(data, *system)),
        None => Ok(lock),
    }
}

/// Checks that no process uses `data`, and keeps them out until the result is dropped.
pub(crate) fn lock_stopped(data: &Path) -> Result<[File; 2], String> {
    // Whatever backs the directory up locks the directory itself, also in version 0.2.
    let locks = [open(&data.join(LOCKED_FILE))?, open(data)?];
    match locks.iter().try_for_each(File::try_lock) {
        Ok(()) => Ok(locks),
        Err(TryLockError::WouldBlock) => {
            Err(format!("{} is in use; stop its processes first", data.display()))
        }
        Err(TryLockError::Error(error)) => Err(format!("cannot lock {}: {error}", data.display())),
    }
}

fn open(path: &Path) -> Result<File, String> {
    File::open(path).map_err(|error| format!("cannot open {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_belongs_to_one_system() {
        let owned: Vec<_> = System::ALL.into_iter().flat_map(sets).map(|(set, _)| set).collect();
        assert_eq!(owned, crate::config::sharded::set_names());
    }
}
