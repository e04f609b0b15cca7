//! Generates parts of the repository from the results file.
//!
//! A page asks for a block with the lines `<!-- report: NAME -->` and `<!-- /report -->`. `layout.toml` says which
//! figures each table and chart has. Rendering is a pure function of the tree, so `tidy` can repeat it and compare.

mod chart;
mod costs;
mod drills;
mod format;
mod layout;
mod summary;
mod tables;
#[cfg(test)]
mod tests;

use std::path::Path;

use self::layout::Layout;
use super::results::{self, Kind, Results};
use crate::files;
use crate::run::Failure;
use crate::tidy::tree::{Problem, Tree};

const BEGIN: &str = "<!-- report: ";
const END: &str = "<!-- /report -->";

pub(super) fn write() -> Result<(), Failure> {
    for (path, text) in changes(&Tree::read()?)? {
        files::write(Path::new(&path), text)?;
        println!("wrote {path}");
    }
    Ok(())
}

/// A `tidy` rule: generated parts must match the results file.
pub(crate) fn out_of_date(tree: &Tree) -> Vec<Problem> {
    let message = "a generated part is out of date: run `cargo xtask report --render`";
    match changes(tree) {
        Ok(changes) => changes.iter().map(|(path, _)| Problem::in_file(path, message)).collect(),
        Err(failure) => vec![Problem::in_file(results::FILE, failure.message)],
    }
}

/// The path and new content of each file that differs from what the results give.
fn changes(tree: &Tree) -> Result<Vec<(String, String)>, Failure> {
    let results = Results::parse(tree.text(results::FILE).as_bytes())?;
    let layout = Layout::read()?;
    let mut files = vec![(costs::FILE.to_owned(), costs::source(&results, tree.text(costs::FILE))?)];
    for (name, chart) in &layout.chart {
        files.push((format!("docs/images/{name}.svg"), chart::svg(chart, &results)));
    }
    for (path, text) in tree.with_suffix(".md").filter(|(_, text)| text.contains(BEGIN)) {
        files.push((path.to_owned(), fill(path, text, &layout, &results)?));
    }
    files.retain(|(path, text)| tree.text(path) != text);
    Ok(files)
}

fn fill(path: &str, page: &str, layout: &Layout, results: &Results) -> Result<String, Failure> {
    let mut filled = String::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        filled += &format!("{line}\n");
        let Some(name) = line.strip_prefix(BEGIN).and_then(|rest| rest.strip_suffix(" -->")) else {
            continue;
        };
        // Otherwise the prose up to the next block's end would be deleted.
        if lines.find(|line| *line == END || line.starts_with(BEGIN)) != Some(END) {
            return Err(Failure::new(format!("{path}: block `{name}` does not end with `{END}`")));
        }
        let block = block(name, layout, results)
            .ok_or_else(|| Failure::new(format!("{path}: unknown block `{name}`")))?;
        filled += &format!("\n{}\n\n{END}\n", block.trim_end());
    }
    Ok(filled)
}

fn block(name: &str, layout: &Layout, results: &Results) -> Option<String> {
    Some(match name {
        "build" => tables::build(results),
        "benchmark-misses" => tables::misses(Kind::Benchmark, layout, results),
        "drill-misses" => tables::misses(Kind::Drill, layout, results),
        "drills" => drills::tables(&layout.drills, results),
        "projections" => costs::projections(results),
        _ => tables::table(layout.table.get(name)?, results),
    })
}
