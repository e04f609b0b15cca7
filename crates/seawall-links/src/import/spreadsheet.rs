//! Writes links as CSV that spreadsheets show as text and that imports to the same links.

use serde::Serialize;

use super::properties::split_tags;
use crate::api::Link;

/// Values that database dumps and spreadsheets write for an empty cell.
const PLACEHOLDERS: [&str; 5] = ["NULL", "\\N", "N/A", "-", "0000-00-00 00:00:00"];

/// The first line. Without the byte order mark, Excel would read the file as Windows-1252.
pub const CSV_HEADER: &str = "\u{feff}code,short_url,url,created_at,domain,title,tags,state,disabled,not_before,\
                              expires_at,max_visits,visits_left,has_password,redirect_status,forward_query,rules,review,clicks";

/// One line of CSV, without its line end.
#[must_use]
pub fn csv_row(link: &Link) -> String {
    fn json(value: &impl Serialize) -> String {
        serde_json::to_string(value)
            .ok()
            .filter(|json| !["null", "[]"].contains(&json.as_str()))
            .unwrap_or_default()
    }
    let tags = Some(link.tags.join(",")).filter(|joined| split_tags(joined) == link.tags);
    let cells = [
        as_text(&link.code),
        link.short_url.clone(),
        as_text(&link.url),
        link.created_at.clone(),
        as_text(link.domain.as_deref().unwrap_or_default()),
        as_text(link.title.as_deref().unwrap_or_default()),
        as_text(&tags.unwrap_or_else(|| json(&link.tags))),
        link.state.to_string(),
        json(&link.disabled),
        link.not_before.clone().unwrap_or_default(),
        link.expires_at.clone().unwrap_or_default(),
        json(&link.max_visits),
        json(&link.visits_left),
        json(&link.has_password),
        json(&link.redirect_status),
        json(&link.forward_query),
        json(&link.rules),
        json(&link.review),
        json(&link.clicks),
    ];
    cells.map(quote_cell).join(",")
}

/// Unlike the `csv` crate, this also quotes semicolons and tabs. A spreadsheet may split at them, and would then read
/// the rest of the cell as a formula.
pub(crate) fn quote_cell(cell: String) -> String {
    if cell.contains([',', ';', '"', '\t', '\n', '\r']) {
        format!("\"{}\"", cell.replace('"', "\"\""))
    } else {
        cell
    }
}

/// Marks a cell as text with an apostrophe if it would otherwise be a formula, a number, a date, a boolean or empty.
fn as_text(cell: &str) -> String {
    if needs_mark(cell) { format!("'{cell}") } else { cell.to_owned() }
}

/// The value of a table's cell: the reverse of [`as_text`]. `None` for a placeholder.
pub(super) fn cell_value(cell: &str) -> Option<&str> {
    let unmarked = cell.strip_prefix('\'').filter(|rest| needs_mark(rest));
    unmarked.or((!PLACEHOLDERS.contains(&cell)).then_some(cell))
}

fn needs_mark(cell: &str) -> bool {
    let cell = cell.trim_start_matches('\'');
    let is_numeric = cell.contains(|c: char| c.is_ascii_digit())
        && cell.chars().all(|c| c.is_ascii_digit() || " .,:/%()$+-eE".contains(c));
    cell.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
        || is_numeric
        || PLACEHOLDERS.contains(&cell)
        || ["true", "false"].iter().any(|boolean| cell.eq_ignore_ascii_case(boolean))
}
