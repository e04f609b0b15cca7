//! The pairs of events that overlapped, by their recorded times rather than by the schedule.

use std::collections::{BTreeMap, BTreeSet};

use super::played;
use crate::scenario::chaos::draw;
use crate::scenario::chaos::record::Run;
use crate::scenario::chaos::schedule::{Kind, Topology};

/// A triangle with a row and a column for each kind. Pairs that are never drawn stay blank.
pub(super) fn table(topology: Topology, runs: &[&Run]) -> String {
    let counts = count(runs);
    let possible = BTreeSet::from_iter(draw::pairs(topology).into_iter().map(key));
    let seen = possible.iter().filter(|pair| counts.contains_key(*pair)).count();
    let mut table = format!(
        "<h3>{topology}: {seen} of {} pairs</h3><div class=scroll tabindex=0><table class=pairs>",
        possible.len()
    );

    let kinds = draw::kinds(topology);
    for (index, row) in kinds.iter().enumerate() {
        table += &format!("<tr><th>{}", row.name());
        for pair in kinds[..=index].iter().map(|column| key([*row, *column])) {
            match counts.get(&pair) {
                Some(count) => table += &format!("<td class=seen>{count}"),
                None if possible.contains(&pair) => table += "<td class=unseen>",
                None => table += "<td>",
            }
        }
    }
    table += "<tfoot><tr><th>";
    table.extend(kinds.iter().map(|kind| format!("<th><span>{}</span>", kind.name())));
    table + "</table></div>\n"
}

fn count(runs: &[&Run]) -> BTreeMap<BTreeSet<String>, usize> {
    let mut counts = BTreeMap::new();
    for run in runs {
        for (index, a) in played(run).enumerate() {
            for b in played(run).take(index).filter(|b| a.span.overlaps(b.span)) {
                *counts.entry(key([a.event.kind, b.event.kind])).or_default() += 1;
            }
        }
    }
    counts
}

fn key(pair: [Kind; 2]) -> BTreeSet<String> {
    pair.map(Kind::name).into()
}
