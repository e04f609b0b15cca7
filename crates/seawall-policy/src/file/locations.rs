//! Maps TOML keys to source lines for error reports.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

#[derive(Default)]
pub(super) struct Locations {
    /// Byte offset of the start of each line.
    lines: Vec<usize>,
    /// Byte offset of each key.
    keys: BTreeMap<String, usize>,
    /// The key for each span of a key or value.
    spans: HashMap<Range<usize>, String>,
}

impl Locations {
    /// Indexes a parsed text. The TOML parser limits nesting to 80 levels, which bounds the recursion.
    pub(super) fn new(text: &str, root: &DeTable<'_>) -> Locations {
        let lines =
            std::iter::once(0).chain(text.match_indices('\n').map(|(offset, _)| offset + 1)).collect();
        let mut locations = Locations { lines, keys: BTreeMap::new(), spans: HashMap::new() };
        locations.index_table("", root);
        locations
    }

    /// Indexes only the lines, for a text that is not valid TOML.
    pub(super) fn lines_only(text: &str) -> Locations {
        Locations::new(text, &DeTable::new())
    }

    fn index_table(&mut self, path: &str, table: &DeTable<'_>) {
        for (key, value) in table {
            let path =
                if path.is_empty() { key.get_ref().to_string() } else { format!("{path}.{}", key.get_ref()) };
            self.index_key(&path, key.span());
            self.index_value(&path, value);
        }
    }

    fn index_value(&mut self, path: &str, value: &Spanned<DeValue<'_>>) {
        self.spans.insert(value.span(), path.to_owned());
        match value.get_ref() {
            DeValue::Table(table) => self.index_table(path, table),
            DeValue::Array(array) => {
                for (i, element) in array.iter().enumerate() {
                    let path = format!("{path}[{i}]");
                    self.index_key(&path, element.span());
                    self.index_value(&path, element);
                }
            }
            _ => {}
        }
    }

    fn index_key(&mut self, path: &str, span: Range<usize>) {
        self.keys.insert(path.to_owned(), span.start);
        self.spans.insert(span, path.to_owned());
    }

    /// The 1-based line of a byte offset.
    pub(super) fn line_at(&self, byte: usize) -> usize {
        self.lines.partition_point(|start| *start <= byte).max(1)
    }

    /// The line of a key or, if it is absent, of its nearest enclosing table.
    pub(super) fn line_of(&self, mut key: &str) -> usize {
        loop {
            if let Some(offset) = self.keys.get(key) {
                return self.line_at(*offset);
            }
            match key.rfind(['.', '[']) {
                Some(end) => key = &key[..end],
                None => return 1,
            }
        }
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.keys.contains_key(key)
    }

    /// The key for the span of a key or value.
    pub(super) fn key_of(&self, span: &Range<usize>) -> Option<&str> {
        self.spans.get(span).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_map_to_their_line_or_enclosing_table() {
        let text = "[a]\nb = 1\n\n[a.c]\nd = [ 1,\n  { e = 2 } ]\n[[a.f]]\ng = 3\n";
        let root = DeTable::parse(text).unwrap();
        let locations = Locations::new(text, root.get_ref());
        for (key, line) in [
            ("a", 1),
            ("a.b", 2),
            ("a.c", 4),
            ("a.c.d", 5),
            ("a.c.d[0]", 5),
            ("a.c.d[1]", 6),
            ("a.c.d[1].e", 6),
            ("a.c.d[1].absent", 6),
            ("a.c.absent.too", 4),
            ("a.f[0].g", 8),
            ("a.f[0].absent", 7),
            ("nothing", 1),
        ] {
            assert_eq!(locations.line_of(key), line, "{key}");
        }
        let offset = text.find('3').unwrap();
        assert_eq!(locations.key_of(&(offset..offset + 1)), Some("a.f[0].g"));
    }
}
