//! File operations whose errors name the path.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::run::Failure;

/// Creates `dir`, or empties it if it exists.
pub(crate) fn empty_dir(dir: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::io("remove", dir)(error)),
        _ => fs::create_dir_all(dir).map_err(Failure::io("create", dir)),
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    fs::read(path).map_err(Failure::io("read", path))
}

/// Writes a file, and creates its parent directories.
pub(crate) fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Failure> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(Failure::io("create", parent))?;
    }
    fs::write(path, content).map_err(Failure::io("write", path))
}

/// Copies the content of a file, and creates the parent directories of `to`.
pub(crate) fn copy(from: impl AsRef<Path>, to: &Path) -> Result<(), Failure> {
    write(to, read(from.as_ref())?)
}
