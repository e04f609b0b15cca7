//! Finds the systems. Each declares itself in its manifest, under `[package.metadata.system]`.

use toml::{Table, Value};

use super::tree::Tree;

/// The manifest of a system, for the rules' tests.
#[cfg(test)]
pub(super) const MANIFEST: &str = "[package.metadata.system]\nstores-data = true\n";

pub(super) struct System<'a> {
    pub(super) krate: &'a str,
    /// If so, only its `storage` module knows the format.
    pub(super) stores_data: bool,
}

pub(super) fn all(tree: &Tree) -> impl Iterator<Item = System<'_>> {
    tree.manifests().filter_map(move |(krate, _)| find(tree, krate))
}

pub(super) fn find<'a>(tree: &Tree, krate: &'a str) -> Option<System<'a>> {
    let manifest: Table = tree.text(&format!("crates/{krate}/Cargo.toml")).parse().ok()?;
    let system = manifest.get("package")?.get("metadata")?.get("system")?;
    let stores_data = system.get("stores-data").and_then(Value::as_bool)?;
    Some(System { krate, stores_data })
}
