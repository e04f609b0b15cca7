//! Follows a class of requests through nginx's phases, to the route that treats them alike.

use super::cases::{Case, excepted_methods};
use super::catalog::{self, Kind};
use super::classes::{Class, Entry, encode};
use super::directive::{Directive, Refused};
use super::location::{Location, Match};
use super::routes::Site;
use super::scope::Scope;
use super::script::{self, Flow};
use super::variables::{Target, Variables, template};
use super::{access, files, headers, options, pattern, proxy};
use crate::config::{Pattern, Respond, Rewrite, Route};

/// As in nginx.
const REDIRECTS_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    /// The target of `try_files`, `index` or `error_page`. Its own such targets are not followed.
    Fallback,
    /// The subrequest of `auth_request`, which no access rule applies to.
    Authentication,
}

#[derive(Clone)]
pub(super) struct Request<'a> {
    pub(super) site: &'a Site<'a>,
    pub(super) class: &'a Class<'a>,
    pub(super) case: &'a Case,
    pub(super) purpose: Purpose,
    pub(super) location: &'a Location<'a>,
    /// The location, or the `if` or `limit_except` in it that applies.
    pub(super) scope: Scope<'a>,
    pub(super) variables: Variables,
    /// The path has changed since the location was chosen.
    pub(super) pending_rewrite: bool,
    /// The path changes only if it matches this.
    pub(super) rewrite_regex: Option<Pattern>,
    /// A directive has tested the class's own regular expression.
    pub(super) has_tested_regex: bool,
    redirects: usize,
}

pub(super) fn respond(status: u16) -> Route {
    Route { respond: Some(Respond { status, ..Respond::default() }), ..Route::default() }
}

impl<'a> Request<'a> {
    pub(super) fn new(
        site: &'a Site<'a>,
        class: &'a Class<'a>,
        case: &'a Case,
        mut variables: Variables,
    ) -> Request<'a> {
        variables.target = class.target.clone();

        let location = &site.server.root;
        Request {
            site,
            class,
            case,
            purpose: Purpose::Client,
            location,
            scope: location.scope.clone(),
            variables,
            pending_rewrite: false,
            rewrite_regex: None,
            has_tested_regex: false,
            redirects: 0,
        }
    }

    pub(super) fn run(&mut self) -> Result<Route, Refused> {
        let server = self.location.scope.block;
        if let Flow::Reply(route) = script::run(self, server)? {
            return self.reply(*route);
        }

        match self.class.entry {
            Entry::Location(location) if !self.pending_rewrite => {
                if let Match::Regex(regex) = &location.matches {
                    self.variables.set_group_placeholders(regex);
                }
                self.enter(location)
            }
            Entry::AddSlash(location) if !self.pending_rewrite => {
                self.scope = location.scope.clone();
                if self.scope.get("internal").is_some() {
                    return self.reply(respond(404));
                }
                self.reply(script::redirect(server, 301, "{path}/{query}")?)
            }
            // The test is under a condition that does not hold, so the class is dropped unless another case needs it.
            Entry::Server if !self.has_tested_regex && self.case.is_only_one() => Err(Refused),
            _ => self.search(self.class.test.unwrap_or(server)),
        }
    }

    /// The route for an internal request for `uri`, which may be a named location.
    pub(super) fn internal(&self, cause: &Directive, uri: &str, purpose: Purpose) -> Result<Route, Refused> {
        let root = &self.site.server.root;
        let mut request = Request { purpose, location: root, scope: root.scope.clone(), ..self.clone() };
        if uri.starts_with('@') {
            return request.enter(root.named(uri).ok_or_else(|| cause.refuse("no location has that name"))?);
        }

        request.variables.target = Target::rewritten(uri);
        request.rewrite_regex = None;
        match script::run(&mut request, root.scope.block)? {
            Flow::Reply(route) => Ok(*route),
            _ => request.search(cause),
        }
    }

    fn search(&mut self, cause: &Directive) -> Result<Route, Refused> {
        let target = self.variables.target.clone();
        let found = self.site.server.root.find(&target);
        let location = found
            .ok_or_else(|| cause.refuse("which location serves the resulting path depends on the request"))?;
        if let Match::Regex(regex) = &location.matches {
            self.variables.capture(regex, &target.path);
        }
        self.enter(location)
    }

    fn enter(&mut self, location: &'a Location<'a>) -> Result<Route, Refused> {
        let block = location.scope.block;
        self.location = location;
        self.scope = location.scope.clone();
        self.pending_rewrite = false;
        self.redirects += 1;
        if self.redirects > REDIRECTS_MAX {
            return Err(block.refuse("its rewrites form a cycle"));
        }
        if location.is_refused {
            return Err(Refused);
        }

        let is_external = self.purpose == Purpose::Client && !self.variables.target.is_rewritten;
        if let Some(internal) = self.scope.get("internal").filter(|_| is_external) {
            if proxy::directive(block).is_none() {
                internal
                    .differs("clients get 404, but X-Accel-Redirect, error_page and index do not lead here");
            }
            return self.reply(respond(404));
        }

        // nginx does not run the location's script for a limited method.
        if let Some(limit) = self.limit(block)? {
            self.scope = self.scope.enter(limit);
        } else if block.name == "location" {
            match script::run(self, block)? {
                Flow::Reply(route) => return self.reply(*route),
                Flow::Last | Flow::Continue if self.pending_rewrite => {
                    self.scope.require_known()?;
                    return self.search(self.class.test.unwrap_or(block));
                }
                _ => {}
            }
        }
        self.content()
    }

    /// The `limit_except` that applies.
    fn limit(&self, block: &'a Directive) -> Result<Option<&'a Directive>, Refused> {
        let Some(limit) = block.children("limit_except").next() else { return Ok(None) };
        let excepted = excepted_methods(limit);
        let method = self
            .case
            .method
            .among(&excepted)
            .ok_or_else(|| limit.refuse("another location redirects to it"))?;
        Ok(excepted.iter().all(|other| other != method).then_some(limit))
    }

    fn reply(&self, mut route: Route) -> Result<Route, Refused> {
        self.scope.require_known()?;
        headers::response(self, &mut route);
        Ok(route)
    }

    fn content(&mut self) -> Result<Route, Refused> {
        self.scope.require_known()?;
        let blocks = [self.scope.block, self.location.scope.block];
        if let Some(handler) = blocks
            .iter()
            .flat_map(|block| &block.block)
            .find(|child| catalog::kind(&child.name) == Kind::Handler)
        {
            return Err(handler.refuse("only files and HTTP or gRPC backends can be served"));
        }

        let mut route = Route::default();
        if self.purpose != Purpose::Authentication {
            access::apply(self, &mut route)?;
        }
        options::apply(self, &mut route)?;
        headers::response(self, &mut route);
        match blocks.into_iter().find_map(proxy::directive) {
            Some(pass) => proxy::apply(self, pass, &mut route)?,
            None => files::apply(self, &mut route)?,
        }
        Ok(route)
    }

    /// Makes the route use the current target.
    pub(super) fn keep_target(&self, cause: &Directive, route: &mut Route) -> Result<(), Refused> {
        let Target { path, query, is_rewritten, .. } = &self.variables.target;
        if *is_rewritten {
            let to = template(cause, &format!("{path}{query}"))?;
            route.rewrite = Some(Rewrite { regex: self.rewrite_regex.clone(), to });
        }
        Ok(())
    }

    /// Makes the route use the current target with `new` in place of its start, `old`.
    pub(super) fn replace_start(
        &self,
        cause: &Directive,
        old: &str,
        new: &str,
        route: &mut Route,
    ) -> Result<(), Refused> {
        let target = &self.variables.target;
        if old == new {
            return self.keep_target(cause, route);
        }

        let matcher = &self.class.matcher;
        if target.is_rewritten {
            let rest = target
                .path
                .strip_prefix(old)
                .filter(|_| self.rewrite_regex.is_none())
                .ok_or_else(|| cause.invalid())?;
            route.rewrite =
                Some(Rewrite { regex: None, to: template(cause, &format!("{new}{rest}{}", target.query))? });
        } else if matcher.path_regex.is_none() && matcher.path_pattern() == encode(old) {
            route.replace_prefix = Some(new.to_owned());
        } else {
            let regex = pattern::translate(&format!("^{}(.*)", regex::escape(old)), false);
            route.rewrite = Some(Rewrite { regex, to: template(cause, &format!("{new}{{re.1}}"))? });
        }
        Ok(())
    }
}
