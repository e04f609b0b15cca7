//! What routes match, and what they change in requests and responses.

use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::Connection;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};
use crate::script::Script;

/// `keys` can use the pool `app`.
pub(crate) fn start(keys: &str) -> (Backend, Fixture) {
    let backend = Backend::start(Behavior::Respond);
    let fixture = Fixture::from_toml(&format!("pool.app.backends = ['{}']\n{keys}", backend.addr));
    (backend, fixture)
}

pub(crate) fn get(fixture: &Fixture, target: &str, fields: &str) -> Response {
    fixture.client().call("GET", target, fields, b"").unwrap()
}

/// The values of a field in a request head.
pub(crate) fn values(head: &str, name: &str) -> Vec<String> {
    let fields = head.lines().filter_map(|line| line.split_once(": "));
    fields.filter(|field| field.0.eq_ignore_ascii_case(name)).map(|field| field.1.to_owned()).collect()
}

#[test]
fn paths_are_normalised_before_matching_and_otherwise_passed_on() {
    let (backend, fixture) = start(
        "route = [{ path_prefix = '/static', pool = 'app' }, { path_prefix = '/café', pool = 'app' },
            { path_prefix = '/api', strip_prefix = true, pool = 'app' }]",
    );
    for (target, forwarded) in [
        ("/static/../private/b.txt", None),
        ("/static/%2e%2e/private/b.txt", None),
        ("/static/..%2fprivate/b.txt", None),
        ("/staticx", None),
        ("/private/../static/a.txt", Some("/static/a.txt")),
        ("/caf%C3%A9/menu", Some("/caf%C3%A9/menu")),
        (r#"/static?q={"a":1}"#, Some(r#"/static?q={"a":1}"#)),
        ("/api/users?id=1", Some("/users?id=1")),
        ("/api?id=1", Some("/?id=1")),
    ] {
        let status = fixture.get(target).status;
        let head = (backend.requests() > 0).then(|| backend.pop_request().head);
        assert_eq!(head.as_deref().and_then(|head| head.split(' ').nth(1)), forwarded, "{target}");
        assert_eq!(status == 200, forwarded.is_some(), "{target}: {status}");
    }
}

#[test]
fn routes_match_on_listener_method_header_and_query() {
    let (_backend, fixture) = start(
        "listener = [{ name = 'inner', listen = '127.0.0.1:0' }]
        route = [
            { pool = 'app', methods = ['POST'], response_headers.set.x-route = 'method' },
            { pool = 'app', headers.x-beta = '1', response_headers.set.x-route = 'header' },
            { pool = 'app', query.v = 'a b', response_headers.set.x-route = 'query' },
            { pool = 'app', path = '/admin', listeners = ['inner'], response_headers.set.x-route = 'listener' },
            { pool = 'app', response_headers.set.x-route = 'other' },
        ]",
    );
    let (outer, inner) = (fixture.data, fixture.listener(0));
    for (addr, method, target, fields, route) in [
        (outer, "POST", "/?v=a+b", "x-beta: 1\r\n", "method"),
        (outer, "GET", "/?v=a+b", "X-Beta: 1\r\n", "header"),
        (outer, "GET", "/?u=1&v=a%20b", "x-beta: 2\r\n", "query"),
        (inner, "GET", "/admin", "", "listener"),
        (outer, "GET", "/admin", "", "other"),
        (inner, "GET", "/?v=a", "", "other"),
    ] {
        let response = Connection::open(addr).unwrap().call(method, target, fields, b"").unwrap();
        assert_eq!(response.header("x-route"), Some(route), "{method} {target} {fields}");
    }
}

#[test]
fn headers_are_changed_in_both_directions() {
    let (backend, fixture) = start(
        "[[route]]
        pool = 'app'
        request_headers = { remove = ['x-secret'], set = { host = 'inner', x-ip = '{client_ip}' }, add = { x-tag = 'b' } }
        response_headers = { remove = ['x-port'], set = { server = 'site' } }",
    );
    let response = get(&fixture, "/", "X-Secret: 1\r\nX-Ip: forged\r\nX-Tag: a\r\n");
    assert_eq!((response.header("x-port"), response.header("server")), (None, Some("site")));
    let head = backend.pop_request().head;
    let actual = ["x-secret", "host", "x-ip", "x-tag"].map(|name| values(&head, name).join("|"));
    assert_eq!(actual, ["", "inner", "127.0.0.1", "a|b"]);
}

#[test]
fn redirect_keeps_the_query_and_never_leaves_the_site() {
    let (_backend, fixture) = start(
        "route = [
            { path_prefix = '/old', strip_prefix = true, redirect = { to = '{path}{query}', status = 308 } },
            { redirect.to = 'https://{host}{path}{query}' },
        ]",
    );
    for (target, status, location) in
        [("/old/a?b=1", 308, "/a?b=1"), ("/a?b=1", 302, "https://one.test/a?b=1")]
    {
        let response = fixture.get(target);
        assert_eq!((response.status, response.header("location")), (status, Some(location)));
    }
    for target in ["/old//other.test", "/old/\\other.test", "/old/.//other.test", "/old/a/..//other.test"] {
        let response = fixture.get(target);
        let location = response.header("location").unwrap_or_default();
        assert!(!location.starts_with("//") && !location.starts_with("/\\"), "{target}: {location}");
    }
}

#[test]
fn forwarded_headers_are_kept_only_from_trusted_proxies() {
    let claims = "X-Forwarded-For: 203.0.113.9\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: site.test\r\n\
                  X-Forwarded-Port: 443\r\nX_Forwarded_Proto: https\r\n";
    for (trusted, expected) in [
        ("127.0.0.0/8", ["https", "site.test", "443", "", "203.0.113.9"]),
        ("192.0.2.1", ["http", "one.test", "", "", "127.0.0.1"]),
    ] {
        let (backend, fixture) = start(&format!(
            "trusted_proxies = ['{trusted}']\nroute = [{{ pool = 'app', request_headers.set.x-ip = '{{client_ip}}' }}]"
        ));
        get(&fixture, "/", claims);
        let head = backend.pop_request().head;
        let names =
            ["x-forwarded-proto", "x-forwarded-host", "x-forwarded-port", "x_forwarded_proto", "x-ip"];
        assert_eq!(names.map(|name| values(&head, name).join("|")), expected, "{trusted}");
        assert_eq!(values(&head, "x-forwarded-for"), ["203.0.113.9, 127.0.0.1"]);
    }
}

#[test]
fn clients_behind_trusted_proxies_have_their_own_rate_limits() {
    let (_backend, fixture) = start(
        "trusted_proxies = ['127.0.0.1', '192.0.2.0/24']
        route = [{ pool = 'app', rate = { rate = '1/h', burst = 1 } }]",
    );
    let status = |chain| get(&fixture, "/", &format!("X-Forwarded-For: {chain}, 192.0.2.7\r\n")).status;
    assert_eq!(["203.0.113.1", "203.0.113.2", "198.51.100.1, 203.0.113.1"].map(status), [200, 200, 429]);
}

#[test]
fn loop_through_two_balancers_is_detected() {
    let route_to = |addr| format!("probe.kind = 'none'\nroute = [{{ backends = ['{addr}'] }}]");
    let first = Fixture::from_toml("route = []");
    let second = Fixture::launch(crate::fixture::parse(&route_to(first.data)), Default::default());
    first.reload_toml(&route_to(second.data));
    wait_until("the loop is closed", || first.get("/").status != 404);
    assert_eq!(first.get("/").error_code(), "loop_detected");
}

#[test]
fn client_cannot_respell_a_header_that_the_balancer_controls() {
    let script = Script::start(
        "route = [{ pool = 'app', request_headers = { remove = ['remote-user'], set = { x-role = 'guest' } } }]",
    );
    let names =
        ["Remote-User", "Remote_User", "REMOTE.USER", "X_Role", "x~role", "X.Forwarded.For", "X.Real_IP"];
    let forged = names.map(|name| format!("{name}: admin\r\n")).concat();
    let _client = script.request("GET /", &format!("{forged}api_key: kept\r\n"));

    let head = script.accept().head();
    assert!(!head.contains("admin"), "{head}");
    assert!(head.contains("x-role: guest") && head.contains("api_key: kept"), "{head}");
}
