//! Every route of every HTTP port, with every kind of token, directly and through the balancer.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use seawall_net::access::SYSTEMS;
use serde_json::Value;

use super::{Response, Secured, ports, text};

const LEVELS: [&str; 4] = ["metrics", "read", "write", "admin"];
const ADMIN: &[(&str, &str)] = &[("authorization", "Bearer all:admin")];

fn crates() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The rows of `routes.txt` for one port, as `("METHOD PATH", requirement)`.
fn rows(port: &str) -> Vec<(String, String)> {
    let table = fs::read_to_string(crates().join("seawall/tests/it/scopes/routes.txt")).unwrap();
    let mut rows = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [ports, requirement, methods, paths @ ..] = &line.split_whitespace().collect::<Vec<_>>()[..]
        else {
            panic!("incomplete row: {line}")
        };
        for method in methods.split(',').filter(|_| ports.split(',').any(|name| name == port)) {
            rows.extend(paths.iter().map(|path| (format!("{method} {path}"), (*requirement).to_owned())));
        }
    }
    rows
}

fn source_files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| source_files(&entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|ext| ext == "rs") && !path.ends_with("tests.rs") => {
            vec![path.into()]
        }
        Err(_) => Vec::new(),
    }
}

/// The paths that a system's code passes to axum's `route`, which has no way to list them.
pub(crate) fn paths_in_source(port: &str) -> BTreeSet<String> {
    let source = crates().join(format!("seawall-{}/src", system(port)));
    let mut paths = BTreeSet::new();
    for file in source_files(&source) {
        if system(port) == "feed" && file.starts_with(source.join("rank")) != (port == "ranker") {
            continue;
        }
        let code = fs::read_to_string(&file).unwrap();
        let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let prefix = if file.ends_with("seawall-chat/src/api/admin.rs") { "/api/admin" } else { "" };
        let parent = fs::read_to_string(file.with_file_name("mod.rs")).unwrap_or_default();
        for call in code.split(".route(").skip(1) {
            let argument = call.split(',').next().unwrap().trim();
            let definition = format!("const {argument}: &str = ");
            let constant =
                code.split_once(&definition).or(parent.split_once(&definition)).map(|(_, value)| value);
            let literal =
                constant.unwrap_or(argument).strip_prefix("\"/").and_then(|rest| rest.split('"').next());
            paths.extend(literal.map(|path| format!("{prefix}/{path}")));
        }
        if code.contains("degradation::router(") {
            paths.insert(seawall_net::degradation::PATH.to_owned());
        }
    }
    paths
}

/// Every route that a port serves, as `METHOD PATH`.
async fn served_routes(secured: &Secured, port: &str, addr: SocketAddr) -> BTreeSet<String> {
    let mut routes = BTreeSet::new();
    match port {
        "registry" => {
            routes.extend(seawall_registry::api::route::routes().map(|(m, path)| format!("{m} {path}")));
            routes.insert("GET /-/tokens".to_owned());
        }
        "chat" => {
            routes.extend(seawall_chat::api::routes().iter().map(|(m, path)| format!("{m} /api/v10{path}")))
        }
        "links" | "graph" | "feed" => {
            let document = secured.call(addr, port, "GET /openapi.json", &[], "").await;
            let document: Value = serde_json::from_slice(document.body()).unwrap();
            for (path, operations) in document["paths"].as_object().unwrap() {
                let methods = operations.as_object().unwrap().keys().filter(|key| *key != "parameters");
                routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
            }
        }
        _ => {}
    }
    // Redirects are the router's fallback.
    routes.extend((port == "links").then(|| "GET /{code}".to_owned()));
    // An upgrade, which no router sees.
    routes.extend((port == "graph").then(|| "GET /-/peer".to_owned()));
    let ops = ["/-/healthy", "/-/ready", "/-/facts", "/metrics"].into_iter().filter(|_| port != "ranker");
    for path in paths_in_source(port).into_iter().chain(ops.map(str::to_owned)) {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let route = format!("{method} {path}");
            if secured.call(addr, port, &example(&route), ADMIN, "").await.status() != 405 {
                routes.insert(route);
            }
        }
    }
    routes
}

/// A request for the route that does no harm if it is authorised.
fn example(route: &str) -> String {
    let parts = route.split(['{', '}']).enumerate();
    let target: String = parts.map(|(index, part)| if index % 2 == 0 { part } else { "1" }).collect();
    let target = if target.contains(" /v1/") && target.ends_with('/') { target + "any" } else { target };
    // The registry refuses a namespace after it has checked the level, and before it changes its membership.
    let changes_members = ["leave", "/join/", "transfer-leader"].iter().any(|part| route.contains(part));
    if changes_members { target + "?ns=other" } else { target }
}

fn system(port: &str) -> &str {
    if port == "ranker" { "feed" } else { port }
}

/// The secret of a token that has every level on all systems but this one.
fn all_but(system: &str) -> String {
    let others = SYSTEMS.iter().filter(|other| **other != system);
    others.map(|other| format!("{other}:admin")).collect::<Vec<_>>().join(" ")
}

fn scopes(system: &str) -> Vec<String> {
    let levels =
        [system, "all"].into_iter().flat_map(|system| LEVELS.map(|level| format!("{system}:{level}")));
    levels.chain([all_but(system)]).collect()
}

/// The status and the words of the refusal that `secret` must get for the scope `needed`, if any.
fn refusal(needed: &str, secret: &str, is_consul: bool) -> Option<(u16, Vec<String>)> {
    let (needed_system, needed_level) = needed.split_once(':').unwrap();
    let rank = |level| LEVELS.iter().position(|known| *known == level);
    let suffices =
        |(system, level)| (system == needed_system || system == "all") && rank(level) >= rank(needed_level);
    let (status, consul, cause) = match secret {
        "" => (401, "Permission denied", "needs a token"),
        "wrong" => (401, "ACL not found", "not known"),
        "revoked" => (401, "ACL not found", "`old` has been revoked"),
        _ if secret.split(' ').filter_map(|scope| scope.split_once(':')).any(suffices) => return None,
        _ => (403, "Permission denied", "the scope"),
    };
    // A restore is first checked for `registry:admin`.
    let scope = needed.trim_start_matches("all");
    let (status, start) = if is_consul { (403, consul) } else { (status, "") };
    Some((status, [start, cause, scope].map(str::to_owned).into()))
}

fn is_expected(
    port: &str,
    route: &str,
    requirement: &str,
    secret: &str,
    is_direct: bool,
    response: &Response,
) -> bool {
    let (status, body) = (response.status().as_u16(), text(response));
    let needs = |scope: &str| refusal(scope, secret, port == "registry" && route.contains(" /v1/"));
    let is_refused =
        |(expected, words): (u16, Vec<String>)| status == expected && words.iter().all(|w| body.contains(w));
    // 500 is how Consul's API reports some invalid requests.
    let is_served = !matches!(status, 401 | 403 | 429 | 501..);
    let wants_user = (status == 401 && !body.contains("scope"))
        || response.headers().get("location").is_some_and(|to| to.to_str().unwrap().contains("/login"));
    let own = |level: &str| format!("{}:{level}", system(port));
    if !is_direct && (requirement == "internal" || port == "ranker") {
        let level = if port == "ranker" { requirement } else { "admin" };
        return is_refused(needs(&own(level)).unwrap_or((403, vec!["peers_only".to_owned()])));
    }
    match requirement {
        "public" => is_served,
        "open" => needs(&own("read")).filter(|_| !secret.is_empty()).map_or(is_served, is_refused),
        "ready" => is_served && body.contains("restarts") == (is_direct || needs(&own("metrics")).is_none()),
        "key" => matches!(status, 401 | 403) && body.contains("API key"),
        "user" => wants_user,
        // A token in `Authorization` must be a user's.
        "optional" => {
            if secret.is_empty() {
                is_served
            } else {
                wants_user
            }
        }
        "internal" => matches!(status, 400 | 401) && !body.contains("scope"),
        "all:admin" => needs(requirement).map_or(is_served, is_refused),
        level => needs(&own(level)).map_or(is_served, is_refused),
    }
}

#[tokio::test]
async fn every_route_admits_exactly_the_callers_in_its_row() {
    let secrets: BTreeSet<String> = SYSTEMS.into_iter().flat_map(scopes).collect();
    let secured = Secured::start(&Vec::from_iter(secrets), &[]).await;
    let (mut failures, mut requests) = (Vec::new(), 0_u32);
    for (port, addr) in ports(&secured.up.site) {
        let (mut rows, served) = (rows(port), served_routes(&secured, port, addr).await);
        // One function authenticates all routes of Discord's API.
        let is_listed = |rows: &[(String, String)], route: &String| rows.iter().any(|row| row.0 == *route);
        for route in &served {
            match is_listed(&rows, route) {
                false if port == "chat" && route.contains(" /api/v10/") => {
                    rows.push((route.clone(), "user".into()))
                }
                false => failures.push(format!("{port} {route} has no row in routes.txt")),
                true => {}
            }
        }
        let mut secrets = scopes(system(port));
        secrets.extend(["", "wrong", "revoked"].map(str::to_owned));
        for (route, requirement) in &rows {
            if !served.contains(route) {
                failures.push(format!("{port} {route} is not served"));
            }
            for (secret, is_direct) in secrets.iter().flat_map(|secret| [(secret, true), (secret, false)]) {
                requests += 1;
                // A new client each time, so that no rate limit applies.
                let client =
                    Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + requests).to_string();
                let bearer = format!("Bearer {secret}");
                let token = (!secret.is_empty()).then_some(("authorization", &*bearer));
                let origin = (!is_direct).then_some(("x-forwarded-for", &*client));
                let headers: Vec<_> = token.into_iter().chain(origin).collect();
                let to = if is_direct { addr } else { secured.https };
                let response = secured.call(to, port, &example(route), &headers, "").await;
                if !is_expected(port, route, requirement, secret, is_direct, &response) {
                    let got: String = text(&response).chars().take(160).collect();
                    let status = response.status();
                    failures.push(format!(
                        "{port} {route} ({requirement}), {secret:?}, direct {is_direct}: {status} {got:?}"
                    ));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{} of {requests} requests:\n{}", failures.len(), failures.join("\n"));
}

#[tokio::test]
async fn clients_behind_trusted_proxies_have_their_own_limits_and_scheme() {
    let slow = "{rate='1/h',burst=2}";
    let limits = ["links.create_rate", "feed.sign_up_rate", "chat.rates.unauthenticated"]
        .map(|key| format!("{key}={slow}"));
    let mut args = vec!["--set", "exposure.trusted_proxies=['10.0.0.0/8']"];
    args.extend(limits.iter().flat_map(|limit| ["--set", limit]));
    let secured = Secured::start(&["all:admin"], &args).await;
    let targets =
        [("links", "POST /api/v1/links"), ("feed", "POST /api/v1/users"), ("chat", "GET /api/v10/gateway")];
    for (port, target) in targets {
        for (client, attempt) in (1..=30).flat_map(|client| (1..=3).map(move |attempt| (client, attempt))) {
            // The first address is the client's own claim, and the last a proxy in front of the balancer.
            let chain = format!("198.51.100.{attempt}, 203.0.113.{client}, 10.0.0.1");
            let response =
                secured.call(secured.https, port, target, &[ADMIN[0], ("x-forwarded-for", &chain)], "").await;
            assert_eq!(response.status() == 429, attempt == 3, "{port} for {chain}: {}", text(&response));
        }
    }

    let site = &secured.up.site;
    let in_clear = crate::harness::request(site.balancer, "POST", "/logout", "feed.localhost", &[], b"");
    assert!(!in_clear.header("set-cookie").unwrap().contains("Secure"));
    for addr in [secured.https, site.feed] {
        let response = secured.call(addr, "feed", "POST /logout", &[], "").await;
        assert!(response.headers()["set-cookie"].to_str().unwrap().ends_with("; Secure"));
    }
}
