//! Header and trailer fields, stored in their HTTP/1.1 wire form.
//!
//! A hash map would cost an allocation and a hash per field. A message has about a dozen fields, so a linear
//! search is faster, and order and letter case reach the other side unchanged.

use std::cell::RefCell;
use std::fmt;

/// Free lists kept per thread, and the largest kept: at most 2 MiB.
const POOLED_MAX: usize = 512;
const POOLED_BYTES_MAX: usize = 2048;

thread_local! {
    /// More requests are in flight than the allocator's per-thread cache has room for.
    static POOL: RefCell<Vec<(Vec<u8>, Vec<Entry>)>> = const { RefCell::new(Vec::new()) };
}

/// An ordered list of fields. Names compare case-insensitively.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Fields {
    /// `Name: value\r\n` for each field.
    lines: Vec<u8>,
    entries: Vec<Entry>,
    /// The [`length_bit`] of each name. Most look-ups are for absent fields, and end here.
    lengths: u64,
}

#[inline]
fn length_bit(name_len: usize) -> u64 {
    1 << (name_len % 64)
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    start: usize,
    name_len: usize,
    /// The offset after the line's CRLF.
    end: usize,
}

impl Entry {
    fn name(self, lines: &[u8]) -> &[u8] {
        &lines[self.start..self.start + self.name_len]
    }

    fn value(self, lines: &[u8]) -> &[u8] {
        &lines[self.start + self.name_len + 2..self.end - 2]
    }

    #[inline]
    fn is(self, lines: &[u8], name: &str) -> bool {
        self.name_len == name.len() && self.name(lines).eq_ignore_ascii_case(name.as_bytes())
    }
}

impl Fields {
    /// Reserves room for `count` fields of `bytes` in total, and for those that a proxy adds.
    #[must_use]
    pub fn with_capacity(count: usize, bytes: usize) -> Fields {
        let (mut lines, mut entries) = POOL.with_borrow_mut(Vec::pop).unwrap_or_default();
        lines.reserve_exact(bytes + 160);
        entries.reserve_exact(count + 4);
        Fields { lines, entries, lengths: 0 }
    }

    /// Appends a field. The caller must have validated it: see [`is_token`] and [`is_value`].
    pub fn push(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let (name, value) = (name.as_ref(), value.as_ref());
        debug_assert!(
            is_token(name) && memchr::memchr3(0, b'\r', b'\n', value).is_none(),
            "{}: {}",
            name.escape_ascii(),
            value.escape_ascii()
        );
        let start = self.lines.len();
        self.lines.extend_from_slice(name);
        self.lines.extend_from_slice(b": ");
        self.lines.extend_from_slice(value);
        self.lines.extend_from_slice(b"\r\n");
        self.entries.push(Entry { start, name_len: name.len(), end: self.lines.len() });
        self.lengths |= length_bit(name.len());
    }

    /// Replaces all fields of this name.
    pub fn set(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.remove(name);
        self.push(name, value);
    }

    /// Removes all fields of this name.
    pub fn remove(&mut self, name: &str) {
        if self.contains(name) {
            self.retain(|other| !other.eq_ignore_ascii_case(name.as_bytes()));
        }
    }

    /// Keeps the fields whose name passes `keep`.
    pub fn retain(&mut self, mut keep: impl FnMut(&[u8]) -> bool) {
        let lines = &mut self.lines;
        let mut len = 0;
        let mut lengths = 0;
        self.entries.retain_mut(|entry| {
            if !keep(entry.name(lines)) {
                return false;
            }
            if entry.start != len {
                lines.copy_within(entry.start..entry.end, len);
                (entry.start, entry.end) = (len, len + entry.end - entry.start);
            }
            len = entry.end;
            lengths |= length_bit(entry.name_len);
            true
        });
        lines.truncate(len);
        self.lengths = lengths;
    }

    /// The entries to search for `name`.
    #[inline]
    fn candidates(&self, name: &str) -> &[Entry] {
        if self.lengths & length_bit(name.len()) == 0 { &[] } else { &self.entries }
    }

    /// The value of the first field of this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.candidates(name)
            .iter()
            .find(|entry| entry.is(&self.lines, name))
            .map(|entry| entry.value(&self.lines))
    }

    /// Like [`Fields::get`]; a value that is not UTF-8 reads as empty.
    #[must_use]
    pub fn get_str(&self, name: &str) -> Option<&str> {
        self.get(name).map(|value| str::from_utf8(value).unwrap_or_default())
    }

    /// The values of all fields of this name.
    pub fn get_all(&self, name: &str) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.candidates(name)
            .iter()
            .filter(move |entry| entry.is(&self.lines, name))
            .map(|entry| entry.value(&self.lines))
    }

    /// The elements of a comma-separated list, across all fields of this name.
    pub fn list(&self, name: &str) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.get_all(name).flat_map(elements)
    }

    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// All names and values, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.entries.iter().map(|entry| (entry.name(&self.lines), entry.value(&self.lines)))
    }

    /// The field lines, each ending in CRLF.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.lines
    }
}

impl Drop for Fields {
    fn drop(&mut self) {
        if (1..=POOLED_BYTES_MAX).contains(&self.lines.capacity()) {
            self.lines.clear();
            self.entries.clear();
            // The pool is gone while its thread exits.
            let _ = POOL.try_with(|pool| {
                let mut pool = pool.borrow_mut();
                if pool.len() < POOLED_MAX {
                    pool.push((std::mem::take(&mut self.lines), std::mem::take(&mut self.entries)));
                }
            });
        }
    }
}

impl fmt::Debug for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.lines.escape_ascii())
    }
}

/// The non-empty elements of a comma-separated value (RFC 9110 §5.6.1).
pub fn elements(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii).filter(|element| !element.is_empty())
}

pub(crate) fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

/// Whether `name` is a valid field name or method (RFC 9110 §5.6.2).
#[must_use]
pub fn is_token(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().copied().all(is_token_byte)
}

/// Whether an application may read both names as one. CGI and WSGI servers turn `-` into `_`, PHP also `.`, and some
/// servers all punctuation.
#[must_use]
pub fn is_look_alike(name: &[u8], other: &str) -> bool {
    let fold = |byte: u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_lowercase() } else { b'-' };
    name.len() == other.len() && name.iter().copied().map(fold).eq(other.bytes().map(fold))
}

/// Whether `value` has no control characters other than tabs (RFC 9110 §5.5).
#[must_use]
pub fn is_value(value: &[u8]) -> bool {
    value.iter().all(|byte| *byte == b'\t' || !byte.is_ascii_control())
}

/// The fields that the engine interprets and writes itself, so that they never appear in [`Fields`] as
/// received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Managed {
    Host,
    ContentLength,
    TransferEncoding,
    Connection,
    Upgrade,
    Te,
    Expect,
    /// Other hop-by-hop fields, and look-alikes of the framing fields. They are dropped.
    HopByHop,
}

impl Managed {
    pub(crate) fn of(name: &[u8]) -> Option<Managed> {
        // The usual spellings of the usual fields compare faster as they are.
        if name == b"Content-Length".as_slice() {
            return Some(Managed::ContentLength);
        }
        if name == b"Connection".as_slice() {
            return Some(Managed::Connection);
        }

        let is = |expected: &str, kind| name.eq_ignore_ascii_case(expected.as_bytes()).then_some(kind);
        match (name.len(), name.first()?.to_ascii_lowercase()) {
            (2, b't') => is("te", Managed::Te),
            (4, b'h') => is("host", Managed::Host),
            (6, b'e') => is("expect", Managed::Expect),
            (7, b'u') => is("upgrade", Managed::Upgrade),
            (10, b'c') => is("connection", Managed::Connection),
            (10, b'k') => is("keep-alive", Managed::HopByHop),
            // CGI and WSGI servers read `_` as `-`.
            (14, b'c') => is("content-length", Managed::ContentLength)
                .or_else(|| is("content_length", Managed::HopByHop)),
            (16, b'p') => is("proxy-connection", Managed::HopByHop),
            (17, b't') => is("transfer-encoding", Managed::TransferEncoding)
                .or_else(|| is("transfer_encoding", Managed::HopByHop)),
            _ => None,
        }
    }
}

/// Whether the engine writes or drops this field itself, so that a handler must not set it.
#[must_use]
pub fn is_managed(name: &str) -> bool {
    Managed::of(name.as_bytes()).is_some()
}

/// Whether a field may be forwarded as a trailer. A recipient that merges trailers into the headers would
/// otherwise let them override framing, authentication or the forwarded address (RFC 9110 §6.5.1).
pub(crate) fn is_allowed_trailer(name: &[u8]) -> bool {
    const NAMES: [&str; 7] = [
        "authorization",
        "content-encoding",
        "content-range",
        "content-type",
        "cookie",
        "forwarded",
        "trailer",
    ];
    const PREFIXES: [&str; 3] = ["x-forwarded-", "x-real-ip", "x-seawall-"];
    let name = String::from_utf8_lossy(name).to_ascii_lowercase().replace('_', "-");
    !is_managed(&name) && !NAMES.contains(&&*name) && !PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_keep_order_and_case() {
        let mut fields = Fields::default();
        for (name, value) in [("A", "1"), ("x-List", "a, ,b"), ("B", ""), ("X-LIST", "c"), ("C", "3")] {
            fields.push(name, value);
        }
        assert_eq!(fields.list("x-list").collect::<Vec<_>>(), [b"a", b"b", b"c"]);
        fields.remove("X-list");
        fields.set("a", "2");
        assert_eq!(fields.as_bytes(), b"B: \r\nC: 3\r\na: 2\r\n");
        assert_eq!(
            (fields.get_str("c"), fields.get_str("b"), fields.get("x-list")),
            (Some("3"), Some(""), None)
        );
    }
}
