//! `proxy_pass` and `grpc_pass`, with the directives that go with them.

use super::directive::{Directive, Refused};
use super::request::{Purpose, Request};
use super::variables::template;
use super::{headers, pools};
use crate::config::{LocationRewrite, PoolProtocol, Rewrite, Route, Template};

/// Bodies are buffered in memory, so those that may be larger are streamed.
const BUFFERED_BODY_MAX: u64 = 64 << 20;

pub(super) fn directive(block: &Directive) -> Option<&Directive> {
    block.children("proxy_pass").chain(block.children("grpc_pass")).next()
}

struct Url<'a> {
    is_tls: bool,
    authority: &'a str,
    /// A template, or empty.
    uri: &'a str,
}

impl Url<'_> {
    fn parse(text: &str) -> Option<Url<'_>> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("grpc", text));
        let is_tls = match scheme {
            "http" | "grpc" => false,
            "https" | "grpcs" => true,
            _ => return None,
        };

        let (authority, uri) = if rest.starts_with("unix:") {
            rest.rsplit_once(':').filter(|(socket, _)| *socket != "unix").unwrap_or((rest, ""))
        } else {
            let starts = ["/", "{uri}", "{path}", "{re."].into_iter().filter_map(|start| rest.find(start));
            rest.split_at(starts.min().unwrap_or(rest.len()))
        };
        let is_whole = !authority.is_empty() && !authority.contains('{');
        let may_continue = uri.starts_with("{re.") && authority.ends_with(['.', '-', '_', ':']);
        (is_whole && !may_continue).then_some(Url { is_tls, authority, uri })
    }
}

pub(super) fn apply(request: &mut Request<'_>, pass: &Directive, route: &mut Route) -> Result<(), Refused> {
    if let Some(try_files) = request.scope.block.children("try_files").next() {
        return Err(try_files.refuse("proxying cannot depend on a file being present"));
    }

    let module = pass.name.trim_end_matches("_pass");
    let text = request.site.fill_in(&request.variables.require(pass, pass.arg(0))?);
    let url =
        Url::parse(&text).ok_or_else(|| pass.refuse("the backend must be a fixed address or an upstream"))?;
    let proxy_host = if url.authority.starts_with("unix:") {
        "localhost"
    } else {
        url.authority.trim_end_matches(if url.is_tls { ":443" } else { ":80" })
    };
    request.variables.set("proxy_host", Some(proxy_host.to_owned()));

    route.pool = Some(pool(request, pass, module, &url)?);
    target(request, pass, url.uri, route)?;
    headers::request(request, module, proxy_host, route)?;
    for hidden in request.scope.all(&[format!("{module}_hide_header").as_str()]) {
        if !seawall_proxy::fields::is_managed(hidden.arg(0)) {
            route.response_headers.get_or_insert_default().remove.push(hidden.arg(0).to_ascii_lowercase());
        }
    }
    route.idle_timeout =
        request.scope.get(&format!("{module}_read_timeout")).map(Directive::timeout).transpose()?;

    if module == "proxy" {
        route.rewrite_location = redirects(request, pass, url.uri);
        bodies(request, route)?;
    }
    Ok(())
}

fn pool(request: &Request<'_>, pass: &Directive, module: &str, url: &Url<'_>) -> Result<String, Refused> {
    let context = request.site.context;
    let mut pool = pools::backends(context, pass, url.authority, if url.is_tls { 443 } else { 80 })?;
    if let Some(timeout) = request.scope.get(&format!("{module}_connect_timeout")) {
        pool.connect_timeout = Some(timeout.timeout()?);
        if pool.limits_backends() {
            timeout.differs("all locations of an upstream with max_conns use the longest that is set");
        }
    }
    if module == "grpc" {
        pool.protocol = PoolProtocol::Http2;
    }
    if url.is_tls {
        pool.tls = Some(super::tls::to_backend(request, module, url.authority)?);
    }
    Ok(context.pools.add(url.authority, pool))
}

fn target(request: &Request<'_>, pass: &Directive, uri: &str, route: &mut Route) -> Result<(), Refused> {
    let has_variables = pass.arg(0).contains('$');
    let is_current = pass.arg(0).ends_with("$uri")
        && request.rewrite_regex.is_some()
        && uri == request.variables.target.path;
    if uri.is_empty() || is_current || (request.pending_rewrite && !has_variables) {
        return request.keep_target(pass, route);
    }

    if !has_variables {
        let old = request.location.path().ok_or_else(|| pass.invalid())?;
        if old == "/" && uri == "/" {
            route.preserve_path = Some(false);
        }
        return request.replace_start(pass, old, uri, route);
    }

    // With variables, the URL is the whole target.
    if request.rewrite_regex.is_some()
        || (uri.contains("{query}") && !request.variables.target.query.is_empty())
    {
        return Err(pass.refuse("its path cannot be combined with the rewrite before it"));
    }
    if uri != "{uri}" {
        route.rewrite = Some(Rewrite { regex: None, to: template(pass, &format!("{uri}?"))? });
    }
    Ok(())
}

fn redirects(request: &Request<'_>, pass: &Directive, uri: &str) -> Vec<LocationRewrite> {
    let expand = |text: &str| Template::try_from(request.variables.expand(text).ok()?).ok();
    let rule = |from: &str, to: &str| Some(LocationRewrite { from: expand(from)?, to: expand(to)? });
    let default = match pass.arg(0) {
        url if url.contains('$') => None,
        url if uri.is_empty() => rule(&format!("{url}/"), "/"),
        url => rule(url, request.location.path().unwrap_or("/")),
    };

    let directives = request.scope.all(&["proxy_redirect"]);
    if directives.is_empty() {
        return Vec::from_iter(default);
    }

    let mut rules = Vec::new();
    for directive in directives {
        let translated = match directive.words()[..] {
            ["off"] => return Vec::new(),
            ["default"] => default.clone(),
            [from, to] if !from.starts_with('~') => rule(from, to),
            _ => None,
        };
        if translated.is_none() {
            directive.differs("rewrite_location replaces only a prefix, with the known variables");
        }
        rules.extend(translated);
    }
    rules
}

fn bodies(request: &Request<'_>, route: &mut Route) -> Result<(), Refused> {
    let scope = &request.scope;
    // These keep a part of the client's request from the backend.
    let is_subrequest = request.purpose == Purpose::Authentication;
    let kept = [
        ("proxy_pass_request_headers", "on"),
        ("proxy_pass_request_body", if is_subrequest { "off" } else { "on" }),
        ("proxy_method", if is_subrequest { "GET" } else { "$request_method" }),
        ("proxy_set_body", "$request_body"),
    ];
    for (name, supported) in kept {
        if let Some(directive) = scope.get(name).filter(|directive| directive.arg(0) != supported) {
            return Err(directive.refuse("the backend would get more of the request than from nginx"));
        }
    }

    route.buffer_response = scope.flag("proxy_buffering", true);
    if scope.flag("proxy_request_buffering", true) {
        route.buffer_body = route.body_max.is_some_and(|max| max.0 <= BUFFERED_BODY_MAX);
        if let Some(limit) = scope.get("client_max_body_size").filter(|_| !route.buffer_body) {
            limit.differs("with a limit above 64 MiB, request bodies are streamed instead of buffered");
        }
    }
    Ok(())
}
