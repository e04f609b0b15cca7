//! Importing nginx's configuration.

mod differential;
mod reading;
mod settings;

use std::fs;
use std::path::Path;

use seawall_balancer::import::{self, Import, Severity};
use tempfile::TempDir;

fn write(dir: &Path, name: &str, text: &str) {
    let file = dir.join(name);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        write(dir.path(), name, text);
    }
    dir
}

/// Imports a file whose result must be valid.
fn import_file(dir: &TempDir, name: &str) -> Import {
    let imported = import::nginx(&dir.path().join(name), dir.path()).unwrap();
    assert_eq!(imported.problems, [""; 0], "{}", imported.toml);
    imported
}

/// The keys of `[balancer]`.
fn section(imported: &Import) -> String {
    let file: toml::Table = toml::from_str(&imported.toml).unwrap();
    toml::to_string(file["balancer"].as_table().unwrap()).unwrap()
}

/// `FILE:LINE` of the notes of one severity, without the directory.
fn places(imported: &Import, severity: Severity) -> Vec<&str> {
    let notes = imported.notes.iter().filter(|note| note.severity == severity);
    let mut places: Vec<&str> = notes.map(|note| note.place.rsplit('/').next().unwrap()).collect();
    places.dedup();
    places
}
