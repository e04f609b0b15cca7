//! With no backend able to answer: stale responses and error pages.

use std::fs;

use seawall_testkit::http::Response;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, parse, wait_until};
use crate::pool_rules::pool_of;

const BROWSER: &str = "Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\n";

fn page(fields: &str, body: &str) -> Behavior {
    Behavior::Raw(format!("HTTP/1.1 200 OK\r\n{fields}content-length: {}\r\n\r\n{body}", body.len()))
}

fn call(fixture: &Fixture, method: &str, target: &str, fields: &str) -> Response {
    fixture.client().call(method, target, fields, b"").unwrap()
}

fn start() -> (Backend, Fixture) {
    let backend = Backend::start(Behavior::Respond);
    let fixture = pool_of(&[&backend], "stale_if_error = '1h'");
    (backend, fixture)
}

#[test]
fn latest_copy_is_served_for_every_kind_of_outage() {
    let (mut backend, fixture) = start();
    for body in ["old", "new"] {
        backend.set_behavior(page("age: 100\r\netag: \"1\"\r\n", body));
        let live = fixture.get("/");
        assert_eq!((live.text(), live.header("cache-status")), (body, None));
    }
    let assert_stale = |case: &str| {
        let stale = fixture.get("/");
        assert_eq!((stale.status, stale.text(), stale.header("etag")), (200, "new", Some("\"1\"")), "{case}");
        assert!(stale.header("age").unwrap().parse::<u32>().unwrap() >= 100);
        assert!(stale.header("cache-status").unwrap().starts_with("seawall; hit; ttl=-1"));
    };
    for behavior in [Behavior::Unavailable, Behavior::BadGateway, Behavior::Close] {
        backend.set_behavior(behavior.clone());
        assert_stale(&format!("{behavior:?}"));
    }
    backend.set_behavior(Behavior::Raw("HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n".to_owned()));
    assert_eq!(fixture.get("/").status, 500, "the application has answered");
    backend.kill();
    assert_stale("refused");
    assert_eq!(call(&fixture, "HEAD", "/", "").header("content-length"), Some("3"));

    fixture.reload_toml("route = [{ pool = 'app' }]\npool.app = { service = 'none', stale_if_error = '2h' }");
    wait_until("the pool is empty", || fixture.get("/other").error_code() == "no_backends");
    assert_stale("no backend, after a configuration change");
    assert!(fixture.metrics().contains(r#"outcome="Stale"} 6"#));
}

#[test]
fn copy_is_served_only_where_a_shared_cache_may() {
    let (backend, fixture) = start();
    let (vary, english, large) =
        ("vary: Accept-Language\r\n", "accept-language: en\r\n", "x".repeat(2 << 20));
    let cases = [
        ("", page("", "a"), "", 200),
        ("", Behavior::Chunked(50_000), "", 200),
        (english, page(vary, "a"), english, 200),
        (english, page(vary, "a"), "accept-language: de\r\n", 503),
        (english, page(vary, "a"), "", 503),
        ("", page("", "a"), "host: two.test\r\n", 503),
        ("cookie: a=1\r\n", page("", "a"), "", 503),
        ("", page("", "a"), "cookie: a=1\r\n", 503),
        ("authorization: a\r\n", page("", "a"), "", 503),
        ("", page("", "a"), "range: bytes=0-0\r\n", 503),
        ("cache-control: no-store\r\n", page("", "a"), "", 503),
        ("", page("set-cookie: a=1\r\n", "a"), "", 503),
        ("", page("cache-control: private\r\n", "a"), "", 503),
        ("", page("age: 3601\r\n", "a"), "", 503),
        ("", page("", &large), "", 503),
        ("", Behavior::Truncated(100), "", 503),
    ];
    for (i, (first, behavior, second, status)) in cases.into_iter().enumerate() {
        let target = format!("/?{i}");
        backend.set_behavior(behavior);
        let live = fixture.client().call("GET", &target, first, b"");
        backend.set_behavior(Behavior::Unavailable);
        let response = call(&fixture, "GET", &target, second);
        let body = if status == 200 { live.unwrap().body } else { b"theirs".to_vec() };
        assert!(response.status == status && response.body == body, "case {i}: {}", response.status);
    }
}

#[test]
fn successful_write_or_a_newer_response_removes_the_copy() {
    let (backend, fixture) = start();
    let status = |code| Behavior::Raw(format!("HTTP/1.1 {code} X\r\ncontent-length: 0\r\n\r\n"));
    for (method, behavior, expected) in [
        ("DELETE", status(200), 503),
        ("POST", status(303), 503),
        ("POST", status(403), 200),
        ("POST", status(503), 200),
        ("GET", status(404), 503),
        ("GET", page("cache-control: no-store\r\n", ""), 503),
    ] {
        for (method, behavior) in [("GET", page("", "a")), (method, behavior.clone())] {
            backend.set_behavior(behavior);
            assert_eq!(call(&fixture, method, "/", "").header("cache-status"), None);
        }
        backend.set_behavior(Behavior::Unavailable);
        assert_eq!(fixture.get("/").status, expected, "{method} {behavior:?}");
    }
}

#[test]
fn copies_belong_to_one_scheme_and_route_and_are_off_by_default() {
    let backend = Backend::start(Behavior::Respond);
    let fixture = Fixture::from_toml(&format!(
        "trusted_proxies = ['127.0.0.1']
        pool.app = {{ backends = ['{0}'], stale_if_error = '1h', sticky_cookie = 'lb' }}
        route = [{{ pool = 'app' }}, {{ pool = 'app', headers.x-beta = '1' }}, {{ path = '/off', backends = ['{0}'] }}]",
        backend.addr
    ));
    assert_eq!([fixture.get("/").status, fixture.get("/off").status], [200, 200]);
    backend.set_behavior(Behavior::Unavailable);
    let stale = fixture.get("/");
    assert_eq!((stale.status, stale.header("set-cookie")), (200, None));
    for (target, fields) in [("/", "x-beta: 1\r\n"), ("/", "x-forwarded-proto: https\r\n"), ("/off", "")] {
        assert_eq!(call(&fixture, "GET", target, fields).status, 503, "{target} {fields}");
    }
}

#[test]
fn browsers_get_the_current_error_page_and_other_clients_json() {
    let (dir, backend) = (tempfile::tempdir().unwrap(), Backend::start(Behavior::Close));
    let [site, shop] = ["site", "shop"].map(|name| {
        fs::write(dir.path().join(name), name).unwrap();
        dir.path().join(name)
    });
    let fixture = Fixture::from_toml(&format!(
        "error_page = {site:?}
        pool.shop = {{ backends = ['{}'], error_page = {shop:?} }}
        route = [{{ path = '/empty', service = 'none' }}, {{ path = '/shop', pool = 'shop' }}]",
        backend.addr
    ));
    for (target, status, body) in [("/empty", 503, "site"), ("/shop", 502, "shop")] {
        let response = call(&fixture, "GET", target, BROWSER);
        assert_eq!(
            (response.status, response.text(), response.header("retry-after")),
            (status, body, Some("1"))
        );
        assert_eq!(response.header("content-type"), Some("text/html; charset=utf-8"));
    }
    for accept in ["", "Accept: */*\r\n", "Accept: text/html; q=0.0, application/json\r\n"] {
        assert_eq!(call(&fixture, "GET", "/empty", accept).error_code(), "no_backends");
    }
    assert_eq!(call(&fixture, "GET", "/unknown", BROWSER).error_code(), "no_route");
    fs::write(&shop, "changed").unwrap();
    wait_until("the page is reloaded", || call(&fixture, "GET", "/shop", BROWSER).text() == "changed");
    assert!(fixture.metrics().contains("seawall_balancer_spike_active 0"));
}

#[test]
fn unusable_error_page_is_reported_with_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let (large, missing) = (dir.path().join("large"), dir.path().join("missing"));
    fs::write(&large, vec![b'x'; 256 * 1024 + 1]).unwrap();
    let config =
        parse(&format!("error_page = {large:?}\npool.a = {{ service = 'a', error_page = {missing:?} }}"));
    let errors = seawall_balancer::check_files(&config);
    assert!(errors[0].starts_with("balancer.pool.a.error_page: cannot use"), "{errors:?}");
    assert!(errors[1].starts_with("balancer.error_page: ") && errors[1].contains("too large"), "{errors:?}");
}
