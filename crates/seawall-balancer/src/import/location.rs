//! A server's tree of locations, and nginx's search in it.

use super::directive::Directive;
use super::pattern;
use super::scope::Scope;
use super::variables::Target;
use crate::config::Pattern;

#[derive(Clone)]
pub(super) enum Match<'a> {
    Exact(&'a str),
    Prefix { start: &'a str, before_regex: bool },
    Regex(Pattern),
    Named(&'a str),
}

/// The server itself is the root, with an empty prefix.
pub(super) struct Location<'a> {
    pub(super) scope: Scope<'a>,
    pub(super) matches: Match<'a>,
    pub(super) nested: Vec<Location<'a>>,
    /// Which requests it gets is not known exactly, so it refuses all that it might get.
    pub(super) is_refused: bool,
}

/// The modifier and the path of a `location`.
pub(super) fn split(location: &Directive) -> (&str, &str) {
    let first = location.arg(0);
    if location.args.len() > 1 {
        return (first, location.arg(1));
    }
    let modifier = ["=", "^~", "~*", "~"].into_iter().find(|modifier| first.starts_with(*modifier));
    first.split_at(modifier.map_or(0, str::len))
}

impl<'a> Location<'a> {
    pub(super) fn root(scope: Scope<'a>) -> Location<'a> {
        let mut root = Location::new(scope, Match::Prefix { start: "", before_regex: false });
        root.remove_shadowed(&[]);
        root
    }

    fn new(scope: Scope<'a>, matches: Match<'a>) -> Location<'a> {
        let nested = scope
            .block
            .children("location")
            .filter_map(|block| Location::parse(scope.enter(block)))
            .collect();
        Location { scope, matches, nested, is_refused: false }
    }

    fn parse(scope: Scope<'a>) -> Option<Location<'a>> {
        let block = scope.block;
        let matches = match split(block) {
            (modifier @ ("~" | "~*"), source) => {
                return Location::parse_regex(scope, source, modifier == "~*");
            }
            ("", name) if name.starts_with('@') => Match::Named(name),
            ("" | "^~", "") => {
                block.refuse("its prefix is empty; write /");
                let matches = Match::Prefix { start: "/", before_regex: true };
                return Some(Location { scope, matches, nested: Vec::new(), is_refused: true });
            }
            (_, path)
                if !path.starts_with('/')
                    || ["//", "/./", "/../"].iter().any(|text| path.contains(*text)) =>
            {
                block.differs("no normalised path matches it");
                return None;
            }
            ("=", path) => Match::Exact(path),
            (modifier, start) => Match::Prefix { start, before_regex: modifier == "^~" },
        };
        Some(Location::new(scope, matches))
    }

    fn parse_regex(scope: Scope<'a>, source: &str, ignores_case: bool) -> Option<Location<'a>> {
        let exact = pattern::translate(source, ignores_case);
        let mut is_refused = exact.is_none();
        if is_refused {
            scope.block.refuse(pattern::UNSUPPORTED);
        }
        for nested in scope.block.children("location") {
            nested.refuse("it is inside a regular expression's location; move it before that one");
            is_refused = true;
        }

        let regex = exact
            .or_else(|| pattern::widen(source, ignores_case))
            .or_else(|| pattern::translate("^", false))?;
        Some(Location { scope, matches: Match::Regex(regex), nested: Vec::new(), is_refused })
    }

    /// nginx enters only the longest prefix of each level, so `/a/b` hides a `/a/b/c` that is nested in `/a`.
    fn remove_shadowed(&mut self, longer: &[Match<'a>]) {
        self.nested.retain(|location| {
            let is_shadowed = longer.iter().any(|other| match (other, &location.matches) {
                (Match::Exact(other), Match::Exact(own)) => other == own,
                (Match::Prefix { start, .. }, _) => {
                    location.path().is_some_and(|path| path.starts_with(*start))
                }
                _ => false,
            });
            if is_shadowed {
                location.scope.block.differs("an outer location takes all its requests");
            }
            !is_shadowed
        });

        let siblings: Vec<Match<'a>> = self.nested.iter().map(|location| location.matches.clone()).collect();
        for location in self.nested.iter_mut().filter(|location| !location.nested.is_empty()) {
            let len = location.path().map_or(0, str::len);
            let mut hiding = longer.to_vec();
            hiding.extend(
                siblings
                    .iter()
                    .filter(|other| !matches!(other, Match::Prefix { start, .. } if start.len() <= len))
                    .cloned(),
            );
            location.remove_shadowed(&hiding);
        }
    }

    /// The exact path or the prefix.
    pub(super) fn path(&self) -> Option<&'a str> {
        match self.matches {
            Match::Exact(path) | Match::Prefix { start: path, .. } => Some(path),
            _ => None,
        }
    }

    pub(super) fn prefix(&self) -> Option<&'a str> {
        self.path().filter(|_| matches!(self.matches, Match::Prefix { .. }))
    }

    /// Whether it takes precedence over the regular expressions beside it.
    pub(super) fn is_before_regex(&self) -> bool {
        matches!(self.matches, Match::Prefix { before_regex: true, .. })
    }

    pub(super) fn regexes(&self) -> Vec<(&Location<'a>, &Pattern)> {
        self.nested
            .iter()
            .filter_map(|location| match &location.matches {
                Match::Regex(regex) => Some((location, regex)),
                _ => None,
            })
            .collect()
    }

    pub(super) fn descendants(&self) -> Vec<&Location<'a>> {
        self.nested
            .iter()
            .flat_map(|location| std::iter::once(location).chain(location.descendants()))
            .collect()
    }

    pub(super) fn named(&self, name: &str) -> Option<&Location<'a>> {
        self.nested.iter().find(|location| matches!(location.matches, Match::Named(own) if own == name))
    }

    /// `None` if the location depends on a part of the path that is not known.
    pub(super) fn find(&self, target: &Target) -> Option<&Location<'a>> {
        let known = target.start.as_str();
        for location in &self.nested {
            match location.matches {
                Match::Exact(path) if target.is_exact() && path == known => return Some(location),
                Match::Prefix { start, .. } if start == known => {}
                _ if !target.is_exact() && location.path().is_some_and(|path| path.starts_with(known)) => {
                    return None;
                }
                _ => {}
            }
        }

        let prefixes = self
            .nested
            .iter()
            .filter(|location| location.prefix().is_some_and(|start| known.starts_with(start)));
        let longest = prefixes.max_by_key(|location| location.prefix().map(str::len));
        let found = longest.map_or(Some(self), |location| location.find(target))?;
        if found.prefix().is_none() || longest.is_some_and(Location::is_before_regex) {
            return Some(found);
        }

        for (location, regex) in self.regexes() {
            if target.matches(regex)? {
                return Some(location);
            }
        }
        Some(found)
    }
}
