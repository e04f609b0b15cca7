//! The identity of a series.

use std::fmt;
use std::sync::Arc;

use serde::{Serialize, Serializer};

/// The label that holds the metric's name.
pub const NAME: &str = "__name__";

type Pair = (Arc<str>, Arc<str>);

/// A metric name and a set of labels. Cheap to clone. As in Prometheus, an empty value means no label.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Labels {
    /// First, so that a metric's series are adjacent in a sorted map; separate, so that dropping it is free.
    name: Option<Arc<str>>,
    /// Sorted by key.
    pairs: Arc<[Pair]>,
}

impl Labels {
    /// Of two pairs with the same key, the later one counts.
    pub fn new<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Labels {
        Labels::default().with_all(&mut pairs.into_iter())
    }

    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        if key == NAME {
            return self.name();
        }
        self.pairs.iter().find(|pair| &*pair.0 == key).map(|pair| &*pair.1)
    }

    /// The labels in order of their keys, without the name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(key, value)| (&**key, &**value))
    }

    /// Adds or replaces a label, or removes it if `value` is empty.
    #[must_use]
    pub fn with(&self, key: &str, value: &str) -> Labels {
        self.with_all(&mut [(key, value)].into_iter())
    }

    pub(crate) fn with_all(&self, changes: &mut dyn Iterator<Item = (&str, &str)>) -> Labels {
        let (mut name, mut pairs) = (self.name.clone(), self.pairs.to_vec());
        for (key, value) in changes {
            let value = (!value.is_empty()).then(|| Arc::from(value));
            if key == NAME {
                name = value;
                continue;
            }
            match (pairs.binary_search_by(|pair| (*pair.0).cmp(key)), value) {
                (Ok(at), Some(value)) => pairs[at].1 = value,
                (Ok(at), None) => drop(pairs.remove(at)),
                (Err(at), Some(value)) => pairs.insert(at, (key.into(), value)),
                (Err(_), None) => {}
            }
        }
        Labels { name, pairs: pairs.into() }
    }

    #[must_use]
    pub fn without_name(&self) -> Labels {
        Labels { name: None, pairs: self.pairs.clone() }
    }

    /// The labels whose keys `keep` accepts. The name has the key [`NAME`].
    pub(crate) fn filter(&self, keep: &dyn Fn(&str) -> bool) -> Labels {
        let pairs = self.pairs.iter().filter(|pair| keep(&pair.0)).cloned().collect();
        Labels { name: self.name.clone().filter(|_| keep(NAME)), pairs }
    }

    /// An estimate of the heap memory used.
    pub(crate) fn bytes(&self) -> usize {
        const PER_STRING: usize = 40;
        let text: usize = self.iter().map(|(key, value)| key.len() + value.len() + 2 * PER_STRING).sum();
        text + self.name().map_or(0, str::len) + PER_STRING
    }
}

impl<'a, const N: usize> From<[(&'a str, &'a str); N]> for Labels {
    fn from(pairs: [(&'a str, &'a str); N]) -> Labels {
        Labels::new(pairs)
    }
}

/// `name{key="value", …}`, which is also a selector for the series.
impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{{", self.name().unwrap_or_default())?;
        for (index, (key, value)) in self.iter().enumerate() {
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            write!(f, "{}{key}=\"{value}\"", if index == 0 { "" } else { ", " })?;
        }
        f.write_str("}")
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.name().map(|name| (NAME, name)).into_iter().chain(self.iter()))
    }
}

/// Whether `text` can be a label's key.
pub(crate) fn is_label_name(text: &str) -> bool {
    is_metric_name(text) && !text.contains(':')
}

pub(crate) fn is_metric_name(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit()) && text.bytes().all(is_name_byte)
}

pub(crate) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b':'
}
