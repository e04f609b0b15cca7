//! Each release's HTTP routes and RESP commands are still served.
//!
//! A status alone does not show that a route exists: a handler may respond with 404, and a removed `/members/search`
//! would match `/members/{user_id}`. So a route counts as served if it responds differently from its misspelling.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};

use seawall_testkit::http::blocking::{Connection, request};

use super::{Deployment, FIRST_RELEASE, RELEASES, Release, Sample, open_form, read_json};
use crate::harness::{Site, UpProcess};

/// Appended to a name to misspell it.
const TYPO: &str = "zq";

const ADMIN_TOKEN: &str = "an-invented-admin-token-0123456789";

/// Raised, so that no probe is refused with 429.
const RATE_LIMITS: [&str; 10] = [
    "chat.rates.global",
    "chat.rates.messages",
    "chat.rates.edits",
    "chat.rates.deletes",
    "chat.rates.reactions",
    "chat.rates.typing",
    "chat.rates.changes",
    "chat.rates.reads",
    "chat.rates.unauthenticated",
    "feed.write_rate",
];

/// Misspells the last fixed segment of a path, or adds one if it has none.
fn misspell(path: &str) -> String {
    let mut segments: Vec<_> = path.split('/').map(str::to_owned).collect();
    match segments.iter_mut().rfind(|segment| !segment.is_empty() && !segment.contains('{')) {
        Some(segment) => segment.push_str(TYPO),
        None => segments.insert(1, format!("unknown/{TYPO}")),
    }
    segments.join("/")
}

/// Replaces `{name=VALUE}` with the value, and `{name}` with 1.
fn fill_parameters(path: &str) -> String {
    let Some((before, rest)) = path.split_once('{') else { return path.to_owned() };
    let (parameter, after) = rest.split_once('}').unwrap();
    let value = parameter.split_once('=').map_or("1", |(_, value)| value);
    format!("{before}{value}{}", fill_parameters(after))
}

/// The text of an error, without HTML tags, which hold random tokens, and without the typo in a quoted path.
fn error_message(body: &str) -> String {
    let text: String =
        body.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text)).collect();
    text.replace(TYPO, "")
}

#[derive(Default)]
struct Credentials {
    headers: String,
    form: String,
}

struct Prober {
    deployment: Deployment,
    /// A registry with tokens. Without them, all paths below `/v1/acl/` give the same error.
    acl_registry: UpProcess,
    acl: Credentials,
    chat: Credentials,
    feed: Credentials,
    operator: Credentials,
}

impl Prober {
    fn start(sample: &Sample) -> Prober {
        let deployment = Deployment::start(sample, &RATE_LIMITS.map(|limit| format!("{limit}.burst=10000")));
        let (headers, form) = open_form(sample.site.operator, "/console/resilience");

        let site = Site::temporary();
        let token_file = site.dir.join("tokens");
        std::fs::write(&token_file, ADMIN_TOKEN).unwrap();
        let tokens = format!("exposure.token_file={}", token_file.display());
        Prober {
            deployment,
            acl_registry: site.start(&["registry", "--set", &tokens, "--set", "exposure.shared_tokens=true"]),
            acl: Credentials { headers: format!("X-Consul-Token: {ADMIN_TOKEN}\r\n"), form: String::new() },
            chat: recorded_login(sample, 7020, ""),
            feed: recorded_login(sample, 7040, "Bearer "),
            operator: Credentials { headers, form },
        }
    }

    /// Whether the route in a line of `routes.txt` is served.
    fn serves(&self, line: &str) -> bool {
        let (port, route) = line.split_once(' ').unwrap();
        let credentials = match port {
            "resp" => return self.serves_command(route),
            "acl" => return self.serves_path(port, route, &self.acl),
            // These refuse a user's credentials before the route is looked up.
            _ if route.contains(" /-/") => None,
            "chat" => Some(&self.chat),
            "feed" => Some(&self.feed),
            "operator" => Some(&self.operator),
            _ => None,
        };
        // Anonymous first: most routes then refuse the request and leave the sample as it is.
        self.serves_path(port, route, &Credentials::default())
            || credentials.is_some_and(|credentials| self.serves_path(port, route, credentials))
    }

    fn serves_path(&self, port: &str, route: &str, credentials: &Credentials) -> bool {
        let (method, path) = route.split_once(' ').unwrap();
        let addr = if port == "acl" { self.acl_registry.site.registry } else { self.deployment.port(port) };
        let form = if method == "POST" { credentials.form.as_bytes() } else { b"" };
        let outcome = |path: &str| {
            let path = fill_parameters(path);
            let response = request(addr, method, &path, &credentials.headers, form);
            assert!(!matches!(response.status, 0 | 429), "{port} {method} {path}: {}", response.status);
            // Other bodies may differ from one request to the next.
            let error = (response.status >= 400).then(|| error_message(response.text()));
            (response.status, error)
        };
        let unknown = outcome(&misspell(path));
        let actual = outcome(path);
        actual.0 != 405 && actual != unknown
    }

    fn serves_command(&self, command: &str) -> bool {
        let mut stream = Connection::open(self.deployment.systems.site.graph_resp).unwrap().stream;
        stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        let reply = stream.lines().next().unwrap().unwrap();
        !reply.starts_with("-ERR unknown")
    }
}

/// The cookie and the token of the user who is logged in to the sample's system on `port`.
fn recorded_login(sample: &Sample, port: u16, scheme: &str) -> Credentials {
    let recorded = read_json(&sample.path("expected.json"));
    let mut requests = recorded.as_array().unwrap().iter();
    let session =
        requests.find(|entry| entry["port"] == port && entry["path"] == "/account/session").unwrap();
    let cookie = session["headers"]["Cookie"].as_str().unwrap();
    let token = session["json"]["token"].as_str().unwrap();
    let headers =
        format!("Cookie: {cookie}\r\nAuthorization: {scheme}{token}\r\nSec-Fetch-Site: same-origin\r\n");
    Credentials { headers, form: String::new() }
}

fn releases() -> impl Iterator<Item = Release> {
    RELEASES.into_iter().filter(|release| *release != FIRST_RELEASE)
}

#[test]
fn released_routes_are_still_served() {
    for release in releases() {
        let sample = Sample::unpack(release);
        let prober = Prober::start(&sample);
        let routes = release.read("routes.txt");
        assert!(routes.lines().count() > 700);
        let gone: Vec<_> = routes.lines().filter(|line| !prober.serves(line)).collect();
        assert_eq!(gone, [""; 0], "{release:?}");
    }
}

#[test]
fn unknown_paths_methods_and_commands_are_not_taken_for_routes() {
    for release in releases() {
        let sample = Sample::unpack(release);
        let prober = Prober::start(&sample);
        let mut unknown = BTreeSet::new();
        for line in release.read("routes.txt").lines() {
            let (before, name) = line.rsplit_once(' ').unwrap();
            unknown.insert(format!("{before} {}", misspell(name)));
            if name.starts_with('/') {
                let (port, _) = before.split_once(' ').unwrap();
                unknown.insert(format!("{port} TRACE {name}"));
            }
        }
        unknown.retain(|line| prober.serves(line));
        assert!(unknown.is_empty(), "{release:?}: {unknown:?}");
    }
}
