//! Divides a server's paths into classes, each of which one route can match.
//!
//! The balancer orders exact paths and prefixes as nginx does. Regular expressions are listed in the order in which
//! nginx meets them: the server's rewrites, nested locations, outer locations, and the rewrites of prefix locations.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::directive::Directive;
use super::location::{Location, Match};
use super::variables::Target;
use super::{pattern, proxy, script};
use crate::config::{Pattern, Route};

const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#').add(b'*');

/// A location has a decoded path, and a route an encoded one.
pub(super) fn encode(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED).to_string()
}

#[derive(Clone, Copy)]
pub(super) enum Entry<'a> {
    Location(&'a Location<'a>),
    /// The path of a proxied location without its final slash, which nginx redirects.
    AddSlash(&'a Location<'a>),
    /// The server's script decides.
    Server,
}

pub(super) struct Class<'a> {
    /// Has only the keys that match a path.
    pub(super) matcher: Route,
    pub(super) target: Target,
    pub(super) entry: Entry<'a>,
    /// The `rewrite` or `if` whose matches form this class.
    pub(super) test: Option<&'a Directive>,
    /// Those whose matches belong to other classes.
    pub(super) failed_tests: Vec<&'a Directive>,
}

impl<'a> Class<'a> {
    fn new(matcher: Route, target: Target, entry: Entry<'a>) -> Class<'a> {
        Class { matcher, target, entry, test: None, failed_tests: Vec::new() }
    }

    fn exact(path: &str, entry: Entry<'a>) -> Class<'a> {
        Class::new(Route { path: Some(encode(path)), ..Route::default() }, Target::exact(path), entry)
    }

    fn regex(regex: &Pattern, within: Option<&str>, entry: Entry<'a>) -> Class<'a> {
        let own = pattern::start(regex);
        let outer = within.unwrap_or("/");
        let target = Target::starting_with(if own.len() > outer.len() { &own } else { outer });
        Class::new(
            Route { path_regex: Some(regex.clone()), within: within.map(encode), ..Route::default() },
            target,
            entry,
        )
    }
}

#[derive(Default)]
struct Classes<'a> {
    paths: Vec<Class<'a>>,
    regexes: Vec<Class<'a>>,
    rewrites: Vec<Class<'a>>,
}

pub(super) fn of<'a>(root: &'a Location<'a>) -> Vec<Class<'a>> {
    let mut found = Classes::default();
    found.add_prefix(root, &[], false);
    found.add_slash_redirects(root);
    for (location, regex) in root.regexes() {
        found.regexes.push(Class::regex(regex, None, Entry::Location(location)));
    }

    let server = root.scope.block;
    let mut classes = tests(server, None, Entry::Server);
    let server_tests: Vec<&Directive> = classes.iter().filter_map(|class| class.test).collect();
    for prefix in found.paths.iter().filter(|class| class.matcher.before_regex) {
        classes.extend(tests(server, Some(&prefix.target.start), Entry::Server));
    }

    for mut class in found.regexes.into_iter().chain(found.rewrites).chain(found.paths) {
        class.failed_tests.extend_from_slice(&server_tests);
        classes.push(class);
    }
    classes
}

impl<'a> Classes<'a> {
    /// `outer` are the regular expressions of the enclosing locations that still apply, without the server's.
    fn add_prefix(
        &mut self,
        location: &'a Location<'a>,
        outer: &[(&'a Location<'a>, &'a Pattern)],
        before_regex: bool,
    ) {
        let is_server = location.scope.block.name == "server";
        let start = if is_server { "/" } else { location.path().unwrap_or("/") };
        let mut regexes = if is_server { Vec::new() } else { location.regexes() };
        regexes.extend_from_slice(outer);

        for nested in &location.nested {
            match nested.matches {
                Match::Exact(path) => self.paths.push(Class::exact(path, Entry::Location(nested))),
                Match::Prefix { before_regex: true, .. } => {
                    self.add_prefix(nested, outer, before_regex || is_server)
                }
                Match::Prefix { .. } => self.add_prefix(nested, &regexes, before_regex),
                Match::Regex(_) | Match::Named(_) => {}
            }
        }
        if location.nested.iter().any(|nested| nested.prefix() == Some(start)) {
            return;
        }

        for (nested, regex) in regexes.into_iter().filter(|(_, regex)| pattern::may_match(regex, start)) {
            self.regexes.push(Class::regex(regex, Some(start), Entry::Location(nested)));
        }

        let entry = Entry::Location(location);
        let matcher = Route { path_starts_with: Some(encode(start)), before_regex, ..Route::default() };
        let mut class = Class::new(matcher, Target::starting_with(start), entry);
        if !is_server {
            let rewrites = tests(location.scope.block, Some(start), entry);
            class.failed_tests.extend(rewrites.iter().filter_map(|class| class.test));
            self.rewrites.extend(rewrites);
        }
        self.paths.push(class);
    }

    fn add_slash_redirects(&mut self, root: &'a Location<'a>) {
        for location in root.descendants() {
            if let Some(bare) = location.path().and_then(|path| path.strip_suffix('/'))
                && !bare.is_empty()
                && proxy::directive(location.scope.block).is_some()
                && self.paths.iter().all(|class| class.target.start != bare)
            {
                self.paths.push(Class::exact(bare, Entry::AddSlash(location)));
            }
        }
    }
}

/// A class for each test of the path in a block's script.
fn tests<'a>(block: &'a Directive, within: Option<&str>, entry: Entry<'a>) -> Vec<Class<'a>> {
    let steps = block.block.iter().filter(|child| matches!(child.name.as_str(), "if" | "rewrite"));
    let mut classes: Vec<Class<'a>> = Vec::new();
    for step in steps.flat_map(|step| std::iter::once(step).chain(&step.block)) {
        let Some(regex) = script::path_test(step) else { continue };
        if !script::is_catch_all(&regex) && pattern::may_match(&regex, within.unwrap_or("/")) {
            let failed_tests = classes.iter().filter_map(|class| class.test).collect();
            classes.push(Class { test: Some(step), failed_tests, ..Class::regex(&regex, within, entry) });
        }
    }
    classes
}
