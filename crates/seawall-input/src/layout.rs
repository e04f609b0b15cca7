//! Detects from the first lines whether a file is JSON or a table, and locates the table's header.

use std::rc::Rc;

use super::dialect::{self, Dialect};
use super::json::{self, JsonRecords, JsonValues};
use super::lines::Lines;
use super::table::{Splitter, Table};
use super::{Error, ErrorKind, Header, LINE_MAX, Record, Source, normalize, quote};

/// Maximum non-empty lines searched for the header.
const PREAMBLE_MAX: usize = 50;
/// Maximum lines searched including blank lines and comments, once any content has been seen.
const PREAMBLE_LINES_MAX: u64 = 10_000;
/// Field separators, in order of preference. A space stands for any run of white space.
const SEPARATORS: [u8; 5] = *b"\t;,| ";

/// A command's description of its input files.
pub struct Schema<'a> {
    /// Whether the command reads a column with this normalized name.
    pub is_column: &'a dyn Fn(&str) -> bool,
    /// Whether a cell is a data value that cannot be a column name, such as a URL or a number.
    pub is_value: fn(&str) -> bool,
    /// Whether fields may be separated by spaces.
    pub allows_spaces: bool,
}

pub enum Layout {
    Json(json::Framing),
    Table(TableLayout),
    /// No line names a known column.
    Headerless(Preamble),
    /// Nothing but blank lines and comments.
    Empty,
}

/// Where a table's rows are and how they are split.
#[derive(Clone)]
pub struct TableLayout {
    pub header: Rc<Header>,
    pub separator: u8,
    pub(crate) dialect: Dialect,
    /// The first line that may be a row.
    pub(crate) first_line: u64,
    pub(crate) allows_spaces: bool,
    /// Whether a full row that begins with `#` is data instead of a comment.
    pub keeps_hash_rows: bool,
}

impl TableLayout {
    /// Recognises a database dump, which quotes nothing. This takes a pass over a tab-separated file.
    pub fn detect_dialect(&mut self, source: &Source, schema: &Schema<'_>) -> Result<(), Error> {
        self.dialect = dialect::detect(source, self, schema)?;
        Ok(())
    }

    /// A file in which every line is one value.
    pub fn single_column(name: &str) -> TableLayout {
        let header = Rc::new(Header::new(1, vec![name.to_owned()]));
        TableLayout {
            header,
            separator: b'\t',
            first_line: 1,
            allows_spaces: false,
            dialect: Dialect::Quoted,
            keeps_hash_rows: false,
        }
    }
}

/// The first lines of a file that have content.
pub struct Preamble {
    /// Each line with its line number.
    pub lines: Vec<(u64, String)>,
    separators: Vec<u8>,
}

impl Layout {
    pub fn detect(source: &Source, schema: &Schema<'_>) -> Result<Layout, Error> {
        if let Some(framing) = json::detect(source, LINE_MAX, schema.is_column)? {
            return Ok(Layout::Json(framing));
        }
        let preamble = Preamble::read(source, schema)?;
        let mut splitters: Vec<_> = preamble.separators.iter().map(|s| Splitter::new(*s)).collect();
        // Title rows precede the header and may contain a column name by chance, so pick the line with the
        // most known names.
        let mut best: Option<((usize, usize), u8, Header)> = None;
        let mut row_width = None;
        for (number, text) in &preamble.lines {
            let splits: Vec<_> = splitters.iter_mut().map(|s| (s.separator, s.split_line(text))).collect();
            let values = |cells: &[String]| cells.iter().filter(|cell| (schema.is_value)(cell)).count();
            // A title may contain a value too. A data row contains only values, or follows a header.
            let is_row = |(separator, cells): &(u8, Vec<String>)| match (&best, values(cells)) {
                (_, 0) => false,
                (Some((_, chosen, _)), _) if chosen == separator => true,
                (_, values) => values == cells.len(),
            };
            if splits.iter().any(is_row) {
                row_width = splits.iter().map(|(_, cells)| cells.len()).max();
                break;
            }
            for (separator, cells) in splits.into_iter().filter(|(_, cells)| values(cells) == 0) {
                let known = cells.iter().filter(|cell| (schema.is_column)(&normalize(cell))).count();
                // On a tie, more fields win: `url,` is two columns. Spaces are the last resort.
                let score = (known, if separator == b' ' { 0 } else { cells.len() });
                if known > 0 && best.as_ref().is_none_or(|(best, ..)| score > *best) {
                    best = Some((score, separator, Header::new(*number, cells)));
                }
            }
        }
        // Names may contain spaces themselves: "source target unix time" does not describe four columns.
        let best = best.filter(|(_, separator, header)| {
            *separator != b' ' || row_width.is_none_or(|width| width == header.names.len())
        });
        let Some((_, separator, header)) = best else {
            let preamble = Preamble::rows(source, schema)?;
            return Ok(if preamble.lines.is_empty() { Layout::Empty } else { Layout::Headerless(preamble) });
        };
        if let Some((first, _)) = preamble.lines.first().filter(|(first, _)| *first < header.line) {
            source
                .note(&format!("the header is on line {}; skipped the text from line {first}", header.line));
        }
        Ok(Layout::Table(TableLayout {
            first_line: header.line + 1,
            header: Rc::new(header),
            separator,
            allows_spaces: schema.allows_spaces,
            dialect: Dialect::Quoted,
            keeps_hash_rows: false,
        }))
    }

    /// Returns the layout for columns named by position. Every line is a row, except that a first line
    /// without any value is treated as a header.
    pub fn named(source: &Source, schema: &Schema<'_>, names: &[String]) -> Result<Layout, Error> {
        let preamble = Preamble::rows(source, &Schema { allows_spaces: true, ..*schema })?;
        let Some((number, text)) = preamble.lines.first() else { return Ok(Layout::Empty) };
        let table = preamble.table(source, schema, names).ok_or_else(|| {
            let message =
                format!("{} does not have the {} fields that --columns names", quote(text), names.len());
            Error::fatal(*number, message)
        })?;
        Ok(Layout::Table(table))
    }

    /// Starts a pass over the records. A headerless file has none until its columns are named.
    pub fn records<'a>(&self, source: &Source, schema: &Schema<'a>) -> Result<Records<'a>, Error> {
        Ok(Records(match self {
            Layout::Json(framing) => {
                Reader::Json(JsonRecords::new(JsonValues::new(source, *framing, LINE_MAX, schema.is_column)?))
            }
            Layout::Table(layout) => {
                Reader::Table(Box::new(Table::new(source, layout.clone(), schema.is_value)?))
            }
            Layout::Headerless(_) | Layout::Empty => Reader::None,
        }))
    }
}

impl Preamble {
    fn read(source: &Source, schema: &Schema<'_>) -> Result<Preamble, Error> {
        let mut separators = SEPARATORS.to_vec();
        separators.retain(|separator| *separator != b' ' || schema.allows_spaces);
        let (mut input, mut lines) = (Lines::new(source, LINE_MAX)?, Vec::new());
        while lines.len() < PREAMBLE_MAX {
            let line = match input.next() {
                Ok(Some(line)) if line.number > PREAMBLE_LINES_MAX && !lines.is_empty() => break,
                Ok(Some(line)) => line,
                // The pass over the rows reports it.
                Err(error) if error.kind != ErrorKind::Fatal && !lines.is_empty() => break,
                Err(error) => return Err(error),
                Ok(None) => break,
            };
            let text = match line.text() {
                Ok(text) => text,
                Err(_) if line.is_filler() || !lines.is_empty() => continue,
                Err(error) => return Err(error),
            };
            match text.trim_matches('"').as_bytes() {
                // Excel's way to state the separator.
                [b's', b'e', b'p', b'=', separator] if lines.is_empty() => separators = vec![*separator],
                bytes if is_number_sign_column(bytes) => lines.push((line.number, text.to_owned())),
                bytes if line.is_filler() || bytes.iter().all(|byte| SEPARATORS.contains(byte)) => {}
                _ => lines.push((line.number, text.to_owned())),
            }
        }
        Ok(Preamble { lines, separators })
    }

    /// The first lines of a file that is known to have no header.
    pub fn rows(source: &Source, schema: &Schema<'_>) -> Result<Preamble, Error> {
        let mut preamble = Preamble::read(source, schema)?;
        preamble.lines.retain(|(_, text)| !is_number_sign_column(text.as_bytes()));
        Ok(preamble)
    }

    pub fn first_line(&self) -> u64 {
        self.lines.first().map_or(1, |(number, _)| *number)
    }

    /// The file as a table with these columns, if its first row has as many fields.
    pub fn table(&self, source: &Source, schema: &Schema<'_>, names: &[String]) -> Option<TableLayout> {
        let mut splitters: Vec<_> = self.separators.iter().map(|s| Splitter::new(*s)).collect();
        let mut has_value = |text: &str| {
            splitters.iter_mut().any(|s| s.split_line(text).iter().any(|cell| (schema.is_value)(cell)))
        };
        let (first_line, row) = match &self.lines[..] {
            [(number, title), row, ..] if !has_value(title) => {
                source.note(&format!("line {number}: skipped {} as a header", quote(title)));
                row
            }
            lines => lines.first()?,
        };
        let fits = |splitter: &mut Splitter| {
            let cells = splitter.split_line(row);
            let is_padded = cells.len() > names.len() && cells[names.len()..].iter().all(String::is_empty);
            (cells.len() == names.len() || is_padded).then_some((splitter.separator, cells.len()))
        };
        let (separator, width) = splitters.iter_mut().find_map(fits)?;
        let mut names = names.to_vec();
        names.resize(width, String::new());
        Some(TableLayout {
            header: Rc::new(Header::new(*first_line, names)),
            separator,
            first_line: *first_line,
            allows_spaces: schema.allows_spaces,
            dialect: Dialect::Quoted,
            keeps_hash_rows: false,
        })
    }
}

/// Whether a line may be a header whose first column, of row numbers, is named `#`. Otherwise it is a comment.
fn is_number_sign_column(line: &[u8]) -> bool {
    matches!(line, [b'#', b',' | b';' | b'\t', ..])
}

/// One pass over the records of a file.
pub struct Records<'a>(Reader<'a>);

enum Reader<'a> {
    Json(JsonRecords<'a>),
    Table(Box<Table>),
    None,
}

impl Records<'_> {
    pub fn next(&mut self) -> Result<Option<Record>, Error> {
        match &mut self.0 {
            Reader::Json(json) => json.next(),
            Reader::Table(table) => table.next(),
            Reader::None => Ok(None),
        }
    }
}
