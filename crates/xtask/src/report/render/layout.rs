//! The format of `layout.toml`. A *path* names a figure: its job, a slash, and its id.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::run::Failure;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Layout {
    pub table: BTreeMap<String, Table>,
    pub chart: BTreeMap<String, Chart>,
    pub drills: Vec<DrillGroup>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    /// The first column's header.
    pub title: Option<String>,
    pub rows: Vec<Entry>,
    /// A cell's path is its row's followed by its column's. Without columns, a row shows one figure with its target.
    #[serde(default)]
    pub columns: Vec<Entry>,
}

#[derive(Deserialize)]
pub(super) struct Entry {
    pub path: String,
    pub label: String,
    /// For a figure that does not name its own.
    #[serde(default)]
    pub baseline: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Chart {
    pub title: String,
    /// The grid lines of the logarithmic axis, ascending.
    pub ticks: Vec<f64>,
    pub rows: Vec<Entry>,
}

/// A drill belongs to the first group that has a prefix of its name.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DrillGroup {
    pub title: String,
    pub prefixes: Vec<String>,
}

impl Layout {
    pub(super) fn read() -> Result<Layout, Failure> {
        toml::from_str(include_str!("layout.toml"))
            .map_err(|error| Failure::new(format!("cannot parse layout.toml: {error}")))
    }

    /// The figure's row in a table of its job, whose name starts with the job's.
    pub(super) fn entry(&self, job: &str, id: &str) -> Option<&Entry> {
        let path = format!("{job}/{id}");
        let tables =
            self.table.iter().filter(|(name, table)| name.starts_with(job) && table.columns.is_empty());
        tables.flat_map(|(_, table)| &table.rows).find(|row| row.path == path)
    }
}
