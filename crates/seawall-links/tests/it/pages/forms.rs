//! What a browser would not send, or not at the same time. These tests also show that the pages need no script.

use std::net::SocketAddr;

use futures_util::future::join_all;
use seawall_testkit::http::Response;
use seawall_testkit::needs;
use serde_json::{Value, json};
use url::form_urlencoded::Serializer;

use super::{api, config, new_key, read, start_with_token};
use crate::client::call;
use crate::store_failures::{NO_LINKS, inject_fault, shard};
use crate::support::start_fresh;

struct Session {
    addr: SocketAddr,
    cookie: String,
    csrf: String,
}

impl Session {
    async fn sign_in(addr: SocketAddr, key: &str) -> Session {
        let cookie = |response: &Response| {
            format!("Cookie: {}\r\n", response.header("set-cookie").unwrap().split(';').next().unwrap())
        };
        let login = call(addr, "GET", "/admin/login", "", "").await;
        let mut session = Session { addr, cookie: cookie(&login), csrf: value(&login, "csrf") };
        session.cookie = cookie(&session.post("/admin/login", &[("key", key)]).await);
        session.csrf = value(&session.get("/admin").await, "csrf");
        session
    }

    async fn get(&self, path: &str) -> Response {
        call(self.addr, "GET", path, &self.cookie, "").await
    }

    async fn post(&self, path: &str, fields: &[(&str, &str)]) -> Response {
        let body =
            Serializer::new(String::new()).extend_pairs(fields).append_pair("csrf", &self.csrf).finish();
        let headers = format!("{}Content-Type: application/x-www-form-urlencoded\r\n", self.cookie);
        call(self.addr, "POST", path, &headers, &body).await
    }
}

/// The value of the first input with this name.
fn value(page: &Response, name: &str) -> String {
    let input = page.text().split(&format!(r#" name="{name}""#)).nth(1);
    let value = input.and_then(|input| input.split(r#"value=""#).nth(1)?.split('"').next());
    value.unwrap_or_else(|| panic!("no input {name}: {page:?}")).replace("&#34;", "\"")
}

async fn all_codes(addr: SocketAddr) -> Vec<Value> {
    read(addr, "links").await["links"].as_array().unwrap().iter().map(|link| link["code"].clone()).collect()
}

#[tokio::test]
async fn form_that_is_sent_twice_makes_one_link() {
    let (_data, process) = start_with_token().await;
    let user = Session::sign_in(process.addr, &new_key(process.addr, "ada", "write", false).await).await;
    let form_id = value(&user.get("/admin").await, "form_id");
    assert_ne!(form_id, value(&user.get("/admin").await, "form_id"));
    // The same form with other content, as after the Back button, makes another link.
    for (links, extra) in
        (1..).zip([("title", "a"), ("title", "b"), ("alias", "twice"), ("password", "secret")])
    {
        let fields = [("form_id", &*form_id), ("url", "https://example.org/"), extra];
        let responses = join_all([0, 1].map(|_| user.post("/admin/links", &fields))).await;
        assert_eq!((responses[0].status, responses[1].status), (303, 303), "{responses:?}");
        assert_eq!(responses[0].header("location"), responses[1].header("location"));
        assert_eq!(all_codes(process.addr).await.len(), links);
    }
}

#[tokio::test]
async fn error_names_the_field_keeps_the_input_and_creates_nothing() {
    needs!(TZDATA);
    let (_data, process) = start_with_token().await;
    let addr = process.addr;
    api(addr, "POST", "links", json!({"url": "https://example.org/", "alias": "taken"})).await;
    let user = Session::sign_in(addr, &new_key(addr, "ada", "write", false).await).await;
    let valid = [
        ("url", "https://example.org/kept"),
        ("title", "Kept"),
        ("not_before", "2090-01-01T09:00"),
        ("time_zone", "Europe/Berlin"),
        ("utm_source", "mail"),
    ];
    for (field, typed, expected) in [
        ("url", "javascript:alert(1)", "Target URL: only http"),
        ("url", "", "Target URL: "),
        ("alias", "taken", "Alias: this alias is taken"),
        ("alias", "a b", "Alias: "),
        ("tags", &"t".repeat(65), "Tags: use at most 64"),
        ("expires_at", "2089-01-01T09:00", "Expires: use a time after the start"),
        ("not_before", "tomorrow", "Starts: use a date"),
        ("not_before", "2026-03-29T02:30", "Starts: this time does not exist in Europe/Berlin"),
        ("time_zone", "Berlin", "Time zone: "),
        ("max_visits", "0", "Visit limit: "),
        ("max_visits", "1.5", "Visit limit: "),
        ("password", &"p".repeat(129), "Password: "),
        ("rule1_url", "https://example.org/app", "Rules: rule 1: give devices"),
    ] {
        let page = user.post("/admin/links", &[&[(field, typed)], &valid[..]].concat()).await;
        assert!((400..500).contains(&page.status) && page.text().contains(expected), "{expected}: {page:?}");
        let is_marked = page.text().contains(&format!(r#"name="{field}" aria-invalid="true""#));
        assert_eq!(is_marked, field != "rule1_url", "{field}");
        let kept = [field, "title", "utm_source"].map(|name| value(&page, name));
        assert_eq!(kept, [typed, "Kept", "mail"]);
    }
    assert_eq!(all_codes(addr).await, ["taken"]);
}

#[tokio::test]
async fn failure_of_the_store_keeps_the_input() {
    let (data, process) = start_with_token().await;
    api(process.addr, "POST", "links", json!({"url": "https://example.org/", "alias": "menu"})).await;
    let user = Session::sign_in(process.addr, &new_key(process.addr, "ada", "write", true).await).await;
    let shown = value(&user.get("/admin/links/menu/edit").await, "shown");
    inject_fault(&shard(data.path()), &NO_LINKS).await;
    for (path, id) in [("/admin/links", ("form_id", "7")), ("/admin/links/menu/edit", ("version", "0"))] {
        let page = user.post(path, &[("url", "https://example.org/kept"), ("shown", &shown), id]).await;
        assert!(page.status >= 500 && page.text().contains("role=\"alert\""), "{page:?}");
        assert_eq!([value(&page, "url"), value(&page, id.0)], ["https://example.org/kept", id.1]);
    }
}

#[tokio::test]
async fn forms_and_downloads_need_the_right_key_and_session() {
    let (_data, process) = start_with_token().await;
    let addr = process.addr;
    let link =
        api(addr, "POST", "links", json!({"url": "https://example.org/private", "alias": "menu"})).await;
    let writer = Session::sign_in(addr, &new_key(addr, "writer", "write", true).await).await;
    let reader = Session::sign_in(addr, &new_key(addr, "reader", "read", true).await).await;
    let stranger = Session::sign_in(addr, &new_key(addr, "stranger", "write", false).await).await;
    let forged = Session { csrf: reader.csrf.clone(), cookie: writer.cookie.clone(), addr };

    for path in ["/admin", "/admin/links/menu"] {
        for (user, may_write) in [(&writer, true), (&reader, false)] {
            let page = user.get(path).await;
            assert!(page.text().contains("example.org/private"), "{page:?}");
            assert_eq!(page.text().contains("/menu/edit"), may_write);
            assert_eq!(page.text().contains("id=\"shorten\""), may_write && path == "/admin");
        }
    }
    assert!(!stranger.get("/admin?created=menu").await.text().contains("example.org/private"));
    for (page, status) in
        [("", 200), ("/qr.svg", 200), ("/qr.png", 200), ("/stats.csv", 200), ("/edit", 403), ("/delete", 403)]
    {
        let path = format!("/admin/links/menu{page}?from=2026-01-01&to=2026-01-31");
        assert_eq!(reader.get(&path).await.status, status, "{path}");
        assert_eq!(stranger.get(&path).await.status, 404, "{path}");
        let signed_out = call(addr, "GET", &path, "Host: go.example\r\n", "").await;
        assert!(signed_out.header("location").unwrap().starts_with("/admin/login"), "{signed_out:?}");
    }

    let shown = value(&writer.get("/admin/links/menu/edit").await, "shown");
    let fields = [("url", "https://example.org/new"), ("version", "0"), ("shown", &shown)];
    for path in ["/admin/links", "/admin/links/menu/edit", "/admin/links/menu/delete"] {
        assert_eq!(reader.post(path, &fields).await.status, 403, "{path}");
        assert_eq!(forged.post(path, &fields).await.status, 403, "{path}");
        if path != "/admin/links" {
            assert_eq!(stranger.post(path, &fields).await.status, 404, "{path}");
        }
    }
    assert_eq!(all_codes(addr).await, ["menu"]);
    assert_eq!(read(addr, "links/menu").await["url"], link["url"]);
    assert_eq!(writer.post("/admin/links/menu/edit", &fields[..2]).await.status, 400);
    assert_eq!(writer.post("/admin/links/menu/edit", &fields).await.status, 303);
    assert_eq!(read(addr, "links/menu").await["url"], "https://example.org/new");
}

#[tokio::test]
async fn bad_parameters_get_an_error_page() {
    let (_data, process) = start_fresh(config()).await;
    api(process.addr, "POST", "links", json!({"url": "https://example.org/", "alias": "menu"})).await;
    for (path, status, expected) in [
        ("?state=asleep", 400, "State: choose one"),
        ("?domain=a+b", 400, "Domain: not a host name"),
        ("?after=x", 400, "No such page"),
        ("?after=0~menu", 200, "There are no more links"),
        ("/links/%ff", 404, "There is no such link"),
        ("/links/menu@other.example", 404, "There is no such link"),
        ("/links/menu?from=2026-02-01&to=2026-01-01", 200, "Choose two dates"),
        ("/links/menu?from=0001-01-01&to=9999-12-31", 200, "notice warn"),
        ("/links/menu/stats.csv?from=x", 400, "Choose two dates"),
    ] {
        let page = call(process.addr, "GET", &format!("/admin{path}"), "", "").await;
        assert!(page.status == status && page.text().contains(expected), "{path}: {page:?}");
    }
}
