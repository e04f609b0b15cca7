//! Who may do what in the feed, and what text it accepts, through its API and its pages.

mod blocks;
mod credentials;
mod model;
mod moderation;
mod own_data;
mod privacy;
mod rules;
mod text;
mod walk;

use std::collections::BTreeSet;
use std::io::BufRead;
use std::net::SocketAddr;

use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::{Connection, request};
use seawall_testkit::text::percent_encoded;
use serde_json::{Value, json};

use crate::harness::{Site, UpProcess};
use crate::scopes::table::paths_in_source;
use crate::scopes::write_tokens;

/// The operator's token.
const OPERATOR: &str = "all:admin";
const PASSWORD: &str = "correct horse";

fn seed() -> u64 {
    std::env::var("SEAWALL_SEED").map_or(1, |seed| seed.parse().unwrap())
}

/// A graph and a feed with an operator's token, and a client on loopback.
struct Server {
    up: UpProcess,
    settings: Vec<String>,
    /// The cookie to which the account pages' CSRF token belongs.
    session: String,
    csrf: String,
}

impl Server {
    fn start(extra_settings: &[String]) -> Server {
        let site = Site::temporary();
        let own_token = site.dir.join("own");
        std::fs::write(&own_token, OPERATOR).unwrap();
        let mut settings = vec![
            write_tokens(&site, &[OPERATOR]),
            format!("discovery.token_file={}", own_token.display()),
            format!("discovery.static={{graph=[\"{}\"],graph-resp=[\"{}\"]}}", site.graph, site.graph_resp),
        ];
        settings
            .extend(["feed.shards=2", "feed.deadline=30s", "feed.write_rate.burst=10000"].map(str::to_owned));
        settings.extend_from_slice(extra_settings);
        let up = Server::run(&site, &settings);

        let form = request(site.feed, "GET", "/join", "", b"");
        let session = between(&form.head, "set-cookie: ", ";");
        Server { up, settings, session, csrf: between(form.text(), "name=\"csrf\" value=\"", "\"") }
    }

    fn run(site: &Site, settings: &[String]) -> UpProcess {
        let settings = settings.iter().flat_map(|setting| ["--set", setting.as_str()]);
        site.start(&Vec::from_iter(["graph", "feed"].into_iter().chain(settings)))
    }

    fn restart(&mut self) {
        self.up.process.terminate().unwrap();
        self.up.wait_exit();
        self.up = Server::run(&self.up.site, &self.settings);
    }

    /// Sends `METHOD PATH` with `token`, unless that is empty. The API gets the fields as JSON, and a page as a form.
    fn call(&self, token: &str, route: &str, fields: &Value) -> Response {
        let (method, path) = route.split_once(' ').unwrap();
        let mut headers = credential_header(path, token);
        let mut body = String::new();
        if is_page(path) && method == "POST" {
            headers +=
                &format!("Cookie: {}\r\nContent-Type: application/x-www-form-urlencoded\r\n", self.session);
            body = format!("csrf={}", percent_encoded(&self.csrf));
            for (name, value) in fields.as_object().into_iter().flatten() {
                body += &format!("&{name}={}", percent_encoded(value.as_str().unwrap()));
            }
        } else if !fields.is_null() {
            body = fields.to_string();
        }

        // A stream has no end to wait for.
        let method = if path.ends_with("/events") && method == "GET" { "HEAD" } else { method };
        let mut connection = Connection::open(self.up.site.feed).unwrap();
        connection.call(method, path, &headers, body.as_bytes()).unwrap()
    }

    /// Sends a request without fields.
    fn send(&self, token: &str, route: &str) -> Response {
        self.call(token, route, &Value::Null)
    }

    /// Calls the API, which must succeed.
    #[track_caller]
    fn ok(&self, token: &str, route: &str, fields: &Value) -> Value {
        let response = self.call(token, route, fields);
        assert!(response.status < 300, "{route}: {response:?}");
        response.json()
    }

    #[track_caller]
    fn get(&self, token: &str, path: &str) -> Value {
        self.ok(token, &format!("GET /api/v1{path}"), &Value::Null)
    }

    /// Signs up, or repeats an earlier sign-up.
    fn try_sign_up(&self, handle: &str) -> Response {
        let key = format!("Idempotency-Key: {handle:->30}\r\n");
        let body = json!({"handle": handle, "name": handle}).to_string();
        request(self.up.site.feed, "POST", "/api/v1/users", &key, body.as_bytes())
    }

    /// Returns the new user's token.
    fn sign_up(&self, handle: &str) -> String {
        string(&self.try_sign_up(handle).json()["token"])
    }

    fn new_token(&self, token: &str, alone: bool) -> String {
        string(&self.ok(token, "POST /api/v1/users/me/token", &json!({"alone": alone}))["token"])
    }

    fn can_log_in(&self, handle: &str) -> bool {
        let response = self.call("", "POST /login", &json!({"name": handle, "password": PASSWORD}));
        assert!(matches!(response.status, 303 | 401), "{response:?}");
        response.status == 303
    }

    /// Posts to one of the operator's routes for an account.
    #[track_caller]
    fn manage(&self, handle: &str, action: &str) -> Value {
        self.ok(OPERATOR, &format!("POST /api/v1/operator/users/{handle}/{action}"), &Value::Null)
    }

    /// Every route of the router, as `METHOD PATH`.
    fn routes(&self) -> BTreeSet<String> {
        let mut routes = BTreeSet::new();
        for (path, operations) in self.send("", "GET /openapi.json").json()["paths"].as_object().unwrap() {
            let methods = operations.as_object().unwrap().keys().filter(|key| *key != "parameters");
            routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }
        for path in paths_in_source("feed") {
            let candidates =
                ["GET", "POST", "PUT", "PATCH", "DELETE"].map(|method| format!("{method} {path}"));
            let is_served =
                |route: &String| self.send(OPERATOR, &fill(route, |_| "1".to_owned())).status != 405;
            routes.extend(candidates.into_iter().filter(is_served));
        }
        routes
    }
}

/// An open stream of server-sent events.
pub(crate) struct EventStream(Connection);

impl EventStream {
    pub(crate) fn open(addr: SocketAddr, path: &str, token: &str) -> EventStream {
        let mut connection = Connection::open(addr).unwrap();
        connection.send("GET", path, &credential_header(path, token), b"").unwrap();
        assert!((&mut connection.stream).lines().any(|line| line.unwrap() == "event: here"));
        EventStream(connection)
    }

    /// A stream that stays open fails this with its keep-alive comments.
    pub(crate) fn assert_ends(self) {
        let lines = self.0.stream.lines().map(Result::unwrap).take_while(|line| line != "0");
        assert_eq!(lines.filter(|line| line == ":").nth(2), None, "the stream outlives its token");
    }
}

fn is_page(path: &str) -> bool {
    !path.contains("/api/") && !path.contains("/-/")
}

fn credential_header(path: &str, token: &str) -> String {
    match token {
        "" => String::new(),
        _ if is_page(path) => format!("Cookie: seawall_feed={token}\r\n"),
        _ => format!("Authorization: Bearer {token}\r\n"),
    }
}

/// Replaces each `{parameter}` of a route.
fn fill(route: &str, value: impl Fn(&str) -> String) -> String {
    let parts = route.split(['{', '}']).enumerate();
    parts.map(|(index, part)| if index % 2 == 0 { part.to_owned() } else { value(part) }).collect()
}

#[track_caller]
fn between(text: &str, start: &str, end: &str) -> String {
    let Some((_, rest)) = text.split_once(start) else { panic!("no {start} in {text}") };
    rest.split(end).next().unwrap().to_owned()
}

#[track_caller]
fn string(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// The token with which a response logs the browser in.
#[track_caller]
fn login_of(response: &Response) -> String {
    between(&response.head, "seawall_feed=", ";")
}

/// The path of the invite link on the account page.
#[track_caller]
fn invite_of(response: &Response) -> String {
    format!("/invite/{}", between(response.text(), "/invite/", "<"))
}
