//! Reads and validates the links in an import file.

use std::collections::VecDeque;

use seawall_input::json::Framing;
use seawall_input::layout::{Layout, Records, Schema, TableLayout};
use seawall_input::values::{Conventions, Values};
use seawall_input::{Error, Header, PerHeader, Record, Source, quote};

use super::changes::{Change, Changes};
use super::columns::{ColumnChoice, Columns};
use super::duplicates::{self, Conflicts, Duplicates};
use super::list;
use super::properties::{Properties, Property};
use super::spreadsheet::cell_value;
use crate::api::import::{CREATED_AT_MS, ImportLink};
use crate::{name, safety};

/// Maximum links per file. At this size the duplicate check needs 16 MB of memory and 4 GB of disk.
const LINKS_MAX: u64 = 100_000_000;
/// Maximum short links in one record. Each is compared with the others.
const CODES_MAX: usize = 200;

/// How to read a file.
#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    pub columns: ColumnChoice,
    pub conventions: Conventions,
    /// Leaves out dates of validity, visit limits, disabled flags and restrictions that Seawall does not have.
    pub ignore_restrictions: bool,
    /// The domains that the caller can use, the default one first.
    pub domains: Vec<String>,
    /// A lower limit on the links in the file.
    pub links_max: Option<u64>,
}

/// One link of the file.
pub struct Entry {
    pub line: u64,
    /// Its record's number in a JSON document, which may be all on one line.
    pub item: Option<u64>,
    pub link: ImportLink,
    /// The reason why the link is not sent to the server, if any.
    pub rejection: Option<String>,
    /// The link's domain in the file, if it has to do without it.
    unavailable_domain: Option<String>,
    changes: Vec<Change>,
}

impl Entry {
    /// What follows the word "line" in a message.
    #[must_use]
    pub fn position(&self) -> String {
        self.item.map_or_else(|| self.line.to_string(), |item| format!("{}, item {item}", self.line))
    }
}

/// What a first pass has learnt about a file.
pub struct Survey {
    pub links: u64,
    /// The first record's columns, each with what it is imported as.
    pub columns: Vec<(String, Option<&'static str>)>,
    /// The ways in which links will differ from the file, each with a count.
    pub changes: Vec<String>,
}

/// A file whose layout and conventions are known.
pub struct LinkFile<'a> {
    source: &'a Source,
    options: &'a ReadOptions,
    is_column: Box<dyn Fn(&str) -> bool + 'a>,
    layout: Layout,
    values: Values,
    conflicts: Conflicts,
}

impl<'a> LinkFile<'a> {
    pub fn open(source: &'a Source, options: &'a ReadOptions) -> Result<LinkFile<'a>, Error> {
        let is_column = Box::new(|key: &str| options.columns.is_column(key));
        let schema = schema(&is_column);
        let mut layout = match &options.columns.header()[..] {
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
            table.keeps_hash_rows = !columns.identifies(0);
            table.detect_dialect(source, &schema)?;
        }
        let typed = |header: &Header| Ok(Columns::find(header, &options.columns)?.typed());
        let values =
            Values::infer(source, &layout, layout.records(source, &schema)?, &options.conventions, &typed)?;
        Ok(LinkFile { source, options, is_column, layout, values, conflicts: Conflicts::default() })
    }

    /// Reads the whole file without sending anything, and leaves notes on the source. Call it before [`Self::entries`].
    pub fn check(&mut self) -> Result<Survey, Error> {
        let (mut entries, mut duplicates, mut changes) =
            (self.entries()?, Duplicates::new(), Changes::default());
        let links_max = self.options.links_max.unwrap_or(LINKS_MAX);
        let (mut count, mut has_url, mut first_line) = (0, false, None);
        while let Some(entry) = entries.next_entry()? {
            count += 1;
            if count > links_max {
                return Err(Error::fatal(entry.line, format!("more than {links_max} links; split the file")));
            }
            has_url |= !entry.link.url.is_empty();
            first_line.get_or_insert(entry.line);
            if entry.rejection.is_none() {
                let number = entry.item.unwrap_or(entry.line);
                duplicates.add(&entry.link, entry.unavailable_domain.as_deref(), number)?;
                changes.add(number, entry.changes);
            }
        }
        drop(entries);
        if let Some(line) = first_line.filter(|_| !has_url) {
            let message = "no record has a URL; name its column or key with --url-column NAME";
            return Err(Error::fatal(line, message));
        }
        let conflicts = duplicates.conflicts()?;
        let unit = self.unit();
        if let Some((first, second)) = conflicts.first {
            let fix = "remove one, or pass --code-column - for new codes";
            let message =
                format!("{unit} {second}: {unit} {first} has the same code with another URL; {fix}");
            return Err(Error { line: None, ..Error::fatal(second, message) });
        }
        self.conflicts = conflicts;
        Ok(Survey { links: count, columns: self.first_columns()?, changes: changes.describe(unit) })
    }

    /// What the number of a record counts.
    fn unit(&self) -> &'static str {
        if self.has_items() { "item" } else { "line" }
    }

    fn has_items(&self) -> bool {
        matches!(self.layout, Layout::Json(Framing::Document))
    }

    fn first_columns(&self) -> Result<Vec<(String, Option<&'static str>)>, Error> {
        let Some(Record { header, .. }) =
            self.layout.records(self.source, &schema(&self.is_column))?.next()?
        else {
            return Ok(Vec::new());
        };
        let columns = Columns::find(&header, &self.options.columns)?;
        let named = header.names.iter().enumerate().filter(|(_, name)| !name.is_empty());
        Ok(named.map(|(column, name)| (name.clone(), columns.meaning(column))).collect())
    }

    /// Starts a pass over the links.
    pub fn entries(&self) -> Result<Entries<'_>, Error> {
        let records = self.layout.records(self.source, &schema(&self.is_column))?;
        Ok(Entries { file: self, records, count: 0, columns: PerHeader::new(), ready: VecDeque::new() })
    }

    fn columns(&self, header: &Header) -> Result<Columns, Error> {
        let columns = Columns::find(header, &self.options.columns)?;
        let unused = (0..header.names.len()).filter(|column| columns.meaning(*column).is_none());
        let unused: Vec<_> =
            unused.map(|column| &header.names[column]).filter(|name| !name.is_empty()).collect();
        if !unused.is_empty() {
            let names: Vec<_> = unused.into_iter().map(|name| quote(name)).collect();
            self.source.note(&format!("not imported: {}", names.join(", ")));
        }
        if columns.forwards_query {
            self.source.note("query forwarding is turned on, as it is by default in Shlink; the file does not have the setting");
        }
        Ok(columns)
    }

    /// Returns the links of one record: one per code, or a single link without a code.
    fn read(&self, record: &Record, item: Option<u64>, columns: &Columns) -> Result<Vec<Entry>, Error> {
        // In JSON, "NULL" and "-" are codes like any other.
        let is_json = matches!(self.layout, Layout::Json(_));
        let cell =
            |column| record.get(column).and_then(|cell| if is_json { Some(cell) } else { cell_value(cell) });
        let (line, url) = (record.line, record.get(columns.url).unwrap_or_default());
        let created_at_ms = cell(columns.date).map(|date| self.created_at_ms(line, date)).transpose()?;
        let mut link = ImportLink { url: url.to_owned(), created_at_ms, ..ImportLink::default() };

        let mut properties = Properties::new(&self.values, line, self.options.ignore_restrictions);
        let mut filled = columns
            .properties
            .iter()
            .filter_map(|(column, property)| Some((*property, cell(Some(*column))?)))
            .chain(columns.forwards_query.then_some((Property::ForwardQuery, "true")));
        let read = filled.try_for_each(|(property, cell)| properties.add(property, cell));
        let (changes, rejection) = match read.and_then(|()| properties.apply(&mut link)) {
            _ if url.is_empty() => (Vec::new(), Some("the URL is missing".to_owned())),
            // URL parsers drop these silently, which would join two values.
            _ if url.contains(['\t', '\n', '\r']) => {
                (Vec::new(), Some("the URL contains a tab or a line break".to_owned()))
            }
            Ok(changes) => (changes, None),
            Err(reason) => (Vec::new(), Some(reason)),
        };

        let [code, short_link] = columns.code.map(&cell);
        let short_link = short_link.map(split_short_link);
        // A shortener that is installed in a directory has published its codes below that.
        let code = code.filter(|code| !short_link.is_some_and(|(_, path)| ends_with_code(path, code)));
        let own = [code.map(split_short_link), short_link];
        // An empty cell in a column of domains means the default one, whatever the short link says.
        let host = match columns.domain {
            Some(_) => {
                cell(columns.domain).filter(|domain| !domain.eq_ignore_ascii_case("default")).map(host_of)
            }
            None => own.iter().flatten().find_map(|(host, _)| *host),
        };
        let own = own.into_iter().flatten().next().map(|(_, code)| (host, Some(code)));
        let custom = columns.custom_links.iter().filter_map(|column| cell(Some(*column)));
        // Multiple links are a JSON array, or joined by one of these separators.
        let custom = custom.flat_map(|links| links.split([' ', ',', ';', '|', '[', ']', '"', '\n']));
        let custom = custom.filter(|link| !link.is_empty()).map(split_short_link);
        let mut names: Vec<_> =
            own.into_iter().chain(custom.map(|(own_host, code)| (own_host.or(host), Some(code)))).collect();
        if names.len() > CODES_MAX {
            return Err(Error::fatal(line, format!("more than {CODES_MAX} short links; split the row")));
        }
        if names.is_empty() {
            names.push((host, None));
        }
        let mut entries: Vec<Entry> = Vec::new();
        for (host, code) in names {
            let (domain, unavailable_domain) = self.place(host);
            let link = ImportLink { code: code.map(name::from_url), domain, ..link.clone() };
            if entries.iter().all(|entry| entry.link != link) {
                let changes = changes
                    .iter()
                    .copied()
                    .chain(unavailable_domain.as_ref().map(|_| Change::Domain))
                    .collect();
                let number = item.unwrap_or(line);
                let rejection = rejection
                    .clone()
                    .or_else(|| self.displacement(number, &link, unavailable_domain.as_deref()?))
                    .or_else(|| self.merger(number, &link));
                entries.push(Entry { line, item, link, rejection, unavailable_domain, changes });
            }
        }

        // The count is the record's, not that of each of its short links.
        entries.iter_mut().skip(1).for_each(|entry| entry.link.clicks = None);
        Ok(entries)
    }

    /// The domain to create a link on, or else the one that is not available. Neither for the default domain.
    fn place(&self, host: Option<&str>) -> (Option<String>, Option<String>) {
        let host = host.map(|host| safety::canonical(host).unwrap_or_else(|| host.to_owned()));
        match self.options.domains.iter().position(|domain| Some(domain) == host.as_ref()) {
            Some(0) => (None, None),
            Some(_) => (host, None),
            None => (None, host),
        }
    }

    fn displacement(&self, number: u64, link: &ImportLink, domain: &str) -> Option<String> {
        self.conflicts.displaced.contains(&(number, duplicates::id(link))).then(|| {
            format!(
                "another link in the file has this code on the default domain; add {} to links.domains",
                quote(domain)
            )
        })
    }

    fn merger(&self, number: u64, link: &ImportLink) -> Option<String> {
        // Saves parsing the URL.
        if self.conflicts.merged.is_empty() {
            return None;
        }

        let other = self.conflicts.merged.get(&(number, duplicates::id(link)))?;
        let fix = "give this one a code of its own, or remove it";
        Some(format!(
            "{} {other} is the same link, with its own properties or visit limit; {fix}",
            self.unit()
        ))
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

/// The host and the code in `https://sho.rt/abc`, `sho.rt/abc`, `/abc` or `abc`. The code is not decoded.
#[must_use]
pub fn split_short_link(link: &str) -> (Option<&str>, &str) {
    let rest = link.split_once("://").map_or(link, |(_, rest)| rest);
    match rest.split_once('/') {
        Some((host, path)) if rest.len() < link.len() || host.is_empty() || is_host(host) => {
            (Some(host_of(host)).filter(|host| !host.is_empty()), path.strip_suffix('/').unwrap_or(path))
        }
        _ => (None, link),
    }
}

/// A version, as in the code `v1.2/notes`, is no host.
fn is_host(text: &str) -> bool {
    let host = host_of(text);
    let has_name =
        host.rsplit_once('.').is_some_and(|(_, last)| !last.starts_with(|c: char| c.is_ascii_digit()));
    has_name || host.parse::<std::net::Ipv4Addr>().is_ok()
}

fn ends_with_code(path: &str, code: &str) -> bool {
    let path = name::from_url(path);
    name::is_valid(&path)
        && path.strip_suffix(code).is_some_and(|base| base.is_empty() || base.ends_with('/'))
}

/// Removes the scheme, the port and the path.
fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split('/').next().unwrap_or(rest);
    authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(authority, |(host, _)| host)
}

/// One pass over the links of a file.
pub struct Entries<'a> {
    file: &'a LinkFile<'a>,
    records: Records<'a>,
    /// Records read so far.
    count: u64,
    columns: PerHeader<Columns>,
    /// The remaining links of the last record.
    ready: VecDeque<Entry>,
}

impl Entries<'_> {
    pub fn next_entry(&mut self) -> Result<Option<Entry>, Error> {
        if self.ready.is_empty()
            && let Some(record) = self.records.next()?
        {
            let columns = self.columns.get(&record.header, |header| self.file.columns(header))?;
            self.count += 1;
            let item = self.file.has_items().then_some(self.count);
            let name_item = |error: Error| match item {
                Some(item) => Error { message: format!("item {item}: {}", error.message), ..error },
                None => error,
            };
            self.ready = self.file.read(&record, item, columns).map_err(name_item)?.into();
        }
        Ok(self.ready.pop_front())
    }
}
