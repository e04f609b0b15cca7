//! Reads rows of delimited text (RFC 4180 with any separator, or another [`Dialect`]).
//!
//! `csv_core` splits the fields. It is fed one line at a time, so that line numbers, line endings and the
//! length limit work as in every other format.

use std::borrow::Cow;

use csv_core::{ReadRecordResult, ReaderBuilder};

use super::dialect::{self, Dialect};
use super::layout::TableLayout;
use super::lines::Lines;
use super::{Error, LINE_MAX, Record, Source, normalize};

/// Splits lines into trimmed fields.
pub(crate) struct Splitter {
    /// A space stands for any run of white space, without quoting.
    pub(crate) separator: u8,
    dialect: Dialect,
    csv: csv_core::Reader,
    /// The fields of the current record, one after the other.
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Splitter {
    pub(crate) fn new(separator: u8) -> Splitter {
        let csv = ReaderBuilder::new().delimiter(separator).build();
        Splitter { separator, dialect: Dialect::Quoted, csv, bytes: Vec::new(), ends: Vec::new() }
    }

    /// Splits a single line. An open quote is closed at the end of the line.
    pub(crate) fn split_line(&mut self, line: &str) -> Vec<String> {
        let fields = self.push(line).or_else(|| self.push("\"")).unwrap_or_default();
        self.reset();
        fields
    }

    fn reset(&mut self) {
        self.csv.reset();
        self.bytes.clear();
        self.ends.clear();
    }

    /// Takes a line. Returns the record's fields, unless a quoted field continues on the next line.
    fn push(&mut self, line: &str) -> Option<Vec<String>> {
        if self.separator == b' ' {
            return Some(words(line));
        }
        if self.dialect != Dialect::Quoted {
            return Some(dialect::split(line, self.dialect));
        }
        let line = match self.bytes.is_empty() && self.ends.is_empty() {
            true => without_space_before_quotes(line, char::from(self.separator)),
            false => Cow::Borrowed(line),
        };
        let mut is_complete = false;
        for input in [line.as_bytes(), b"\n"].into_iter().filter(|input| !input.is_empty()) {
            let (written, ended) = (self.bytes.len(), self.ends.len());
            // Output is never longer than input, so neither buffer can fill up.
            self.bytes.resize(written + input.len() + 1, 0);
            self.ends.resize(ended + memchr::memchr_iter(self.separator, input).count() + 2, 0);
            let (result, _, bytes, ends) =
                self.csv.read_record(input, &mut self.bytes[written..], &mut self.ends[ended..]);
            self.bytes.truncate(written + bytes);
            self.ends.truncate(ended + ends);
            is_complete = result == ReadRecordResult::Record;
        }
        if !is_complete {
            return None;
        }
        let (text, mut start) = (String::from_utf8_lossy(&self.bytes), 0);
        let mut fields = Vec::with_capacity(self.ends.len());
        for end in &self.ends {
            fields.push(text.get(start..*end).unwrap_or_default().trim().to_owned());
            start = *end;
        }
        self.bytes.clear();
        self.ends.clear();
        Some(fields)
    }
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Users write `a, "b, c"`, but CSV honours a quote only directly after the separator.
fn without_space_before_quotes(line: &str, separator: char) -> Cow<'_, str> {
    if memchr::memchr(b'"', line.as_bytes()).is_none() || !line.contains(" \"") {
        return Cow::Borrowed(line);
    }
    let mut out = String::with_capacity(line.len());
    for (index, part) in line.split('"').enumerate() {
        let trimmed = part.trim_end_matches(' ');
        let precedes_field =
            index % 2 == 0 && (trimmed.ends_with(separator) || index == 0 && trimmed.is_empty());
        out.push_str(if precedes_field { trimmed } else { part });
        out.push('"');
    }
    out.pop();
    Cow::Owned(out)
}

/// One pass over the rows of a table.
pub(crate) struct Table {
    source: Source,
    lines: Lines,
    splitter: Splitter,
    layout: TableLayout,
    is_value: fn(&str) -> bool,
}

impl Table {
    pub(crate) fn new(
        source: &Source,
        layout: TableLayout,
        is_value: fn(&str) -> bool,
    ) -> Result<Table, Error> {
        let mut lines = Lines::new(source, LINE_MAX)?;
        if layout.dialect != Dialect::Quoted {
            lines = lines.split_at_lf_only();
        }

        let splitter = Splitter { dialect: layout.dialect, ..Splitter::new(layout.separator) };
        Ok(Table { source: source.clone(), lines, splitter, layout, is_value })
    }

    pub(crate) fn next(&mut self) -> Result<Option<Record>, Error> {
        let header = self.layout.header.clone();
        let width = header.names.len();
        while let Some((line, mut cells, is_terminated)) = self.next_fields()? {
            // A repeated header comes from concatenating two files.
            if cells.iter().all(String::is_empty) || cells == header.names {
                continue;
            }
            if is_total(&cells) {
                self.source.note(&format!("line {line}: skipped a row of totals"));
                continue;
            }
            let found = cells.len();
            // Empty fields may be left off the end of a row. A lone field is more likely a row with another separator,
            // and a short last line without a line end was probably cut off.
            let may_be_short = is_terminated && (found > 1 || !cells[0].contains([',', ';', '\t']));
            let named = header.names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
            if found > width || found < named && !may_be_short {
                let fix = match found > width {
                    true => "put quotes around a value that contains the separator",
                    false => "complete the row or remove it",
                };
                let message = format!("{found} fields, where {width} are expected; {fix}");
                return Err(Error::record(line, message));
            }
            cells.resize(width, String::new());
            return Ok(Some(Record { line, header, cells }));
        }
        Ok(None)
    }

    /// The line on which the next row begins, its fields, and whether it has a line end.
    fn next_fields(&mut self) -> Result<Option<(u64, Vec<String>, bool)>, Error> {
        let width = self.layout.header.names.len();
        loop {
            let Some(line) = self.lines.next()? else { return Ok(None) };
            if line.number < self.layout.first_line {
                continue;
            }

            if line.is_filler() {
                let Some(text) = line.text().ok().filter(|text| text.trim_start().starts_with('#')) else {
                    continue;
                };
                let fields = self.splitter.split_line(text);
                let has_value = fields.iter().any(|field| (self.is_value)(field));
                // A dump has no comments, and a comment does not follow an empty first field.
                let may_be_row = self.layout.keeps_hash_rows
                    || self.layout.dialect != Dialect::Quoted
                    || text.starts_with('\t') && has_value;
                if !(may_be_row && (fields.len() == width || has_value)) {
                    if has_value && !self.layout.allows_spaces {
                        self.source.note(&format!("line {}: skipped a row that begins with #", line.number));
                    }
                    continue;
                }
            }

            let text = line.text()?;
            let fields = match width == 1 && !text.trim_start().starts_with('"') {
                // With one column there is no separator, and a comma is part of the value.
                true => Some(vec![text.trim().to_owned()]),
                false => self.splitter.push(text),
            };
            let Some(mut fields) = fields else {
                let start = line.number;
                let first = text.to_owned();
                return self.rest_of_row(start, &first).map(Some);
            };
            // Files that separate with white space often mix tabs and spaces.
            if fields.len() != width && self.layout.allows_spaces && !text.contains([',', ';']) {
                fields = words(text);
            }
            return Ok(Some((line.number, fields, line.is_terminated)));
        }
    }

    /// Reads on from the line `first`, which ends inside a quoted field.
    fn rest_of_row(&mut self, start: u64, first: &str) -> Result<(u64, Vec<String>, bool), Error> {
        let separator = char::from(self.layout.separator);
        let is_value = self.is_value;
        let mut size = first.len();
        let mut quotes = first.matches('"').count();

        // The lines that an open quote has swallowed cannot be read again, so these errors are fatal.
        let unclosed = |detail: &str| {
            let message = format!("a quote is not closed{detail}; close it, or double it if it is text");
            Error::fatal(start, message)
        };
        loop {
            let Some(line) = self.lines.next()? else { return Err(unclosed("")) };
            let text = line.text().map_err(|error| Error::fatal(line.number, error.message))?;
            size += text.len() + 1;
            quotes += text.matches('"').count();
            if size > LINE_MAX {
                return Err(unclosed(&format!(" within {LINE_MAX} bytes")));
            }

            // Two stray quotes are valid syntax, and would turn the rows between them into one field.
            let mut columns = first.split(separator).zip(text.split(separator));
            if text.contains(separator)
                && columns.any(|(above, below)| is_value(above.trim()) && is_value(below.trim()))
            {
                if text.split(separator).count() >= self.layout.header.names.len() {
                    return Err(unclosed(&format!(" before line {}, which looks like a row", line.number)));
                }
                self.source
                    .note(&format!("line {}: read as part of the quoted value on line {start}", line.number));
            }

            if let Some(fields) = self.splitter.push(text) {
                // An odd count: the quote that ended the field was meant to open one in a later row.
                return match quotes % 2 {
                    0 => Ok((start, fields, line.is_terminated)),
                    _ => Err(unclosed("")),
                };
            }
        }
    }
}

/// Whether a row is a spreadsheet's totals row: a label, then only numbers and at least one empty cell.
fn is_total(cells: &[String]) -> bool {
    let mut filled = cells.iter().filter(|cell| !cell.is_empty());
    let is_label = |cell: &String| {
        cell.starts_with(['T', 't', 'S', 's', 'G', 'g'])
            && ["total", "totals", "sum", "subtotal", "grandtotal"].contains(&normalize(cell).as_str())
    };
    filled.next().is_some_and(is_label)
        && filled.all(|cell| cell.chars().all(|c| c.is_ascii_digit() || ".,- ".contains(c)))
        && (cells.len() == 2 || cells.iter().any(String::is_empty))
}
