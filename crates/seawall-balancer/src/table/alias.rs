//! Finds the rules that a request would evade by naming a restricted resource in another way.

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use seawall_proxy::Request;
use seawall_proxy::path::{Ambiguous, match_key};

use super::Table;
use super::index::Paths;
use super::spelling::readings;
use crate::config::Route;

/// Another path for what a request names, whose route has other restrictions.
pub(crate) struct Alias {
    pub(crate) route: usize,
    /// Decoded.
    pub(crate) path: Vec<u8>,
    /// Whether it depends on how a backend parses the request's path.
    pub(crate) is_ambiguous: bool,
}

impl Table {
    /// The restricted paths that a backend or a file system may take the request's path for.
    pub(crate) fn aliases(
        &self,
        route: usize,
        request: &Request,
        listener: &str,
    ) -> Result<Vec<Alias>, Ambiguous> {
        let own = &self.routes[route];
        let has_backends = !own.pools.is_empty();
        let mut aliases = Vec::new();
        if !own.host_is_restricted || !(has_backends || own.site.is_some()) {
            return Ok(aliases);
        }

        let paths = self.paths(request, listener);
        let readings = if has_backends { readings(request.path())? } else { Vec::new() };
        let others = readings.iter().map(|path| (path.as_str(), true));
        for (path, is_ambiguous) in [(request.path(), false)].into_iter().chain(others) {
            let alias =
                |path: Vec<u8>| Some(Alias { is_ambiguous, ..self.alias(route, path, request, listener)? });
            let key = match_key(path);
            let separated = separate_prefix(&own.config, &key);
            let key: &[u8] = separated.as_deref().unwrap_or(&*key);
            if is_ambiguous || separated.is_some() {
                aliases.extend(alias(key.to_vec()));
            }

            // A route for this very spelling is a deliberate exception.
            if *key != *match_key(own.config.path_pattern()) {
                let similar = look_alikes(paths, key, has_backends).into_iter().filter_map(alias);
                let outranks = |other: &Alias| {
                    self.find_decoded(key, request, listener)
                        .is_none_or(|exact| self.outranks(other.route, exact))
                };
                aliases.extend(similar.filter(outranks));
            }
        }
        Ok(aliases)
    }

    /// The restricted path of the `file` that `index` or `try` led to, from the path that was `searched`.
    pub(crate) fn file_alias(
        &self,
        route: usize,
        searched: &str,
        file: &[u8],
        request: &Request,
        listener: &str,
    ) -> Option<Alias> {
        let key = requested_key(&self.routes[route].config, request);
        let alias = self.alias(route, path_of_file(&key, &match_key(searched), file)?, request, listener)?;
        let other = &self.routes[alias.route].config;

        // Such as a public `/login` that serves `/login.html` on a restricted site.
        let is_exception = encloses(other, &key);
        // Such as `/about.html`, which is to be found only as `/about`.
        let is_index = key.ends_with(b"/") && alias.path.starts_with(&key);
        let is_renamed = !is_index && other.respond.as_ref().is_some_and(|respond| respond.status == 404);
        (!is_exception && !is_renamed).then_some(alias)
    }

    /// Whether the route for the path of the `file` that `index` or `try` led to would not send it. It may then be
    /// the source of a script.
    pub(crate) fn withholds_file(
        &self,
        route: usize,
        searched: &str,
        file: &[u8],
        is_index: bool,
        request: &Request,
        listener: &str,
    ) -> bool {
        let own = &self.routes[route].config;
        let key = requested_key(own, request);
        let path = path_of_file(&key, &match_key(searched), file);
        let Some(owner) = path.and_then(|path| self.find_decoded(&path, request, listener)) else {
            return false;
        };

        let other = &self.routes[owner].config;
        if other.files.as_ref().is_some_and(|files| files.tries(file)) {
            return false;
        }
        if owner == route {
            return is_index;
        }
        if !is_index {
            return !self.routes[owner].pools.is_empty() && !encloses(other, &key);
        }

        // Such as a start page in front of an application, or `/index.html` that redirects to `/`.
        let is_exception = own.path_regex.is_none() && encloses(other, &key);
        let is_renamed = other.path.is_some() && other.redirect.is_some();
        !is_exception && !is_renamed
    }

    /// Whether a rule may name a path under the route's prefix.
    pub(crate) fn has_rules_under(&self, route: &Route, request: &Request, listener: &str) -> bool {
        let paths = self.paths(request, listener);
        let prefix = match_key(route.prefix().unwrap_or("/"));
        let is_under = |named: &Vec<u8>| named.len() > prefix.len() && named.starts_with(&prefix);
        paths.has_restricted_regex || paths.restricted.iter().any(is_under)
    }

    fn paths(&self, request: &Request, listener: &str) -> &Paths {
        self.index.paths(if self.is_internal(listener) { "" } else { request.host() })
    }

    fn alias(&self, own: usize, path: Vec<u8>, request: &Request, listener: &str) -> Option<Alias> {
        let route = self.find_decoded(&path, request, listener)?;
        let other = &self.routes[route].config;
        let differs = other.is_restricted() && !other.has_same_restrictions(&self.routes[own].config);
        differs.then_some(Alias { route, path, is_ambiguous: false })
    }

    fn find_decoded(&self, path: &[u8], request: &Request, listener: &str) -> Option<usize> {
        let encoded = percent_encode(path, NON_ALPHANUMERIC).to_string();
        self.find_path(request, || encoded.as_str(), listener)
    }

    /// Whether the route `first` would be chosen for a path that `second` matches too.
    fn outranks(&self, first: usize, second: usize) -> bool {
        let [a, b] = [first, second].map(|index| &self.routes[index].config);
        match (&a.path_regex, &b.path_regex) {
            _ if a.path.is_some() => true,
            (Some(_), Some(_)) => first < second,
            (Some(_), None) => !b.before_regex || a.within.is_some(),
            (None, Some(_)) => a.before_regex && a.prefix() != b.within.as_deref(),
            (None, None) => a.path_pattern().len() > b.path_pattern().len(),
        }
    }
}

/// The paths that rules may name, and that differ from `key` only in case or, with `any_ending`, by a final slash.
fn look_alikes(paths: &Paths, key: &[u8], any_ending: bool) -> Vec<Vec<u8>> {
    let mut found: Vec<Vec<u8>> = Vec::new();
    for named in &paths.restricted {
        let stem = without_slash(named);
        let Some((start, rest)) = key.split_at_checked(stem.len()) else { continue };
        if !start.eq_ignore_ascii_case(stem) {
            continue;
        }
        if any_ending && matches!(rest, b"" | b"/") {
            found.push(named.clone());
        } else if start != stem {
            found.push([stem, rest].concat());
        }
    }

    if paths.has_restricted_regex {
        if any_ending && key.len() > 1 && key.ends_with(b"/") {
            found.extend([without_slash(key).to_vec(), without_slash(key).to_ascii_lowercase()]);
        }
        if key.iter().any(u8::is_ascii_uppercase) {
            found.push(key.to_ascii_lowercase());
        }
    }
    found.retain(|other| other.as_slice() != key);
    found.dedup();
    found
}

/// Whether `key` is under the route's prefix.
fn encloses(route: &Route, key: &[u8]) -> bool {
    route.prefix().is_some_and(|prefix| {
        key.strip_prefix(without_slash(&match_key(prefix))).is_some_and(|rest| rest.starts_with(b"/"))
    })
}

fn requested_key(route: &Route, request: &Request) -> Vec<u8> {
    let key = match_key(request.path());
    separate_prefix(route, &key).unwrap_or_else(|| key.to_vec())
}

/// A route that replaces `/api` with `/` gives `/apiadmin` the meaning of `/api/admin`.
fn separate_prefix(route: &Route, key: &[u8]) -> Option<Vec<u8>> {
    let adds_slash = route.rewrite.is_some() || route.replace_prefix.as_ref()?.ends_with('/');
    let prefix = match_key(route.path_starts_with.as_deref()?);
    let rest = key.strip_prefix(&*prefix)?;

    let is_joined = adds_slash && !prefix.ends_with(b"/") && !rest.starts_with(b"/");
    is_joined.then(|| [&*prefix, b"/".as_slice(), rest].concat())
}

/// The path by which a client would name `file`, on a route that turns `requested` into `searched`.
fn path_of_file(requested: &[u8], searched: &[u8], file: &[u8]) -> Option<Vec<u8>> {
    let requested = without_slash(requested);
    let searched = without_slash(searched);
    let kept = requested.iter().rev().zip(searched.iter().rev()).take_while(|(a, b)| a == b).count();

    let rest = file.strip_prefix(&searched[..searched.len() - kept])?;
    let mut path = [&requested[..requested.len() - kept], rest].concat();
    path.dedup_by(|next, previous| *next == b'/' && *previous == b'/');
    Some(path)
}

fn without_slash(key: &[u8]) -> &[u8] {
    key.strip_suffix(b"/").unwrap_or(key)
}
