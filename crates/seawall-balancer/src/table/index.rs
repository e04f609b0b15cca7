//! Finds routes by host and path with a few hash lookups, however many routes there are. Only regular expressions
//! are tried one by one.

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
    /// By prefix, with its final dot.
    prefixes: HashMap<String, Paths>,
    any: Paths,
}

/// One host's routes, as ranges of the sorted list.
#[derive(Default)]
pub(super) struct Paths {
    exact: HashMap<Vec<u8>, Range<usize>>,
    prefixes: HashMap<Vec<u8>, Range<usize>>,
    /// The distinct lengths of `prefixes`, longest first.
    lengths: Vec<usize>,
    /// The routes without a path.
    all: Range<usize>,
    regexes: Range<usize>,
    search: Search,
    /// The exact paths and prefixes of the routes that refuse clients.
    pub(super) restricted: Vec<Vec<u8>>,
    pub(super) has_restricted_regex: bool,
}

/// The cheapest search that serves all of a host's routes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Search {
    #[default]
    WithoutPath,
    BySegment,
    Full,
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
            let rank = (Reverse(key.len()), key, Reverse(conditions), config.path_starts_with.is_some());
            // The sort is stable, so regular expressions keep their order.
            (host.clone(), config.path.is_none(), config.path_regex.is_none().then_some(rank))
        });
        let mut index = Index::default();
        for (i, RouteEntry { host, config, .. }) in routes.iter().enumerate() {
            let paths = match host {
                HostPattern::Exact(name) => index.exact.entry(name.clone()).or_default(),
                HostPattern::Suffix(suffix) => index.suffixes.entry(suffix.clone()).or_default(),
                HostPattern::Prefix(prefix) => index.prefixes.entry(prefix.clone()).or_default(),
                HostPattern::Any => &mut index.any,
            };
            let key = path::match_key(config.path_pattern()).into_owned();
            if config.is_restricted() && config.path_regex.is_some() {
                paths.has_restricted_regex = true;
            } else if config.is_restricted() && key.len() > 1 {
                paths.restricted.push(key.clone());
            }

            let range = if config.path.is_some() {
                paths.exact.entry(key).or_default()
            } else if config.path_regex.is_some() {
                &mut paths.regexes
            } else if key.is_empty() {
                &mut paths.all
            } else {
                if paths.lengths.last() != Some(&key.len()) {
                    paths.lengths.push(key.len());
                }
                paths.prefixes.entry(key).or_default()
            };
            *range = if range.end == i { range.start..i + 1 } else { i..i + 1 };

            if config.path_regex.is_some() || config.path_starts_with.is_some() {
                paths.search = Search::Full;
            } else if !config.path_pattern().is_empty() {
                paths.search = paths.search.max(Search::BySegment);
            }
        }
        index
    }

    pub(super) fn paths(&self, host: &str) -> &Paths {
        let lower;
        let host = host.strip_suffix('.').unwrap_or(host);
        let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
        let host = if host.bytes().any(|b| b.is_ascii_uppercase()) {
            lower = host.to_ascii_lowercase();
            lower.as_str()
        } else {
            host
        };
        self.exact.get(host).or_else(|| self.wildcard(host)).unwrap_or(&self.any)
    }

    fn wildcard(&self, host: &str) -> Option<&Paths> {
        if self.suffixes.is_empty() && self.prefixes.is_empty() {
            return None;
        }

        let by_suffix = host.match_indices('.').find_map(|(at, _)| self.suffixes.get(&host[at..]));
        if by_suffix.is_some() || self.prefixes.is_empty() {
            return by_suffix;
        }
        host.rmatch_indices('.').find_map(|(at, _)| self.prefixes.get(&host[..=at]))
    }
}

impl Paths {
    /// The first of `routes` that matches the path and `accepts` the request.
    pub(super) fn find<'a>(
        &self,
        routes: &[RouteEntry],
        path: impl FnOnce() -> &'a str,
        accepts: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        if self.search == Search::WithoutPath {
            return self.all.clone().find(|i| accepts(*i));
        }
        let key = path::match_key(path());
        let key = &*key;
        if self.search == Search::Full {
            return self.find_full(routes, key, &accepts);
        }

        let lengths = self.lengths.iter().copied().filter(|len| *len <= key.len() && ends_segment(key, *len));
        let prefixed = lengths.filter_map(|len| self.prefixes.get(&key[..len]));
        let ranges = self.exact.get(key).into_iter().chain(prefixed).chain([&self.all]);
        ranges.flat_map(Range::clone).find(|i| accepts(*i))
    }

    #[inline(never)]
    fn find_full(&self, routes: &[RouteEntry], key: &[u8], accepts: &dyn Fn(usize) -> bool) -> Option<usize> {
        let mut exact = self.exact.get(key).cloned().unwrap_or_default();
        if let Some(found) = exact.find(|i| accepts(*i)) {
            return Some(found);
        }

        let with_length = |len: &usize| {
            let mut range = self.prefixes.get(key.get(..*len)?)?.clone();
            range.find(|i| {
                (ends_segment(key, *len) || routes[*i].config.path_starts_with.is_some()) && accepts(*i)
            })
        };
        let longest =
            self.lengths.iter().find_map(with_length).or_else(|| self.all.clone().find(|i| accepts(*i)));
        let enclosing = longest.map(|i| &routes[i].config);
        let is_tried = |i: usize| match routes[i].config.within.as_deref() {
            None => !enclosing.is_some_and(|route| route.before_regex),
            within => within == enclosing.and_then(|route| route.prefix()),
        };

        let matches =
            |i: usize| routes[i].config.path_regex.as_ref().is_some_and(|own| own.regex().is_match(key));
        self.regexes.clone().find(|i| is_tried(*i) && accepts(*i) && matches(*i)).or(longest)
    }
}

/// Whether the first `len` bytes of `key` are whole segments.
fn ends_segment(key: &[u8], len: usize) -> bool {
    len == key.len() || key[len] == b'/' || key[len - 1] == b'/'
}
