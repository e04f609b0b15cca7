//! Distinguishes a plain list of URLs from a table without a header.
//!
//! A URL may contain commas and semicolons, so `https://example.org/spring,spring` is valid as either.
//! Reading a table as a list would create links to whole rows, so a file that looks like a table is rejected
//! unless `--columns` is given.

use seawall_input::lines::Lines;
use seawall_input::{Error, LINE_MAX, Source, quote};

/// Separators that may also be part of a URL.
const SEPARATORS: [char; 4] = [',', ';', '|', ' '];

/// Whether a cell begins like a web address.
pub(super) fn is_url(cell: &str) -> bool {
    ["http://", "https://", "www."]
        .iter()
        .any(|start| cell.get(..start.len()).is_some_and(|found| found.eq_ignore_ascii_case(start)))
}

/// Fails if a file without a header looks like a table.
pub(super) fn check(source: &Source) -> Result<(), Error> {
    let table_error = |line: u64, text: &str| {
        let fix = "add a header such as url,code, or name the columns in order with --columns url,code \
                   (- skips one); --columns url reads each line as one URL";
        let text = quote(text);
        Error::fatal(line, format!("{text} looks like several columns, but no header names them; {fix}"))
    };
    let mut lines = Lines::new(source, LINE_MAX)?;
    let (mut urls, mut suspects, mut first_suspect, mut has_space) = (0_u64, 0_u64, None, false);
    while let Some((line, text)) = lines.next_text()? {
        if has_columns(&text) {
            return Err(table_error(line, &text));
        }
        urls += u64::from(text.contains("://"));
        if !is_url(&text) {
            continue;
        }
        if may_have_columns(&text) {
            suspects += 1;
            first_suspect.get_or_insert((line, text.clone()));
        }
        if text.contains(' ') && !std::mem::replace(&mut has_space, true) {
            source.note(&format!("line {line}: a space within a line is kept as part of the URL"));
        }
    }
    let Some((line, text)) = first_suspect else { return Ok(()) };
    // One line alone is evidence only if the separator is not in the query.
    let is_evidence = urls > 1 || before_query(&text).contains(SEPARATORS) || text.contains(' ');
    if is_evidence && suspects * 2 > urls {
        return Err(table_error(line, &text));
    }
    source.note(&format!("line {line}: {} is read as one URL; --columns splits lines", quote(&text)));
    Ok(())
}

/// Looks for signs that rule out a single URL: a tab, a quoted field next to another, or a field before the
/// URL.
fn has_columns(line: &str) -> bool {
    let has_field_before = !is_url(line.trim_start_matches('"'))
        && line.split([',', ';', '|']).skip(1).any(|field| is_url(field.trim_start_matches([' ', '"'])));
    let has_quoted_field =
        line.starts_with('"') && ["\",", "\";", "\"|"].iter().any(|end| line.contains(end));
    let has_second_url = is_url(line) && line.split(' ').skip(1).any(is_url);
    line.contains('\t') && line.contains("://") || has_field_before || has_quoted_field || has_second_url
}

/// Whether what follows the first separator could be a cell, and not more of the URL's own syntax.
fn may_have_columns(line: &str) -> bool {
    let Some(at) = line.find(SEPARATORS) else { return false };
    let next = line[at + 1..].split(SEPARATORS).next().unwrap_or_default();
    let is_coordinate = line[..at].ends_with(|c: char| c.is_ascii_digit())
        && next.contains('.')
        && next.parse::<f64>().is_ok();
    let is_date = next.starts_with(|c: char| c.is_ascii_digit()) && next.matches('/').count() == 2;
    is_url(next) || is_date || !is_coordinate && !next.contains(['=', '&', '/', '?', '%'])
}

fn before_query(url: &str) -> &str {
    url.split(['?', '#']).next().unwrap_or(url)
}
