//! Restricts stored data to its owner, because it contains messages, tokens and keys.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;
use seawall_net::systems;

use crate::up::System;

const GROUP_AND_OTHERS: u32 = 0o077;

/// Makes every file and directory that this process creates from now on private to its owner, including those of
/// SQLite and the search index.
pub(crate) fn new_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Makes an existing data directory private. If it also holds other files (`--data .`), those and the directory itself
/// keep their permissions.
pub(crate) fn data_directory(data: &Path) -> io::Result<()> {
    let mut has_other_files = false;
    for entry in fs::read_dir(data)? {
        let entry = entry?;
        match entry.file_name().to_str() {
            Some("lost+found") => {}
            Some(name) if is_ours(name) => restrict_tree(&entry.path())?,
            _ => has_other_files = true,
        }
    }
    if has_other_files { Ok(()) } else { restrict(data, &fs::metadata(data)?) }
}

fn is_ours(name: &str) -> bool {
    let (stem, suffix) = name.split_at(name.find(['-', '.']).unwrap_or(name.len()));
    let is_system = System::ALL.iter().any(|system| system.name() == stem) || systems::of_set(stem).is_some();
    matches!(name, "format" | "agent" | "backup" | "discovery" | "witness" | "seawall.pid" | "reserve.tmp")
        || matches!(
            name,
            "registry-acl" | "registry-gossip" | "forgotten" | "installation.json" | "installation.lock"
        )
        || (is_system && suffix == ".not-restored")
        || (is_system && (suffix.is_empty() || suffix.contains(".db") || suffix.ends_with(".lock")))
}

/// Does not follow symbolic links.
fn restrict_tree(path: &Path) -> io::Result<()> {
    let walk = || {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| restrict_tree(&entry?.path()))?;
        }
        if metadata.is_symlink() { Ok(()) } else { restrict(path, &metadata) }
    };
    match walk() {
        // Another process on the same directory removed it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn restrict(path: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let mode = metadata.permissions().mode();
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
}
