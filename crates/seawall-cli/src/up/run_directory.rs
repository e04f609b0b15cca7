//! The data directory of a `seawall run` without `--data`.
//!
//! It is outside the project, where a file watcher or a file server would find it. It is emptied, or the last run's
//! release would start first. Its path is fixed, so that the instances of a run that was killed are found.

use std::env;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use seawall_operator::scaling::stop_applications;

use super::backup::layout::lock_stopped;
use super::data;
use crate::config::Config;
use crate::exit::Failure;

/// No other run can claim it until this is dropped.
pub(super) struct RunDirectory {
    pub(super) path: PathBuf,
    /// Beside the directory, so that it outlasts the removal.
    _lock: File,
}

impl RunDirectory {
    pub(super) fn claim(name: &str, config: &Config) -> Result<RunDirectory, Failure> {
        if config.backup.is_enabled()
            || !config.registry.cluster.join.is_empty()
            || !config.store.url.is_empty()
        {
            return Err(Failure::Usage(
                "a configuration with backups, a database or a cluster needs its data directory; pass --data DIR, or \
                 --config /dev/null to run without it"
                    .into(),
            ));
        }

        let home = directory_in("HOME").map(|home| home.join(".local/state"));
        let Some(state) = directory_in("XDG_STATE_HOME").or(home) else {
            return Err(Failure::Usage("HOME is not set; choose a data directory with --data DIR".into()));
        };

        let parent = state.join("seawall/run");
        let lock = lock(&parent, name)?;
        let path = parent.join(name);
        if path.exists() {
            remove_last_run(&path, config)?;
        }
        Ok(RunDirectory { path, _lock: lock })
    }
}

fn directory_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

fn lock(parent: &Path, name: &str) -> Result<File, Failure> {
    let path = parent.join(format!("{name}.lock"));
    let unusable = |error: std::io::Error| {
        Failure::Failed(format!(
            "cannot lock {} ({error}); choose a data directory with --data DIR",
            path.display()
        ))
    };
    fs::create_dir_all(parent).map_err(unusable)?;
    let file = File::create(&path).map_err(unusable)?;

    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::Failed(format!(
            "another `seawall run {name}` is running; stop it, or update it with `seawall deploy {name}`"
        ))),
        Err(TryLockError::Error(error)) => Err(unusable(error)),
    }
}

fn remove_last_run(directory: &Path, config: &Config) -> Result<(), Failure> {
    // Another command may have it as `--data`. An interrupted removal leaves no valid directory.
    let locks = data::check(directory).is_ok().then(|| lock_stopped(directory));
    let _locks = locks.transpose().map_err(Failure::Failed)?;

    // A run that was killed also leaves the groups without `keep_running`, which have to be named.
    let groups = config.operator.scaling.group.keys().map(|name| Some(name.as_str()));
    for group in std::iter::once(None).chain(groups) {
        stop_applications(directory, group).map_err(|error| {
            Failure::Failed(format!("cannot stop the instances of the last run: {error}"))
        })?;
    }
    fs::remove_dir_all(directory).map_err(|error| Failure::cannot_write(directory, error))
}
