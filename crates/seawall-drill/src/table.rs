//! Formats aligned tables for terminal reports.

/// Pads each column to its widest cell, with two spaces between columns and no trailing whitespace.
pub(crate) fn aligned(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns)
        .map(|c| rows.iter().filter_map(|row| row.get(c)).map(|cell| cell.chars().count()).max().unwrap_or(0))
        .collect();
    let mut text = String::new();
    for row in rows {
        let line: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        text.push_str("  ");
        text.push_str(line.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Formats a number with at most three decimals and no trailing zeros.
pub(crate) fn number(value: f64) -> String {
    if value.fract() == 0.0 {
        return format!("{value:.0}");
    }
    let text = format!("{value:.3}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The label for a measure, unit or error kind. Their names are keys of the JSON report, so they cannot change.
pub(crate) fn label(key: &str) -> &str {
    match key {
        "redirects not answered, spike" => "redirects failed, spike",
        "redirects not answered, calm" => "redirects failed, baseline",
        "redirects not answered" => "redirects failed",
        "reads not answered" => "reads failed",
        "redirect p99, calm" => "redirect p99, baseline",
        "redirect p99 at most 2x calm, after the flush" => "p99 within 2x baseline, after the flush",
        "redirect p99 at most 2x calm, after the loss" => "p99 within 2x baseline, after the loss",
        "reads of the store at a time, after the flush" => "concurrent store reads, after the flush",
        "reads of the store at a time, after the loss" => "concurrent store reads, after the loss",
        "refused without Retry-After" => "rejected without Retry-After",
        "lists answered again" => "list recovery",
        "age of the oldest lost (RPO)" => "age of the oldest lost write (RPO)",
        "unknown at the end" => "writes with an unknown outcome",
        "back from an outage" => "outage recovery",
        "registry back" => "registry recovery",
        "events doubled" => "events duplicated",
        "there twice" => "posts duplicated",
        "done twice" => "writes duplicated",
        "answers unlike the ledger" => "unexpected replies",
        "own writes not read" => "read-your-writes violations",
        "counts unlike lists" => "wrong list counts",
        "given up" => "abandoned",
        "keys contradicted" => "keys not linearizable",
        "watched index gone back" => "index regressions",
        "watchers left behind" => "lagging watchers",
        "old reads refused" => "stale reads failed",
        "expired by mistake" => "false evictions",
        "levels begun without cause" => "level flaps",
        "answers" => "responses",
        "led elsewhere" => "wrong redirect target",
        "nothing to ask again" => "no link to resend",
        "another code for the same key" => "different code for the same key",
        "a feed with nothing to read" => "empty feed",
        "a request that cannot be made" => "invalid request",
        other => other,
    }
}

pub(crate) fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.iter().map(|cell| (*cell).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_columns_without_trailing_whitespace() {
        let text = aligned(&[row(["measure", "unit", ""]), row(["lost", "writes", "x"])]);
        assert_eq!(text, "  measure  unit\n  lost     writes  x\n");
    }

    #[test]
    fn formats_numbers_without_trailing_zeros() {
        assert_eq!([number(30.0), number(0.25), number(1.0 / 3.0)], ["30", "0.25", "0.333"]);
    }
}
