//! Escapes untrusted text for terminal output, so that it cannot move the cursor, change the title or hide
//! itself.

use serde::Serialize;
use serde_json::Value;

use crate::exit::Failure;
use crate::output;

/// Escapes every character that a terminal would interpret. Newlines and tabs are escaped too, so the result
/// is one line.
pub(super) fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) { out.extend(c.escape_default()) } else { out.push(c) }
    }
    out
}

/// Serializes `value` as one line. JSON allows raw DEL, C1 controls and bidirectional controls, which
/// terminals interpret; escaping them does not change the value.
pub(super) fn json(value: &Value) -> String {
    escape_json(&value.to_string())
}

/// Like [`json`], for a line that is JSON already.
pub(super) fn escape_json(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) { out.push_str(&format!("\\u{:04x}", u32::from(c))) } else { out.push(c) }
    }
    out
}

/// Matches C0 and C1 controls, bidirectional controls, and Unicode line and paragraph separators.
fn needs_escape(c: char) -> bool {
    let is_bidi =
        matches!(c, '\u{200e}' | '\u{200f}' | '\u{061c}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || is_bidi || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Aligns the columns, and escapes the cells.
pub(super) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows = rows.into_iter().map(|row| row.map(|cell| escape(&cell)));
    let rows: Vec<[String; N]> = std::iter::once(header.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let pad = |(cell, width): (&String, usize)| cell.clone() + &" ".repeat(width - cell.chars().count());
        row.iter().zip(widths).map(pad).collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Prints `value` as JSON if `as_json` is set, otherwise as formatted by `text`.
pub(super) fn print(
    as_json: bool,
    value: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    let line = if as_json { json(&serde_json::to_value(value).map_err(Failure::internal)?) } else { text() };
    print_line(&line).map(drop)
}

/// Like [`write_stdout`], with a newline appended.
pub(super) fn print_line(text: &str) -> Result<bool, Failure> {
    write_stdout(format!("{text}\n").as_bytes())
}

/// Writes and flushes. Returns false if the pipe is closed, as with `| head`.
pub(super) fn write_stdout(bytes: &[u8]) -> Result<bool, Failure> {
    output::write_stdout(bytes).map_err(|error| output::failure(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape("a\x1b[2Jb\u{9b}31m\rc\nd\te\x07"), r"a\u{1b}[2Jb\u{9b}31m\rc\nd\te\u{7}");
        assert_eq!(escape("pay\u{202e}llun"), r"pay\u{202e}llun");
        assert_eq!(escape("Grüße, 波止場 🌊 \\n"), "Grüße, 波止場 🌊 \\n");
    }

    #[test]
    fn escaped_json_round_trips() {
        let value = Value::String("a\x1b\u{9b}\u{7f}\u{2028}\n\"é".into());
        let text = json(&value);
        assert!(!text.chars().any(needs_escape), "{text}");
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), value);
    }
}
