//! Finds routes by host and path with a few hash lookups, however many routes there are.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::Range;

use seawall_proxy::path;

use super::{HostPattern, RouteEntry};

#[derive(Default)]
pub(super) struct Index {
    exact: HashMap<String, Paths>,
    /// By suffix, with its leading dot.
    suffixes: HashMap<String, Paths>,
    any: Paths,
}

/// One host's routes, as ranges of the sorted list.
#[derive(Default)]
struct Paths {
    exact: HashMap<Vec<u8>, Range<usize>>,
    prefixes: HashMap<Vec<u8>, Range<usize>>,
    /// The distinct lengths of `prefixes`, longest first.
    lengths: Vec<usize>,
    /// The routes without a path.
    all: Range<usize>,
}

impl Index {
    /// Sorts `routes` into matching order and indexes them.
    pub(super) fn new(routes: &mut [RouteEntry]) -> Index {
        routes.sort_by_cached_key(|RouteEntry { host, config, .. }| {
            let key = path::match_key(config.path_pattern()).into_owned();
            let conditions = (
                !config.methods.is_empty(),
                config.headers.len(),
                config.query.len(),
                !config.listeners.is_empty(),
            );
            (host.clone(), config.path.is_none(), Reverse(key.len()), key, Reverse(conditions))
        });
        let mut index = Index::default();
        for (i, RouteEntry { host, config, .. }) in routes.iter().enumerate() {
            let paths = match host {
                HostPattern::Exact(name) => index.exact.entry(name.clone()).or_default(),
                HostPattern::Suffix(suffix) => index.suffixes.entry(suffix.clone()).or_default(),
                HostPattern::Any => &mut index.any,
            };
            let key = path::match_key(config.path_pattern()).into_owned();
            let range = if config.path.is_some() {
                paths.exact.entry(key).or_default()
            } else if key.is_empty() {
                &mut paths.all
            } else {
                if paths.lengths.last() != Some(&key.len()) {
                    paths.lengths.push(key.len());
                }
                paths.prefixes.entry(key).or_default()
            };
            *range = if range.end == i { range.start..i + 1 } else { i..i + 1 };
        }
        index
    }

    /// The first route for `host` and `path` that `accepts` the request.
    pub(super) fn find(&self, host: &str, path: &[u8], accepts: impl Fn(usize) -> bool) -> Option<usize> {
        let paths = self.paths(host);
        // A prefix matches whole segments.
        let is_boundary = |len: usize| len == path.len() || path[len] == b'/' || path[len - 1] == b'/';
        let lengths = paths.lengths.iter().copied().filter(|len| *len <= path.len() && is_boundary(*len));
        let prefixed = lengths.filter_map(|len| paths.prefixes.get(&path[..len]));
        let ranges = paths.exact.get(path).into_iter().chain(prefixed).chain([&paths.all]);
        ranges.flat_map(Range::clone).find(|i| accepts(*i))
    }

    fn paths(&self, host: &str) -> &Paths {
        let lower;
        let host = host.strip_suffix('.').unwrap_or(host);
        let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
        let host = if host.bytes().any(|b| b.is_ascii_uppercase()) {
            lower = host.to_ascii_lowercase();
            lower.as_str()
        } else {
            host
        };
        let wildcard = || host.match_indices('.').find_map(|(at, _)| self.suffixes.get(&host[at..]));
        self.exact.get(host).or_else(wildcard).unwrap_or(&self.any)
    }
}
