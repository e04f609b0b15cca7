//! Small files that describe one copy of a data directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use seawall_net::file::{self, Durability};

use crate::files::sync_dir;

/// Backups leave this directory out, so a restored copy inherits none of the files.
pub(super) const DIRECTORY: &str = "backup";

pub(super) fn read(data: &Path, name: &str) -> Option<String> {
    fs::read_to_string(data.join(DIRECTORY).join(name)).ok()
}

pub(super) fn write(data: &Path, name: &str, text: &str) -> io::Result<()> {
    let directory = data.join(DIRECTORY);
    fs::create_dir_all(&directory)?;

    let path = directory.join(name);
    file::replace(&path, file::unique_temporary(&path)?, text, Durability::Durable)
}

pub(super) fn remove(data: &Path, name: &str) -> io::Result<()> {
    let directory = data.join(DIRECTORY);
    match fs::remove_file(directory.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.and_then(|()| sync_dir(&directory)),
    }
}
