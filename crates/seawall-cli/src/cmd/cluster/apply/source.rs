//! Reads and copies the files of the operator's directory.

use std::fs;
use std::path::Path;

use seawall_deploy::directory;

use super::role::Files;
use crate::exit::Failure;

/// The host's shell holds a file in memory. A larger one, such as a database of locations, needs an absolute path.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Whether a host's record, which has a line of words for each file, can hold the name.
pub(super) fn is_plain(name: &str) -> bool {
    !name.starts_with(['.', '-']) && name.chars().all(is_name_char)
}

pub(super) fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-+@".contains(c)
}

pub(super) fn read_file(file: &Path) -> Result<Vec<u8>, Failure> {
    let metadata = fs::metadata(file).map_err(|error| Failure::cannot_read(file, error))?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        let reason =
            format!("only files of up to {FILE_BYTES_MAX} bytes are sent; put it on the hosts yourself");
        return Err(Failure::cannot_read(file, reason));
    }
    fs::read(file).map_err(|error| Failure::cannot_read(file, error))
}

/// Leaves out subdirectories, hidden files and editors' backups.
pub(super) fn read_dir(dir: &Path) -> Result<Files, Failure> {
    let mut files = Files::new();
    for entry in fs::read_dir(dir).map_err(|error| Failure::cannot_read(dir, error))? {
        let entry = entry.map_err(|error| Failure::cannot_read(dir, error))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() || name.starts_with(['.', '#']) || name.ends_with('~') {
            continue;
        }
        if !is_plain(&name) {
            return Err(Failure::cannot_read(
                dir,
                format!("rename {name:?} to letters, digits and . _ - + @"),
            ));
        }
        files.insert(name, read_file(&entry.path())?);
    }
    Ok(files)
}

/// Writes a temporary copy, which needs no sync.
pub(super) fn write_dir(dir: &Path, files: &Files) -> Result<(), Failure> {
    directory::create(dir)?;
    let written = files.iter().try_for_each(|(name, contents)| fs::write(dir.join(name), contents));
    written.map_err(|error| Failure::cannot_write(dir, error))
}
