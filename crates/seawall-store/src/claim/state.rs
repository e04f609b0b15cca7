//! Small files that describe one copy of a data directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use crate::files::sync_dir;

/// Backups leave this directory out, so a restored copy inherits none of the files.
pub(super) const DIRECTORY: &str = "backup";

pub(super) fn read(data: &Path, name: &str) -> Option<String> {
    fs::read_to_string(data.join(DIRECTORY).join(name)).ok()
}

pub(super) fn write(data: &Path, name: &str, text: &str) -> io::Result<()> {
    let directory = data.join(DIRECTORY);
    fs::create_dir_all(&directory)?;

    let id = seawall_net::random::hex_id().map_err(io::Error::other)?;
    let temporary = directory.join(format!("{id}.tmp"));
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, directory.join(name))?;
    sync_dir(&directory)
}

pub(super) fn remove(data: &Path, name: &str) -> io::Result<()> {
    let directory = data.join(DIRECTORY);
    match fs::remove_file(directory.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.and_then(|()| sync_dir(&directory)),
    }
}
