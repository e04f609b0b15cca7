//! The user's request to take locations over: a random id in the data directory, which each location honours once.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Backups leave this directory out, so a restored copy inherits no request.
const DIRECTORY: &str = "backup";
const FILE: &str = "take-over";

/// Lets the processes on `data` take their installation's locations from any other copy, at their next attempt.
pub fn request_take_over(data: &Path) -> io::Result<()> {
    let id = seawall_net::random::hex_id().map_err(io::Error::other)?;
    let directory = data.join(DIRECTORY);
    fs::create_dir_all(&directory)?;

    let temporary = directory.join(format!("{id}.tmp"));
    let mut file = File::create(&temporary)?;
    file.write_all(id.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, directory.join(FILE))?;
    File::open(directory)?.sync_all()
}

/// The id of the latest request.
pub(super) fn requested(data: &Path) -> Option<String> {
    fs::read_to_string(data.join(DIRECTORY).join(FILE)).ok()
}
