//! Tests accounts in the browser, for chat and the feed.

mod browser;
mod cluster;
mod sign_up;
mod sso;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use seawall_testkit::http::Response;

use crate::harness::{Site, request, trimmed_stdout};

const PASSWORD: &str = "correct horse";
/// Keeps a slow machine from shedding or timing out requests.
const PATIENT: [&str; 10] = [
    "--set",
    "chat.shed.steps=[{}]",
    "--set",
    "feed.shed.steps=[{}]",
    "--set",
    "graph.shed.steps=[{}]",
    "--set",
    "chat.deadline=30s",
    "--set",
    "feed.deadline=30s",
];

/// A client that supports only forms and cookies.
#[derive(Clone)]
struct Visitor {
    addr: SocketAddr,
    /// The address that a proxy on this machine reports; `None` for a local client.
    ip: Option<&'static str>,
    cookies: BTreeMap<String, String>,
}

impl Visitor {
    fn new(addr: SocketAddr, ip: Option<&'static str>) -> Visitor {
        Visitor { addr, ip, cookies: BTreeMap::new() }
    }

    fn send(&mut self, method: &str, path: &str, headers: &[&str], fields: &[(&str, &str)]) -> Response {
        let cookies = Vec::from_iter(self.cookies.iter().map(|(name, value)| format!("{name}={value}")));
        let cookies = format!("Cookie: {}", cookies.join("; "));
        let forwarded = self.ip.map(|ip| format!("X-Forwarded-For: {ip}"));
        let mut all = vec!["Accept: text/html", "Content-Type: application/x-www-form-urlencoded", &cookies];
        all.extend(forwarded.as_deref().into_iter().chain(headers.iter().copied()));
        let body = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let response = request(self.addr, method, path, "localhost", &all, body.as_bytes());
        let fields = response.head.lines().filter_map(|line| line.split_once(": "));
        for (_, value) in fields.filter(|(name, _)| name.eq_ignore_ascii_case("set-cookie")) {
            let (name, value) = value.split(';').next().unwrap().split_once('=').unwrap();
            self.cookies.insert(name.to_owned(), value.to_owned());
        }
        response
    }

    fn get(&mut self, path: &str) -> Response {
        self.send("GET", path, &[], &[])
    }

    /// The CSRF token of the form at `path`.
    #[track_caller]
    fn csrf(&mut self, path: &str) -> String {
        between(self.get(path).text(), "name=\"csrf\" value=\"", "\"")
    }

    /// Opens a page and submits its form.
    #[track_caller]
    fn submit(&mut self, path: &str, fields: &[(&str, &str)]) -> Response {
        let csrf = self.csrf(path);
        self.send("POST", path, &[], &[fields, &[("csrf", &*csrf)]].concat())
    }

    #[track_caller]
    fn log_in(&mut self, name: &str, password: &str) -> Response {
        self.submit("/login", &[("name", name), ("password", password)])
    }

    #[track_caller]
    fn sign_up(&mut self, path: &str, name: &str) -> Response {
        self.submit(path, &[("name", name), ("password", PASSWORD), ("group", "Crew")])
    }

    /// The login's token, if it is valid.
    fn token(&mut self) -> Option<String> {
        let session = self.get("/account/session");
        assert!(matches!(session.status, 200 | 401), "{session:?}");
        (session.status == 200).then(|| session.json()["token"].as_str().unwrap().to_owned())
    }
}

#[track_caller]
fn between(text: &str, start: &str, end: &str) -> String {
    let Some((_, rest)) = text.split_once(start) else { panic!("no {start} in {text}") };
    rest.split(end).next().unwrap().to_owned()
}

#[track_caller]
fn assert_page(response: &Response, status: u16, text: &str) {
    assert!(
        response.status == status && response.text().contains(text),
        "{}: {}",
        response.status,
        response.text()
    );
}

/// Runs an operator's command that prints a link, and returns its path.
#[track_caller]
fn link(site: &Site, args: &[&str]) -> String {
    url::Url::parse(&trimmed_stdout(&site.run(args))).unwrap().path().to_owned()
}
