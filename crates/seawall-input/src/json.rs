//! Streams JSON records: one per line, the elements of an array, or a list inside an API response.
//!
//! `serde_json` parses each record. This module only finds the record boundaries, which `serde_json` cannot
//! do inside a document without buffering all of it.

use std::borrow::Cow;
use std::fmt;
use std::io::BufRead;
use std::rc::Rc;

use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::lines::{Lines, utf8};
use super::{Error, ErrorKind, Header, Record, Source, normalize};

/// Normalized keys under which API responses hold their records.
const LIST_KEYS: [&str; 8] = ["data", "links", "shorturls", "urls", "items", "results", "records", "rows"];
/// Deepest nesting around the records.
const DEPTH_MAX: usize = 8;

/// How records are delimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// One per line. A malformed line does not affect the others.
    Lines,
    /// By JSON's own syntax, on any number of lines.
    Document,
}

/// How the source is framed, or `None` if it is not JSON. `is_key` recognises the normalized keys of a record.
pub fn detect(source: &Source, max: usize, is_key: &dyn Fn(&str) -> bool) -> Result<Option<Framing>, Error> {
    let mut bytes = Bytes::new(source)?;
    match bytes.skip_filler(max)? {
        Some(b'{') => {}
        Some(b'[') => {
            bytes.advance(b'[');
            // Not a title such as "[draft]".
            let is_json = matches!(bytes.skip_filler(max)?, Some(b'{' | b'"' | b']'));
            return Ok(is_json.then_some(Framing::Document));
        }
        _ => return Ok(None),
    }
    let mut lines = Lines::new(source, max)?;
    let first = match lines.next_text() {
        Ok(first) => first.unwrap_or_default().1,
        Err(error) if error.kind == ErrorKind::TooLong => return Ok(Some(Framing::Document)),
        Err(_) => return Ok(Some(Framing::Lines)),
    };
    let is_document = match members(&first) {
        Ok(members) => {
            members.iter().any(|(key, value)| is_list(key, value.get().bytes().next()))
                && !members.iter().any(|(key, _)| is_key(&normalize(key)))
        }
        // An object that continues below, unless the next line begins another.
        Err(error) if error.is_eof() => {
            matches!(lines.next_text(), Ok(Some((_, next))) if !next.starts_with('{') || first.ends_with('['))
        }
        Err(_) => false,
    };
    Ok(Some(if is_document { Framing::Document } else { Framing::Lines }))
}

fn is_list(key: &str, first_byte: Option<u8>) -> bool {
    matches!(first_byte, Some(b'[' | b'{')) && LIST_KEYS.contains(&normalize(key).as_str())
}

/// One pass over the records as JSON text, each on one line and not yet validated.
pub struct JsonValues<'a>(Framer<'a>);

enum Framer<'a> {
    Lines(Lines),
    Document(Document<'a>),
}

impl<'a> JsonValues<'a> {
    /// Records of more than `max` bytes are errors.
    pub fn new(
        source: &Source,
        framing: Framing,
        max: usize,
        is_key: &'a dyn Fn(&str) -> bool,
    ) -> Result<JsonValues<'a>, Error> {
        Ok(JsonValues(match framing {
            Framing::Lines => Framer::Lines(Lines::new(source, max)?),
            Framing::Document => Framer::Document(Document {
                source: source.clone(),
                bytes: Bytes::new(source)?,
                max,
                is_key,
                open: Vec::new(),
                records: 0,
                has_list: false,
                total: 0,
            }),
        }))
    }

    /// The next record and the line on which it begins.
    pub fn next(&mut self) -> Result<Option<(u64, String)>, Error> {
        match &mut self.0 {
            Framer::Lines(lines) => lines.next_text(),
            Framer::Document(document) => document.next(),
        }
    }
}

/// One pass over the records as names and cells.
pub(crate) struct JsonRecords<'a> {
    values: JsonValues<'a>,
    header: Rc<Header>,
}

impl<'a> JsonRecords<'a> {
    pub(crate) fn new(values: JsonValues<'a>) -> JsonRecords<'a> {
        JsonRecords { values, header: Rc::new(Header::new(1, Vec::new())) }
    }

    pub(crate) fn next(&mut self) -> Result<Option<Record>, Error> {
        let Some((line, text)) = self.values.next()? else { return Ok(None) };
        let malformed = |error: serde_json::Error| {
            // The error's position is relative to the record, not the file, so remove it.
            let error = error.to_string();
            let cause = error.rsplit_once(" at line ").map_or(error.as_str(), |(cause, _)| cause);
            Error::record(line, format!("not one JSON object: {cause}"))
        };
        let members = members(&text).map_err(malformed)?;
        if !members.iter().map(|(key, _)| key).eq(&self.header.names) {
            self.header = Rc::new(Header::new(line, members.iter().map(|(key, _)| key.clone()).collect()));
        }
        let cells = members.iter().map(|(_, value)| cell(value.get())).collect::<Result<_, _>>();
        Ok(Some(Record { line, header: self.header.clone(), cells: cells.map_err(malformed)? }))
    }
}

/// Numbers stay as written, so that large ones lose no digits.
fn cell(json: &str) -> serde_json::Result<String> {
    let text = match json {
        "null" => Cow::Borrowed(""),
        _ if json.starts_with('"') => Cow::Owned(serde_json::from_str(json)?),
        _ => Cow::Borrowed(json),
    };
    Ok(text.trim().to_owned())
}

/// The members of an object in order, repeated keys included.
fn members(text: &str) -> serde_json::Result<Vec<(String, &RawValue)>> {
    struct Members;
    impl<'de> Visitor<'de> for Members {
        type Value = Vec<(String, &'de RawValue)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
    let mut json = serde_json::Deserializer::from_str(text);
    let members = json.deserialize_map(Members)?;
    json.end().map(|()| members)
}

/// A container around the records.
#[derive(Clone, Copy, PartialEq)]
enum Container {
    /// Its elements are records.
    Array,
    /// It holds a list, and metadata that is skipped.
    Response,
    /// Its values are records: `"links": {"link_1": {…}}`.
    Map,
}

struct Document<'a> {
    source: Source,
    bytes: Bytes,
    max: usize,
    is_key: &'a dyn Fn(&str) -> bool,
    open: Vec<Container>,
    records: u64,
    /// Whether the current response has had a record. After that, its `links` are those to other pages.
    has_list: bool,
    /// The total number of records on all pages, as reported by the responses.
    total: u64,
}

impl Document<'_> {
    fn next(&mut self) -> Result<Option<(u64, String)>, Error> {
        loop {
            let Some(byte) = self.bytes.skip_filler(self.max)? else { return self.end().map(|()| None) };
            let line = self.bytes.line;
            let record = match (self.open.last().copied(), byte) {
                (Some(_), b',') => {
                    self.bytes.advance(byte);
                    None
                }
                (Some(Container::Array), b']') | (Some(Container::Response | Container::Map), b'}') => {
                    self.bytes.advance(byte);
                    self.open.pop();
                    None
                }
                (None, b'[') => self.enter(Container::Array, byte).map(|()| None)?,
                (None, b'{') => self.top_level_object()?,
                (None, _) => return Err(self.bytes.unexpected(Some(byte))),
                (Some(Container::Array), _) => Some(self.bytes.value(self.max)?),
                (Some(container), _) => {
                    let (key, first) = self.key()?;
                    if self.enter_list(&key, first)? {
                        continue;
                    }
                    let value = self.member_value(&key)?;
                    if container == Container::Response {
                        self.note_skipped(&key, &value);
                    }
                    (container == Container::Map).then_some(value)
                }
            };
            if let Some(record) = record {
                self.records += 1;
                self.has_list = true;
                return Ok(Some((line, record)));
            }
        }
    }

    /// Reports a member of a response that is taken for metadata although it has the keys of a record.
    fn note_skipped(&self, key: &str, value: &str) {
        let value: serde_json::Value = serde_json::from_str(value).unwrap_or_default();
        let Some(object) = value.get(0).unwrap_or(&value).as_object() else { return };
        if object.keys().any(|key| (self.is_key)(&normalize(key))) {
            let key = super::quote(key.trim_matches('"'));
            self.source.note(&format!("skipped {key}, which is outside the list of records"));
        }
    }

    fn end(&self) -> Result<(), Error> {
        if !self.open.is_empty() {
            return Err(self.bytes.unexpected(None));
        }
        if self.total > self.records {
            let (records, total) = (self.records, self.total);
            self.source.note(&format!("this is one page of a list: it holds {records} of {total} records"));
        }
        Ok(())
    }

    /// Reads an object that is a record, or enters one that turns out to be a response.
    fn top_level_object(&mut self) -> Result<Option<String>, Error> {
        let line = self.bytes.line;
        self.bytes.advance(b'{');
        let (mut members, mut size, mut is_record) = (Vec::new(), 0, false);
        loop {
            match self.bytes.skip_filler(self.max)? {
                Some(b',') => self.bytes.advance(b','),
                Some(b'}') => break self.bytes.advance(b'}'),
                _ => {
                    let (key, first) = self.key()?;
                    is_record |= (self.is_key)(&normalize(&key));
                    if !is_record && is_list(&key, first) {
                        self.open.push(Container::Response);
                        self.has_list = false;
                        members
                            .iter()
                            .for_each(|(key, value): &(String, String)| self.note_skipped(key, value));
                        return self.enter_list(&key, first).map(|_| None);
                    }
                    let value = self.member_value(&key)?;
                    size += key.len() + 1 + value.len();
                    if size > self.max {
                        return Err(Error::fatal(line, Error::too_long(line, self.max).message));
                    }
                    members.push((key, value));
                }
            }
        }
        let members: Vec<_> = members.iter().map(|(key, value)| format!("{key}:{value}")).collect();
        Ok(Some(format!("{{{}}}", members.join(","))))
    }

    /// Reads a member's key, with its quotes, and the colon. Also returns the first byte of the value.
    fn key(&mut self) -> Result<(String, Option<u8>), Error> {
        let key = match self.bytes.skip_filler(self.max)? {
            Some(b'"') => self.bytes.value(self.max)?,
            other => return Err(self.bytes.unexpected(other)),
        };
        match self.bytes.skip_filler(self.max)? {
            Some(b':') => self.bytes.advance(b':'),
            other => return Err(self.bytes.unexpected(other)),
        }
        Ok((key, self.bytes.skip_filler(self.max)?))
    }

    fn member_value(&mut self, key: &str) -> Result<String, Error> {
        let line = self.bytes.line;
        let value = self.bytes.value(self.max)?;
        // A skipped value with a missing bracket could swallow records.
        serde_json::from_str::<IgnoredAny>(&value).map_err(|_| {
            Error::fatal(line, format!("the value of {} is not JSON", super::quote(key.trim_matches('"'))))
        })?;
        if key == "\"total\"" {
            self.total = value.trim().parse().unwrap_or(0);
        } else if key == "\"pagination\"" {
            let pages: serde_json::Value = serde_json::from_str(&value).unwrap_or_default();
            self.total = pages["total"].as_u64().or(pages["totalItems"].as_u64()).unwrap_or(0);
        } else if key == "\"stats\"" {
            // YOURLS writes a number or a string.
            let stats: serde_json::Value = serde_json::from_str(&value).unwrap_or_default();
            self.total = stats["total_links"].to_string().trim_matches('"').parse().unwrap_or(self.total);
        }
        Ok(value)
    }

    /// Enters the value of a member if it is a list of records.
    fn enter_list(&mut self, key: &str, first: Option<u8>) -> Result<bool, Error> {
        match first.filter(|_| is_list(key, first)) {
            None => return Ok(false),
            Some(b'[') => self.enter(Container::Array, b'[')?,
            Some(byte) if key == "\"links\"" && !self.has_list => self.enter(Container::Map, byte)?,
            Some(byte) => self.enter(Container::Response, byte)?,
        }
        Ok(true)
    }

    fn enter(&mut self, container: Container, byte: u8) -> Result<(), Error> {
        if self.open.len() == DEPTH_MAX {
            let message = format!("records are nested deeper than {DEPTH_MAX} levels");
            return Err(Error::fatal(self.bytes.line, message));
        }
        self.bytes.advance(byte);
        self.open.push(container);
        Ok(())
    }
}

/// The text byte by byte, with the current line number.
struct Bytes {
    input: Box<dyn BufRead>,
    line: u64,
    previous: u8,
}

impl Bytes {
    fn new(source: &Source) -> Result<Bytes, Error> {
        Ok(Bytes { input: source.text()?, line: 1, previous: 0 })
    }

    fn peek(&mut self) -> Result<Option<u8>, Error> {
        Ok(self.input.fill_buf()?.first().copied())
    }

    /// Consumes the byte that `peek` returned.
    fn advance(&mut self, byte: u8) {
        self.input.consume(1);
        self.line += u64::from(byte == b'\r' || byte == b'\n' && self.previous != b'\r');
        self.previous = byte;
    }

    /// Skips white space, comment lines and code fences of up to `max` bytes a line, and peeks at what follows.
    fn skip_filler(&mut self, max: usize) -> Result<Option<u8>, Error> {
        let (mut in_comment, mut length) = (false, 0);
        while let Some(byte) = self.peek()? {
            match byte {
                b'\n' | b'\r' => (in_comment, length) = (false, 0),
                b'#' | b'/' | b'`' => in_comment = true,
                _ if in_comment || byte.is_ascii_whitespace() => {}
                _ => return Ok(Some(byte)),
            }
            length += 1;
            if length > max {
                return Err(Error::fatal(self.line, Error::too_long(self.line, max).message));
            }
            self.advance(byte);
        }
        Ok(None)
    }

    /// Reads one value, dropping the white space outside its strings.
    fn value(&mut self, max: usize) -> Result<String, Error> {
        let (line, mut value) = (self.line, Vec::new());
        let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
        for _ in 0..max {
            let Some(byte) = self.peek()? else { return Err(self.unexpected(None)) };
            let mut closes = false;
            match byte {
                b'\n' | b'\r' if in_string => {
                    return Err(Error::fatal(self.line, "a JSON string is not closed"));
                }
                _ if is_escaped => is_escaped = false,
                b'\\' if in_string => is_escaped = true,
                b'"' => (in_string, closes) = (!in_string, in_string),
                _ if in_string => {}
                b'{' | b'[' => depth += 1,
                b',' | b'}' | b']' if depth == 0 && value.is_empty() => {
                    return Err(self.unexpected(Some(byte)));
                }
                b',' | b'}' | b']' if depth == 0 => return Ok(utf8(&value, line)?.to_owned()),
                b'}' | b']' => (depth, closes) = (depth - 1, true),
                _ => {}
            }
            self.advance(byte);
            // One space stays after a number or a word, so that `1 2` does not become `12`.
            if in_string || !byte.is_ascii_whitespace() {
                value.push(byte);
            } else if value.last().is_some_and(u8::is_ascii_alphanumeric) {
                value.push(b' ');
            }
            if closes && depth == 0 {
                return Ok(utf8(&value, line)?.to_owned());
            }
        }
        Err(Error::fatal(line, Error::too_long(line, max).message))
    }

    fn unexpected(&self, byte: Option<u8>) -> Error {
        let message = match byte {
            Some(byte) => format!("not JSON: unexpected `{}`", byte.escape_ascii()),
            None => "the JSON ends before its closing bracket; the file is incomplete".to_owned(),
        };
        Error::fatal(self.line, message)
    }
}
