//! `root`, `alias`, `index` and `try_files`.
//!
//! nginx serves an index file or a fallback through another location, with that location's rules. The balancer stays
//! in the route. It applies most of those rules itself (`table::alias`), and withholds a file that nginx proxies.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::catalog::{self, Kind};
use super::classes::encode;
use super::directive::{Directive, Refused};
use super::location::{self, Match};
use super::pattern;
use super::request::{Purpose, Request, respond};
use super::variables::{Target, template};
use crate::config::{Encoding, Rewrite, Route, StaticFiles};

const ROOTS: [&str; 2] = ["root", "alias"];

pub(super) fn apply(request: &Request<'_>, route: &mut Route) -> Result<(), Refused> {
    let try_files = request.scope.block.children("try_files").next();
    match request.scope.all(&ROOTS).pop() {
        Some(root) => {
            let mut files =
                StaticFiles { root_dir: root_dir(request, root, route)?, ..StaticFiles::default() };
            if let Some(try_files) = try_files {
                files.candidates = candidates(request, try_files)?;
            }
            if request.purpose == Purpose::Client && files.candidates.iter().any(|name| name.ends_with('/')) {
                files.index = index(request, root, &Route { files: Some(files.clone()), ..route.clone() });
            }
            for (name, encoding) in [("brotli_static", Encoding::Br), ("gzip_static", Encoding::Gzip)] {
                files.precompressed.extend(request.scope.flag(name, false).then_some(encoding));
            }
            files.charset = charset(request);
            if let Some(default) = request.scope.block.children("default_type").next() {
                default.differs("a file of an unknown type is application/octet-stream");
            }
            route.files = Some(files);
        }
        None => {
            if route.access.is_empty() && request.location.scope.block.name == "location" {
                request.scope.block.differs("it has no root, and nginx's default directory is not served");
            }
            route.respond = respond(404).respond;
        }
    }

    if let Some(try_files) = try_files.filter(|_| request.purpose == Purpose::Client)
        && fallback(request, try_files, route).is_none()
    {
        try_files.refuse("a missing file gets 404: the fallback must be a file under the same root and rules, or a named location that proxies the same path");
    }

    if request.purpose == Purpose::Client
        && route.pool.is_none()
        && let Some(page) = not_found(request, route)
        && let Some(files) = &mut route.files
    {
        files.not_found = Some(page);
    }
    Ok(())
}

fn charset(request: &Request<'_>) -> Option<String> {
    let directive = request.scope.enabled("charset")?;
    directive.differs("only a constant name is declared, and only for text files");
    Some(directive.arg(0).to_owned()).filter(|name| !name.is_empty() && !name.contains('$'))
}

/// The file of `error_page 404`, if it is under the route's root and rules.
fn not_found(request: &Request<'_>, route: &Route) -> Option<String> {
    let root_dir = &route.files.as_ref()?.root_dir;
    let block = request.scope.owner(&["error_page"])?;
    let page = block.block.iter().find(|child| child.name == "error_page" && child.has("404"))?;
    let uri = page.args.last()?;
    let changes_status = page.args.iter().any(|arg| arg.starts_with('=') && arg != "=404");
    if changes_status || !uri.starts_with('/') || uri.ends_with('/') || uri.contains(['$', '?', '%', '{']) {
        return None;
    }

    let target = request.internal(page, uri, Purpose::Fallback).ok()?;
    let path = Target::rewritten(target.rewrite.as_ref()?.to.as_str());
    let files = target.files.as_ref().filter(|files| files.tries(path.path.as_bytes()))?;
    if files.root_dir != *root_dir || !path.is_exact() || !covers(route, &target) {
        return None;
    }
    page.differs("the page is sent only for a file that is missing under the same root");
    Some(path.path)
}

/// Makes browsers revalidate the route's files if they may not keep its fallback. They would otherwise go on running
/// the previous release of a single-page application.
fn keep_revalidation(try_files: &Directive, route: &mut Route, target: &Route) -> Result<(), Refused> {
    let expires_at_once =
        |value: &str| ["no-cache", "no-store", "max-age=0"].into_iter().any(|word| value.contains(word));
    if cache_control(route).next().is_none() && cache_control(target).any(expires_at_once) {
        let headers = route.success_headers.get_or_insert_default();
        headers.set.insert("cache-control".to_owned(), template(try_files, "no-cache")?);
        try_files.differs("its fallback is not to be cached, so all its files get Cache-Control: no-cache");
    }
    Ok(())
}

fn cache_control(route: &Route) -> impl Iterator<Item = &str> {
    [&route.response_headers, &route.success_headers]
        .into_iter()
        .flatten()
        .flat_map(|changes| [&changes.set, &changes.add])
        .filter_map(|values| Some(values.get("cache-control")?.as_str()))
}

/// Also makes the route rewrite the path to one below the directory.
fn root_dir(request: &Request<'_>, root: &Directive, route: &mut Route) -> Result<PathBuf, Refused> {
    let value = request.site.fill_in(&request.variables.require(root, root.arg(0))?);
    let prefix = request.site.context.prefix;
    let varies = || root.refuse("the directory depends on the request");
    let constant = value.split('{').next().unwrap_or_default();
    if root.name == "root" {
        request.keep_target(root, route)?;
        return if constant == value { Ok(prefix.join(constant)) } else { Err(varies()) };
    }

    let (dir, rest) = value.split_at(constant.rfind('/').ok_or_else(|| root.invalid())?);
    let (modifier, start) = location::split(request.scope.owner(&ROOTS).unwrap_or(root));
    if modifier.starts_with('~') && request.rewrite_regex.is_none() {
        route.rewrite = Some(Rewrite { regex: None, to: template(root, rest)? });
    } else if constant == value {
        request.replace_start(root, start, &encode(rest), route)?;
    } else {
        return Err(varies());
    }
    Ok(prefix.join(if dir.is_empty() { "/" } else { dir }))
}

fn candidates(request: &Request<'_>, try_files: &Directive) -> Result<Vec<String>, Refused> {
    let mut variables = request.variables.clone();
    variables.target = Target::starting_with("/");

    let (_, names) = try_files.args.split_last().ok_or_else(|| try_files.invalid())?;
    let mut candidates = Vec::new();
    for name in names {
        let name = variables.require(try_files, name)?.replace("/{path}", "{path}");
        candidates.push(if name.starts_with(['/', '{']) { name } else { format!("/{name}") });
    }
    Ok(candidates)
}

/// Whether `route` serves no client that `target` would refuse.
fn covers(route: &Route, target: &Route) -> bool {
    !target.is_restricted() || target.has_same_restrictions(route)
}

fn report_headers(directive: &Directive, route: &Route, target: &Route, kept: &str) {
    if route.success_headers != target.success_headers || route.response_headers != target.response_headers {
        directive
            .differs(format!("it leads to a location with other response headers; {kept} apply to both"));
    }
}

fn index(request: &Request<'_>, root: &Directive, route: &Route) -> Vec<String> {
    let directives = request.scope.all(&["index"]);
    let cause = directives.first().copied().unwrap_or(root);
    let mut names: Vec<String> = directives.iter().flat_map(|directive| directive.args.clone()).collect();
    if names.is_empty() {
        names.push("index.html".to_owned());
    }

    let directories = directories(request);
    let target = &request.variables.target;
    names.retain(|name| {
        // nginx finds the file's location by the rewritten path, and the balancer its route by the client's.
        let is_page = matches!(name.rsplit('.').next(), Some("html" | "htm"));
        if target.is_rewritten && !target.is_exact() && !is_page {
            cause.refuse(format!("{name} is no index file after a rewrite, because it may be a script"));
            return false;
        }

        let is_served = |directory: &String| serves_index(request, cause, route, directory, name);
        let is_kept = !name.contains(['/', '$']) && directories.iter().all(is_served);
        if !is_kept {
            cause
                .refuse(format!("{name} is no index file, because another location handles or restricts it"));
        }
        is_kept
    });
    names
}

fn serves_index(
    request: &Request<'_>,
    cause: &Directive,
    route: &Route,
    directory: &str,
    name: &str,
) -> bool {
    let path = format!("{directory}{name}");
    // A regular expression may name no directory of its own. Another one then shows only the rules on file names.
    let found = request.site.server.root.find(&Target::exact(&path));
    if !is_own(request, directory) && found.is_some_and(|found| found.path().is_some()) {
        return true;
    }

    // A rewrite that takes the directory elsewhere has a route of its own.
    let is_diverted =
        || request.internal(cause, directory, Purpose::Fallback).is_ok_and(|other| other.files.is_none());
    if is_own(request, directory) && is_own(request, &path) && is_diverted() {
        return true;
    }

    // The balancer exempts a route inside a restricted prefix, and cannot trace a file back through every rewrite.
    let is_guarded = !route.rewrites_path() && found.is_some_and(|found| found.prefix().is_none());
    let Ok(target) = request.internal(cause, &path, Purpose::Fallback) else {
        // The route for FastCGI and the like refuses all. Another may proxy the file for some requests.
        return is_guarded && found.is_some_and(|found| has_handler(found.scope.block));
    };
    report_headers(cause, route, &target, "the directory's");
    if let Some(files) = &target.files {
        let has_same_root = route.files.as_ref().is_some_and(|own| own.root_dir == files.root_dir);
        let has_same_path = target.rewrite.as_ref().is_some_and(|rewrite| rewrite.to.as_str() == path);
        if !has_same_root || !(has_same_path || route.rewrites_path()) {
            cause.differs(format!("{path} leads to another file, but {directory} gets its own {name}"));
        }
    }
    target.files.as_ref().is_some_and(|files| files.tries(path.as_bytes()))
        && (is_guarded || covers(route, &target))
}

fn has_handler(location: &Directive) -> bool {
    location.block.iter().any(|child| catalog::kind(&child.name) == Kind::Handler)
}

fn is_own(request: &Request<'_>, path: &str) -> bool {
    let found = request.site.server.root.find(&Target::exact(path));
    found.is_some_and(|found| found.scope.block.is(request.location.scope.block))
}

/// The directories whose index files are examined: the location's own, and those in it that other locations name.
fn directories(request: &Request<'_>) -> BTreeSet<String> {
    let root = &request.site.server.root;
    let target = &request.variables.target;
    let mut directories = BTreeSet::new();
    for location in root.descendants() {
        let mut path = match &location.matches {
            Match::Regex(regex) => pattern::loose_start(regex),
            _ => location.path().unwrap_or_default().to_owned(),
        };
        path.truncate(path.rfind('/').map_or(0, |at| at + 1));
        if path.starts_with(&target.start) && is_own(request, &path) {
            directories.insert(path);
        }
    }

    if target.start.ends_with('/') {
        directories.insert(target.start.clone());
    } else if !target.is_exact() {
        directories.insert(format!("{}/", target.start));
    }
    directories
}

/// `None` if the last argument cannot be carried over.
fn fallback(request: &Request<'_>, try_files: &Directive, route: &mut Route) -> Option<()> {
    let last = try_files.args.last()?;
    if let Some(status) = last.strip_prefix('=') {
        if status != "404" {
            try_files.differs("a missing file gets 404");
        }
        return Some(());
    }

    let uri = request.variables.expand(last.split('?').next()?).ok()?;
    let target = request.internal(try_files, &uri, Purpose::Fallback).ok()?;
    if target.pool.is_some() {
        return merge_backend(try_files, route, target);
    }

    let path = Target::rewritten(target.rewrite.as_ref()?.to.as_str());
    let files = target.files.as_ref().filter(|files| files.tries(path.path.as_bytes()))?;
    let has_same_root = files.root_dir == route.files.as_ref()?.root_dir;
    if !has_same_root || !covers(route, &target) || (!path.is_exact() && route.rewrites_path()) {
        return None;
    }
    report_headers(try_files, route, &target, "this one's");
    keep_revalidation(try_files, route, &target).ok()?;
    route.files.as_mut()?.candidates.push(path.path);
    Some(())
}

fn merge_backend(try_files: &Directive, route: &mut Route, mut backend: Route) -> Option<()> {
    let has_same_path = route.rewrite == backend.rewrite && route.replace_prefix == backend.replace_prefix;
    if route.files.is_some() && !has_same_path {
        return None;
    }

    // Only the backend's location says which of the service's headers it needs.
    let mut own = Route { respond: None, ..route.clone() };
    if let Some((own, other)) = own.forward_auth.as_mut().zip(backend.forward_auth.as_ref()) {
        own.copy_headers.clone_from(&other.copy_headers);
    }
    report_headers(try_files, &own, &backend, "the backend's");

    if covers(&own, &backend) {
        backend.access = own.access;
        backend.basic_auth = own.basic_auth;
        backend.forward_auth = own.forward_auth;
        backend.satisfy = own.satisfy;
    } else if own.is_restricted() {
        return None;
    } else {
        try_files.differs("the access rules of the fallback apply to the files too");
    }

    backend.body_max = own.body_max.into_iter().chain(backend.body_max).min_by_key(|max| max.0);
    backend.rate = own.rate.or(backend.rate);
    backend.files = own.files;
    *route = backend;
    Some(())
}
