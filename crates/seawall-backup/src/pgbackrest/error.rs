//! Why an operation on PostgreSQL's backups failed.

use std::io;
use std::path::{Path, PathBuf};

use seawall_policy::Wall;

/// Why an operation on PostgreSQL's backups failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("{0}")]
    Config(String),
    #[error("{program} is not installed; on Debian: apt-get install {package}")]
    NotInstalled { program: String, package: String },
    #[error("cannot {operation} {path}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A program exited with an error.
    #[error("{command} failed: {message}")]
    Failed { command: String, message: String },
    #[error("cannot understand the output of {command}: {reason}")]
    Output { command: &'static str, reason: String },
    #[error("{0} belongs to another user; run this as that user (usually postgres) or as root")]
    WrongUser(PathBuf),
    #[error("PostgreSQL is not running in {0} (backup.postgres.data_dir)")]
    NotRunning(PathBuf),
    #[error("this server is a standby; back up on the primary's host")]
    Standby,
    #[error("the server does not archive its WAL as [backup] says; run `seawall backup setup`")]
    NotSetUp,
    #[error(
        "{0}. A rehearsal needs no `backup setup`. If this server replaces that one, stop that one or pass --take-over"
    )]
    OriginalRuns(String),
    #[error(
        "this server is on timeline {own}, and timeline {tip} has taken the backups over; stop this server, or take \
         them back with `seawall backup setup --take-over`"
    )]
    Superseded { own: u32, tip: u32 },
    #[error(
        "two servers have archived side by side: timeline {rival} got backup {backup} after timeline {tip} had begun; \
         run `seawall backup setup --take-over` on the one to keep, or pass --timeline {rival} or --timeline {tip} to \
         `seawall restore`"
    )]
    Contested { tip: u32, rival: u32, backup: String },
    #[error("no PostgreSQL backup leads to timeline {0}")]
    UnknownTimeline(u32),
    #[error(
        "an earlier backup is dated after this host's clock, and pgBackRest takes none until then; correct the clock, \
         or choose a new backup.postgres.stanza and run `seawall backup setup`"
    )]
    ClockBehind,
    #[error("the database's user cannot write to {directory}; as root, run: {remedy}")]
    NoAccess { directory: PathBuf, remedy: String },
    #[error("{0}")]
    Setup(String),
    #[error("cannot read the PostgreSQL backups: {0}")]
    Repository(String),
    #[error("there is no PostgreSQL backup yet; run `seawall backup setup`, then `seawall backup run`")]
    NoBackup,
    #[error("there is no PostgreSQL backup {0}; see `seawall backup list`")]
    UnknownBackup(String),
    #[error(
        "{until} is before {earliest}, the earliest time that PostgreSQL can be restored to; `seawall backup \
         list` shows older backups to restore with --snapshot"
    )]
    TooEarly { until: Wall, earliest: Wall },
    #[error("WAL segment {0} is missing or damaged; only times before it can be restored, with --until")]
    MissingWal(String),
    #[error(
        "recovery did not reach {until}: the archive has no later commit{}; if the server still runs, call \
         pg_switch_wal() there or wait for archive_timeout, and try again; otherwise choose an earlier time, or omit \
         --until",
        last.as_ref().map_or(String::new(), |last| format!(" (the last is at {last})"))
    )]
    NotReached { until: Wall, last: Option<String> },
    #[error("{0} is not empty; restore into an empty directory")]
    NotEmpty(PathBuf),
    #[error("{0} was written by a newer build; use a newer seawall")]
    TooNew(String),
    #[error("another verification is running in {0}")]
    Busy(PathBuf),
    /// The process is shutting down.
    #[error("interrupted")]
    Stopped,
}

impl Error {
    /// Whether another process on this host has a lock that the operation needs.
    pub(super) fn is_locked(&self) -> bool {
        match self {
            Error::Failed { message, .. } => {
                message.contains("unable to acquire lock") && message.contains("another pgBackRest process")
            }
            other => matches!(other, Error::Busy(_)),
        }
    }

    pub(super) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { operation, path: path.to_owned(), source }
    }
}
