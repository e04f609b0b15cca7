//! Reads and validates the links in an import file.

use std::collections::VecDeque;

use seawall_input::layout::{Layout, Records, Schema, TableLayout};
use seawall_input::values::{Conventions, Values};
use seawall_input::{Error, Header, PerHeader, Record, Source, quote};

use super::columns::{ColumnChoice, Columns};
use super::duplicates::Duplicates;
use super::list;
use crate::api::import::{CREATED_AT_MS, ImportLink};

/// Maximum links per file. At this size the duplicate check needs 10 MB of memory and 2.4 GB of disk.
const LINKS_MAX: u64 = 100_000_000;
/// Values that database dumps and spreadsheets write for an empty cell.
const PLACEHOLDERS: [&str; 5] = ["NULL", "\\N", "N/A", "-", "0000-00-00 00:00:00"];

/// How to read a file.
#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    pub columns: ColumnChoice,
    pub conventions: Conventions,
    pub ignore_restrictions: bool,
}

/// One link of the file.
pub struct Entry {
    pub line: u64,
    pub link: ImportLink,
    /// The reason why the link is not sent to the server, if any.
    pub rejection: Option<String>,
}

/// A file whose layout and conventions are known.
pub struct LinkFile<'a> {
    source: &'a Source,
    options: &'a ReadOptions,
    is_column: Box<dyn Fn(&str) -> bool + 'a>,
    layout: Layout,
    values: Values,
}

impl<'a> LinkFile<'a> {
    pub fn open(source: &'a Source, options: &'a ReadOptions) -> Result<LinkFile<'a>, Error> {
        let is_column = Box::new(|key: &str| options.columns.is_column(key));
        let schema = schema(&is_column);
        let mut layout = match &options.columns.header[..] {
            [] => Layout::detect(source, &schema)?,
            names => Layout::named(source, &schema, names)?,
        };
        if let Layout::Headerless(preamble) = &layout {
            if options.columns.names_a_column() {
                let message = "the file has no header with the column that the option names";
                return Err(Error::fatal(preamble.first_line(), message));
            }
            list::check(source)?;
            layout = Layout::Table(TableLayout::single_column("url"));
        }
        if let Layout::Table(table) = &mut layout {
            let columns = Columns::find(&table.header, &options.columns)?;
            if columns.url.is_none() {
                let names = quote(&table.header.names.join(", "));
                let message =
                    format!("none of the columns {names} is the URL; name it with --url-column NAME");
                return Err(Error::fatal(table.header.line, message));
            }
            // A title may begin with `#`. A URL, code or date cannot.
            table.keeps_hash_rows = !columns.imports(0);
        }
        let dates = |header: &Header| Ok(Columns::find(header, &options.columns)?.date.into_iter().collect());
        let values =
            Values::infer(source, &layout, layout.records(source, &schema)?, &options.conventions, &dates)?;
        Ok(LinkFile { source, options, is_column, layout, values })
    }

    /// Reads the whole file without sending anything. Returns the number of links.
    pub fn check(&self) -> Result<u64, Error> {
        let (mut entries, mut duplicates) = (self.entries()?, Duplicates::new());
        let (mut count, mut has_url, mut first_line) = (0, false, None);
        while let Some(Entry { line, link, rejection }) = entries.next()? {
            count += 1;
            if count > LINKS_MAX {
                return Err(Error::fatal(line, format!("more than {LINKS_MAX} links; split the file")));
            }
            has_url |= !link.url.is_empty();
            first_line.get_or_insert(line);
            if let Some(code) = link.code.filter(|_| rejection.is_none()) {
                duplicates.add(&code, &link.url, line)?;
            }
        }
        if let Some(line) = first_line.filter(|_| !has_url) {
            let message = "no record has a URL; name its column or key with --url-column NAME";
            return Err(Error::fatal(line, message));
        }
        let Some((first, second)) = duplicates.first_conflict()? else { return Ok(count) };
        let fix = "remove one, or pass --code-column - for new codes";
        Err(Error::fatal(second, format!("the same code leads to another URL on line {first}; {fix}")))
    }

    /// Starts a pass over the links.
    pub fn entries(&self) -> Result<Entries<'_>, Error> {
        let records = self.layout.records(self.source, &schema(&self.is_column))?;
        Ok(Entries { file: self, records, columns: PerHeader::new(), ready: VecDeque::new() })
    }

    fn columns(&self, header: &Header) -> Result<Columns, Error> {
        let columns = Columns::find(header, &self.options.columns)?;
        let unused = (0..header.names.len()).filter(|column| !columns.imports(*column));
        let unused: Vec<_> =
            unused.map(|column| &header.names[column]).filter(|name| !name.is_empty()).collect();
        if !unused.is_empty() {
            let names: Vec<_> = unused.into_iter().map(|name| quote(name)).collect();
            self.source.note(&format!("not imported: {}", names.join(", ")));
        }
        Ok(columns)
    }

    /// Returns the links of one record: one per code, or a single link without a code.
    fn read(&self, record: &Record, columns: &Columns) -> Result<Vec<Entry>, Error> {
        // In JSON, "NULL" and "-" are codes like any other.
        let is_json = matches!(self.layout, Layout::Json(_));
        let cell = |column| record.get(column).filter(|cell| is_json || !PLACEHOLDERS.contains(cell));
        let (line, url) = (record.line, record.get(columns.url).unwrap_or_default());
        let created_at_ms = cell(columns.date).map(|date| self.created_at_ms(line, date)).transpose()?;

        let custom = columns.custom_links.iter().filter_map(|column| cell(Some(*column)));
        // Multiple links are a JSON array, or joined by one of these separators.
        let custom = custom.flat_map(|links| links.split([' ', ',', ';', '|', '[', ']', '"', '\n']));
        let mut codes: Vec<Option<&str>> = Vec::new();
        for link in
            columns.code.into_iter().find_map(cell).into_iter().chain(custom).filter(|link| !link.is_empty())
        {
            if !codes.contains(&Some(code_of(link))) {
                codes.push(Some(code_of(link)));
            }
        }
        if codes.is_empty() {
            codes.push(None);
        }

        let restriction =
            columns.restrictions.iter().find_map(|(column, kind)| kind.describe(cell(Some(*column))?));
        let rejection = match restriction.filter(|_| !self.options.ignore_restrictions) {
            _ if url.is_empty() => Some("the URL is missing".to_owned()),
            // URL parsers drop these silently, which would join two values.
            _ if url.contains(['\t', '\n', '\r']) => {
                Some("the URL contains a tab or a line break".to_owned())
            }
            Some(restriction_text) => Some(format!(
                "the link {restriction_text}; --ignore-restrictions imports it as an ordinary link"
            )),
            None => None,
        };
        let entry = |code: Option<&str>| Entry {
            line,
            link: ImportLink {
                url: url.to_owned(),
                code: code.map(str::to_owned),
                created_at_ms,
                ..ImportLink::default()
            },
            rejection: rejection.clone(),
        };
        Ok(codes.into_iter().map(entry).collect())
    }

    fn created_at_ms(&self, line: u64, date: &str) -> Result<i64, Error> {
        let ms = self.values.instant(line, date)?.map(|at| at.as_millisecond());
        ms.filter(|ms| CREATED_AT_MS.contains(ms)).ok_or_else(|| {
            let fix = "write it like 2024-03-01T09:30:00Z, or pass --date-column - to drop the dates";
            Error::fatal(line, format!("{} is not a date from 1970 on; {fix}", quote(date)))
        })
    }
}

fn schema<'a>(is_column: &'a dyn Fn(&str) -> bool) -> Schema<'a> {
    Schema { is_column, is_value: list::is_url, allows_spaces: false }
}

/// The code in `https://sho.rt/abc`, `sho.rt/abc`, `/abc` or `abc`. A longer path stays whole, and is then rejected.
fn code_of(link: &str) -> &str {
    let rest = link.split_once("://").map_or(link, |(_, rest)| rest);
    match rest.split_once('/') {
        Some((host, path)) if rest.len() < link.len() || host.is_empty() || host.contains('.') => {
            path.strip_suffix('/').unwrap_or(path)
        }
        _ => link,
    }
}

/// One pass over the links of a file.
pub struct Entries<'a> {
    file: &'a LinkFile<'a>,
    records: Records<'a>,
    columns: PerHeader<Columns>,
    /// The remaining links of the last record.
    ready: VecDeque<Entry>,
}

impl Entries<'_> {
    pub fn next(&mut self) -> Result<Option<Entry>, Error> {
        if self.ready.is_empty()
            && let Some(record) = self.records.next()?
        {
            let columns = self.columns.get(&record.header, |header| self.file.columns(header))?;
            self.ready = self.file.read(&record, columns)?.into();
        }
        Ok(self.ready.pop_front())
    }
}
