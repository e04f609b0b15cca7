//! Who may see and change what.

use seawall_testkit::http::Response;
use seawall_testkit::layout::check;
use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, ENTER};

use super::{configure, encoded, links_backend, open, put};
use crate::harness::{Site, assert_contains, eventually, request};
use crate::scopes::write_tokens;

/// As in `write_tokens`, a secret is its scopes.
const ADMIN: &str = "all:admin";
const READER: &str = "all:read";
const OPERATOR: &str = "operator:admin";
const LIMITED: &str =
    "operator:read registry:read:key:app/open/ registry:read:key:seawall/ registry:read:exact-service:web";
const ACTIONS: [&str; 7] = [
    "/balancers/drain",
    "/balancers/restore",
    "/systems/pin",
    "/systems/unpin",
    "/scaling/approve",
    "/scaling/reject",
    "/resilience/drill",
];

/// A browser's cookie and CSRF token.
#[derive(Clone)]
struct Browser<'a> {
    site: &'a Site,
    cookie: String,
    csrf: String,
}

impl Browser<'_> {
    fn new(site: &Site) -> Browser<'_> {
        Browser { site, cookie: "Cookie: a=b".into(), csrf: String::new() }
    }

    fn signed_in<'a>(site: &'a Site, token: &str) -> Browser<'a> {
        let mut browser = Browser::new(site);
        browser.remember(&browser.get("/login"));
        let response = browser.post("/login", &format!("token={}", encoded(token)), &[]);
        assert_eq!(response.status, 303, "{response:?}");
        browser.remember(&response);
        browser.remember(&browser.get("/alerts"));
        browser
    }

    fn remember(&mut self, response: &Response) {
        if let Some(cookie) = response.header("set-cookie") {
            self.cookie = format!("Cookie: {}", cookie.split(';').next().unwrap());
        }
        if let Some((_, rest)) = response.text().split_once(r#"name="csrf" value=""#) {
            self.csrf = rest.split('"').next().unwrap().to_owned();
        }
    }

    fn get(&self, path: &str) -> Response {
        request(self.site.operator, "GET", &format!("/console{path}"), "localhost", &[&self.cookie], b"")
    }

    fn post(&self, path: &str, fields: &str, headers: &[&str]) -> Response {
        let headers =
            [&[self.cookie.as_str(), "Content-Type: application/x-www-form-urlencoded"][..], headers]
                .concat();
        let (path, body) = (format!("/console{path}"), format!("csrf={}&confirmed=yes&{fields}", self.csrf));
        request(self.site.operator, "POST", &path, "localhost", &headers, body.as_bytes())
    }
}

#[test]
fn scopes_and_csrf_token_decide_what_a_session_reads_and_changes() {
    needs!(CHROMIUM);
    let site = Site::temporary();
    let tokens = write_tokens(&site, &[ADMIN, READER, OPERATOR, LIMITED, "links:admin"]);
    let _up = site.up_all(&["--config", &configure(&site, ""), "--set", &tokens]);
    for path in ["", "/registry/keys", "/alerts"] {
        assert_contains(Browser::new(&site).get(path).header("location").unwrap(), &["/console/login"]);
    }
    reads_follow_scopes(&site);
    actions_are_refused(&site);

    let driver = Driver::start(&site.dir);
    let window = driver.open(1280, 800);
    open(&window, &site, "/balancers");
    for (token, error) in [("revoked", "revoked"), ("links:admin", "lacks the scope operator:read")] {
        window.type_text("[name=token]", &format!("{token}{ENTER}"));
        window.wait_for_text("[role=alert]", error);
        check(&window, "login");
    }
    window.type_text("[name=token]", &format!("{READER}{ENTER}"));
    window.wait_for_text(".backends", "closed");
    assert!(window.texts("main button").is_empty());
    check(&window, "signed-in");
    write_tokens(&site, &[ADMIN]);
    eventually("the open page ends with its token", || window.texts("h1") == ["Sign in"]);
}

#[test]
fn session_holds_on_every_operator_that_accepts_its_raft_key() {
    let old = "a".repeat(64);
    let new = "b".repeat(64);
    let sites = [Site::temporary(), Site::temporary()];
    let set_keys = |site: &Site, keys: &str| std::fs::write(site.dir.join("raft.key"), keys).unwrap();
    let _ups = sites.each_ref().map(|site| {
        set_keys(site, &old);
        let key = format!("registry.cluster.key_file={}", site.dir.join("raft.key").display());
        let mut up = site.up(&["operator", "--set", &write_tokens(site, &[ADMIN]), "--set", &key]);
        up.wait_ready(&[site.operator]);
        up
    });

    let moved = Browser { site: &sites[1], ..Browser::signed_in(&sites[0], ADMIN) };
    assert_eq!(moved.get("/alerts").status, 200);
    set_keys(&sites[1], &new);
    eventually("the session ends with its key", || moved.get("/alerts").status == 303);
    set_keys(&sites[1], &format!("{new}\nalso {old}\n"));
    eventually("it holds while the keys overlap", || moved.get("/alerts").status == 200);
}

fn reads_follow_scopes(site: &Site) {
    let admin = &["Authorization: Bearer all:admin"];
    for key in ["app/open/a", "app/private", "private/b", "seawall/tokens/private"] {
        put(site, &format!("/v1/kv/{key}"), admin, &format!("value of {}", key.replace("private", "secret")));
    }
    for name in ["web", "web-private"] {
        put(site, "/v1/agent/service/register", admin, &format!(r#"{{"Name": "{name}"}}"#));
    }
    let [reader, operator, limited] =
        [READER, OPERATOR, LIMITED].map(|token| Browser::signed_in(site, token));
    for (path, for_reader, for_limited) in [
        ("/registry", "web-private", ">web<"),
        ("/registry/keys", "private/", "app/"),
        ("/registry/keys?prefix=app/", "private", "open/"),
        ("/registry/keys?prefix=seawall/tokens/", "private", "no keys"),
        ("/registry/key?key=app/open/a", "value of app/open/a", "value of app/open/a"),
        ("/registry/key?key=app/private", "value of app/secret", "lacks the scope"),
        ("/registry/key?key=app/open/../private", "does not exist", "does not exist"),
        ("/registry/key?key=app/open/%3Frecurse", "does not exist", "does not exist"),
        ("/registry/key?key=seawall/tokens/private", "never shows", "lacks the scope"),
        ("/registry/service?name=web-private", ">web-private<", "lacks the scope"),
        ("/balancers", "Breaker", "lacks the scope balancer:read"),
        ("/storage", "lacks the scope chat:admin", "lacks the scope chat:admin"),
    ] {
        eventually(&format!("{path} shows {for_reader}"), || reader.get(path).text().contains(for_reader));
        let (limited, operator) = (limited.get(path).into_text(), operator.get(path).into_text());
        assert_contains(&limited, &[for_limited]);
        // A page repeats the name that was asked for.
        let shows_name = |page: &str| page.contains("private") && !path.contains("private");
        assert!(!shows_name(&limited) && !limited.contains("secret"), "{path}: {limited}");
        assert!(!shows_name(&operator) && !operator.contains("value of"), "{path}: {operator}");
    }
}

fn actions_are_refused(site: &Site) {
    let [admin, reader, operator] = [ADMIN, READER, OPERATOR].map(|token| Browser::signed_in(site, token));
    let fields = format!("address={}&system=chat&level=0&id=a&name=chat-process-kill", site.links);
    let forged = Browser { csrf: reader.csrf.clone(), ..admin.clone() };
    for (index, path) in ACTIONS.into_iter().enumerate() {
        let mut refusals = vec![
            (reader.post(path, &fields, &[]), "lacks the scope operator:admin"),
            (forged.post(path, &fields, &[]), "form has expired"),
            (admin.post(path, &fields, &["Origin: http://other.example"]), "another site"),
        ];
        let target_scope = ["balancer:write", "chat:admin"].get(index / 2);
        refusals.extend(target_scope.map(|scope| (operator.post(path, &fields, &[]), *scope)));
        for (response, reason) in refusals {
            assert!(response.status == 403 && response.text().contains(reason), "{path}: {response:?}");
        }
    }
    assert_eq!(links_backend(site)["drained"], false);
    assert!(!admin.get("/resilience").text().contains(">running<"));

    assert_eq!(admin.post(ACTIONS[0], &fields, &[]).status, 303);
    assert_eq!(links_backend(site)["drained"], true);
    let failed = admin.post(ACTIONS[0], "address=%3Cb%3E", &[]);
    assert_contains(failed.text(), &["failed on 1 of 1", &site.admin.to_string(), "no backend &#60;b&#62;"]);
    assert_eq!(admin.post(ACTIONS[6], "name=host-power-loss", &[]).status, 404);
    let starts = [(); 2].map(|()| admin.post(ACTIONS[6], "name=balancer-bad-config", &[]).status);
    assert_eq!(starts, [303, 409]);
}

#[test]
fn without_tokens_only_a_local_browser_gets_in_and_silent_peers_are_unknown() {
    let site = Site::temporary();
    let config = configure(&site, "");
    let mut peers = site.in_subdirectory("peers").start(&["registry", "balancer"]);
    let _operator = site.start(&["operator", "--config", &config]);
    for (host, headers, status) in [
        ("localhost", &[][..], 200),
        ("rebound.example", &[], 303),
        ("localhost", &["X-Forwarded-For: 192.0.2.1"], 303),
        ("localhost", &["X-Forwarded-Host: console.example"], 303),
    ] {
        assert_eq!(
            request(site.operator, "GET", "/console", host, headers, b"").status,
            status,
            "{host} {headers:?}"
        );
    }
    // Without an operator in its process, the balancer has no page.
    assert_eq!(
        request(site.balancer, "GET", "/", "localhost", &["Accept: text/html"], b"").error_code(),
        "no_route"
    );

    let browser = Browser::new(&site);
    eventually("the balancer is found", || browser.get("/balancers").text().contains("links.localhost"));
    peers.process.pause().unwrap();
    // A signal does not stop all threads at once.
    let unknown = format!("{} is unknown", site.admin);
    eventually("the balancer's view is unknown", || browser.get("/balancers").text().contains(&unknown));
    assert_contains(browser.get("/registry/keys").text(), &["Cannot read the registry"]);
}
