//! Limits, compression and the access log.

use seawall_policy::rate;

use super::Context;
use super::directive::{Directive, Refused, duration};
use super::request::Request;
use super::scope::Scope;
use super::server::Server;
use crate::config::{Compress, Config, Encoding, LogFormat, Route, Size};

/// nginx's defaults.
const BODY_MAX: Size = Size(1 << 20);
const GZIP_MIN_LENGTH: Size = Size(20);

pub(super) fn apply(request: &Request<'_>, route: &mut Route) -> Result<(), Refused> {
    let scope = &request.scope;
    let body_max = scope.get("client_max_body_size").map_or(Ok(BODY_MAX), Directive::size)?;
    route.body_max = (body_max.0 > 0).then_some(body_max);
    if scope.flag("gzip", false) {
        route.compress = Some(compress(scope)?);
    }

    for limit in scope.all(&["limit_req"]) {
        match rate(request.site.context, limit) {
            _ if scope.flag("limit_req_dry_run", false) => limit.differs("a dry run is not carried over"),
            Some(rate) if route.rate.is_none() => {
                limit.differs("each route counts by itself, a burst is not delayed, and the excess gets 429");
                route.rate = Some(rate);
            }
            _ => limit.differs("not applied: a route has one limit, per client address or for all clients"),
        }
    }
    Ok(())
}

fn compress(scope: &Scope<'_>) -> Result<Compress, Refused> {
    let mut types = vec!["text/html".to_owned()];
    let listed = scope.all(&["gzip_types"]).into_iter().flat_map(Directive::words);
    types.extend(
        listed
            .filter(|name| *name == "*" || (name.contains('/') && !name.contains(['*', ',', ';'])))
            .map(str::to_owned),
    );
    // The balancer's type for `.js` files.
    if types.iter().any(|name| name == "application/javascript") {
        types.push("text/javascript".to_owned());
    }
    types.sort();
    types.dedup();

    let default = Compress::default();
    let level: u8 = scope.value("gzip_comp_level").and_then(|level| level.parse().ok()).unwrap_or(1);
    let min_length = scope.get("gzip_min_length").map_or(Ok(GZIP_MIN_LENGTH), Directive::size)?;
    Ok(Compress {
        encodings: vec![Encoding::Gzip],
        types,
        min_length,
        gzip_level: level.max(default.gzip_level),
        ..default
    })
}

fn rate(context: &Context<'_>, limit: &Directive) -> Option<rate::Policy> {
    let name = format!("{}:", limit.parameter("zone")?);
    let zone = context
        .block
        .children("limit_req_zone")
        .find(|zone| zone.parameter("zone").is_some_and(|own| own.starts_with(&name)))?;
    let keys_max = match zone.arg(0) {
        "$binary_remote_addr" | "$remote_addr" => rate::Policy::default().keys_max,
        key if key == "$server_name" || !key.contains('$') => 0,
        _ => return None,
    };

    // nginx's burst does not count the first request.
    let burst = limit.parameter("burst").unwrap_or("0").parse::<u32>().ok()?.saturating_add(1);
    Some(rate::Policy { rate: zone.parameter("rate")?.replace("r/", "/").parse().ok()?, burst, keys_max })
}

/// Sets what the balancer has only once, from the outermost directive.
pub(super) fn apply_global(context: &Context<'_>, servers: &[Server<'_>], config: &mut Config) {
    let mut blocks = vec![context.block];
    blocks.extend(servers.iter().map(|server| server.root.scope.block));
    blocks.extend(
        servers.iter().flat_map(|server| server.root.descendants()).map(|location| location.scope.block),
    );

    for (index, directive) in blocks.iter().flat_map(|block| block.children("keepalive_timeout")).enumerate()
    {
        match duration(directive.arg(0)).filter(|timeout| !timeout.is_zero()) {
            Some(timeout) if index == 0 || timeout == config.client_keepalive => {
                config.client_keepalive = timeout
            }
            _ => directive.differs("one client_keepalive, above zero, applies to all listeners"),
        }
    }

    let log = &mut config.access_log;
    for directive in blocks.iter().flat_map(|block| block.children("access_log")) {
        let path = directive.arg(0);
        let is_file = path != "off" && !path.starts_with("syslog:") && !path.contains('$');
        if is_file && !log.is_on() {
            log.path = if path == "/dev/stdout" { "-".into() } else { context.prefix.join(path) };
            log.format = LogFormat::Combined;
            if directive.parameter("if").is_some() {
                directive.differs("all requests are logged");
            }
        } else if path != "off" || log.is_on() {
            directive.differs("all requests are logged to one file: the first that is named");
        }
    }

    let mut args = blocks.iter().flat_map(|block| &block.block).flat_map(|directive| &directive.args);
    log.request_id = args.any(|arg| arg.contains("$request_id"));
}
