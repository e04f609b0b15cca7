//! Why a data directory refuses its storage, each with the command that resolves it.

use std::io;
use std::path::{Path, PathBuf};

use super::Refusal;
use crate::error::OpenError;

/// The record of an installation cannot be used, or does not match what was found.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InstallationError {
    #[error("cannot use {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the installation's record in {place} is damaged; restore it from a backup")]
    Damaged {
        place: String,
        #[source]
        source: serde_json::Error,
    },
    #[error(transparent)]
    Mismatch(#[from] Refusal),
    #[error("cannot make an id")]
    Random(#[source] io::Error),
    #[error(
        "{} is missing or empty, but has held data of {set}; put it back, use `seawall restore`, or {}",
        data.join(file).display(), forget(set, data)
    )]
    MissingFile { data: PathBuf, set: String, file: String },
    #[error(
        "{} has used {set} before, but {databases} has none of its shards; correct store.url, restore the database, or {}",
        data.display(), forget(set, data)
    )]
    EmptyDatabase { data: PathBuf, set: String, databases: String },
    #[error(
        "store.url names {databases}, but the data of {set} is in SQLite files in {}; remove store.url until `seawall \
         store move` has moved it, or {}",
        data.display(), forget(set, data)
    )]
    InFiles { data: PathBuf, set: String, databases: String },
    #[error(
        "store.url is not set, but {} keeps the data of {set} in PostgreSQL; set store.url, or {}",
        data.display(), forget(set, data)
    )]
    InDatabase { data: PathBuf, set: String },
    #[error(
        "{dir} is a restored copy, and found other processes using its database; if it is meant to change the data in \
         {databases}, run `seawall installation rejoin --data {dir}`",
        dir = data.display()
    )]
    DatabaseInUse { data: PathBuf, databases: String },
    #[error(
        "{dir} is a restored copy of {original}, which still exists; if it is meant to change the data in {databases}, \
         run `seawall installation rejoin --data {dir}`",
        dir = data.display()
    )]
    OriginalExists { data: PathBuf, original: String, databases: String },
    #[error("the data is in {databases}, which an opened backup does not connect to")]
    Isolated { databases: String },
    #[error(transparent)]
    Shard(#[from] OpenError),
}

fn forget(set: &str, data: &Path) -> String {
    format!("start without that data after `seawall installation forget {set} --data {}`", data.display())
}

impl InstallationError {
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> InstallationError {
        move |source| InstallationError::File { path: path.to_owned(), source }
    }
}

impl From<InstallationError> for OpenError {
    fn from(error: InstallationError) -> OpenError {
        match error {
            InstallationError::Shard(error) => error,
            other => OpenError::Installation(Box::new(other)),
        }
    }
}
