//! Tests of `POST /api/v1/import`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use seawall_links::Config;
use seawall_links::codes::Codes;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::client::{all_codes, call, create_code, get};
use crate::keys::{Client, LINKS, REMOTE, assert_refused};
use crate::support::{config, open_service, start_fresh, start_with};

/// Returns each link's status (or error code, if rejected) and each link's code.
async fn import(addr: SocketAddr, body: &Value) -> (Vec<String>, Vec<String>) {
    let response = call(addr, "POST", "/api/v1/import", "", &body.to_string()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let summarise = |result: &Value| {
        let status = result["error"]["code"].as_str().or(result["status"].as_str()).unwrap();
        (status.to_owned(), result["code"].as_str().unwrap_or_default().to_owned())
    };
    response.json()["results"].as_array().unwrap().iter().map(summarise).unzip()
}

#[tokio::test]
async fn import_keeps_codes_and_dates_and_is_idempotent() {
    let (_data, p) = start_fresh(Config { shards: 3, ..config() }).await;
    let links = json!([
        {"url": "https://example.org/z", "code": "z", "created_at_ms": 1_557_126_489_000_i64},
        {"url": "https://example.org/no-code"},
        {"url": "http://127.0.0.1/", "code": "private"},
        {"url": "https://example.org/", "code": "api"},
        {"url": "https://example.org/", "code": "a//b"},
        {"url": "https://example.org/shop", "code": "shop"},
    ]);
    let expected = ["created", "created", "private_target", "bad_alias", "bad_alias", "created"];
    assert_eq!(get(p.addr, "/z").await.status, 404, "now cached as unknown");

    let (statuses, planned) = import(p.addr, &json!({"links": links, "dry_run": true})).await;
    assert_eq!(statuses, expected);
    assert!(all_codes(p.addr, 10).await.is_empty(), "a dry run writes nothing");

    let (statuses, codes) = import(p.addr, &json!({"links": links})).await;
    assert_eq!(statuses, expected);
    assert_eq!(codes, planned);
    assert_eq!(get(p.addr, "/z").await.header("location"), Some("https://example.org/z"));
    assert_eq!(get(p.addr, "/api/v1/links/z").await.json()["created_at"], "2019-05-06T07:08:09.000Z");

    assert_eq!(call(p.addr, "DELETE", "/api/v1/links/shop", "", "").await.status, 204);
    let (statuses, repeated_codes) = import(p.addr, &json!({"links": links})).await;
    assert_eq!(
        statuses,
        ["existing", "existing", "private_target", "bad_alias", "bad_alias", "link_deleted"]
    );
    assert_eq!(repeated_codes[..2], codes[..2]);
    let other = json!({"links": [{"url": "https://example.org/other", "code": "z"}]});
    assert_eq!(import(p.addr, &other).await.0, ["alias_taken"]);
    assert_eq!(all_codes(p.addr, 1).await.len(), 2);
    p.stop().await;
}

#[tokio::test]
async fn import_carries_used_visits_and_takedowns_but_no_approval() {
    let (_data, p) = start_fresh(config()).await;
    let url = "https://example.org/";
    let links = json!([
        {"url": url, "code": "last", "properties": {"max_visits": 5}, "visits": 4},
        {"url": url, "code": "blocked", "review": {"verdict": "blocked", "reason": "phishing"}},
        {"url": url, "code": "approved", "review": {"verdict": "approved", "reason": ""}},
        {"url": url, "code": "unlimited", "visits": 4},
    ]);
    assert_eq!(
        import(p.addr, &json!({"links": links})).await.0,
        ["created", "created", "bad_field", "bad_field"]
    );
    assert_eq!([get(p.addr, "/last").await.status, get(p.addr, "/last").await.status], [302, 410]);
    assert_eq!(get(p.addr, "/api/v1/links/blocked").await.json()["state"], "blocked");
    p.stop().await;
}

#[tokio::test]
async fn taken_derived_code_falls_back_deterministically() {
    let (_data, p) = start_fresh(config()).await;
    let links = json!([{"url": "https://example.org/"}]);
    let (_, planned) = import(p.addr, &json!({"links": links, "dry_run": true})).await;
    import(p.addr, &json!({"links": [{"url": "https://example.org/other", "code": planned[0]}]})).await;
    let (statuses, codes) = import(p.addr, &json!({"links": links})).await;
    assert_eq!(statuses, ["created"]);
    assert_ne!(codes, planned);
    assert_eq!(import(p.addr, &json!({"links": links})).await, (vec!["existing".to_owned()], codes));
    p.stop().await;
}

/// The state after restoring a backup and importing a newer export: the same secret, and an older counter.
#[tokio::test]
async fn generated_codes_skip_a_run_of_imported_ones() {
    let data = tempdir().unwrap();
    let config = Config { shards: 2, block_size: 10, ..config() };
    let secret = open_service(&config, data.path()).await.secret;
    let p = start_with(config, data.path()).await;
    let codes = Codes::new(&secret);
    let mut taken: BTreeSet<String> = (0..500).map(|id| codes.code(id).unwrap().to_string()).collect();
    let links: Vec<_> =
        taken.iter().map(|code| json!({"url": "https://example.org/old", "code": code})).collect();
    for batch in links.chunks(100) {
        assert_eq!(import(p.addr, &json!({"links": batch})).await.0, ["created"; 100]);
    }
    for _ in 0..30 {
        assert!(taken.insert(create_code(p.addr, "https://example.org/new").await));
    }
    assert_eq!(all_codes(p.addr, 1000).await.len(), 530);
    p.stop().await;
}

#[tokio::test]
async fn invalid_import_request_stores_nothing() {
    let (_data, p) = start_fresh(config()).await;
    let link = json!({"url": "https://example.org/"});
    for (links, cause) in [
        (json!(vec![&link; 101]), "at most 100"),
        (json!([link, {"url": "https://example.org/", "created_at_ms": -1}]), "created_at_ms"),
        (json!([link, {"url": "https://example.org/", "title": "x"}]), "title"),
    ] {
        let response = call(p.addr, "POST", "/api/v1/import", "", &json!({"links": links}).to_string()).await;
        assert_eq!((response.status, response.error_code().as_str()), (400, "bad_body"));
        assert!(response.text().contains(cause), "{}", response.text());
    }
    assert!(all_codes(p.addr, 10).await.is_empty());
    p.stop().await;
}

#[tokio::test]
async fn reserved_and_dotted_codes_are_imported_and_work_like_any_other() {
    let (_data, p) = start_fresh(config()).await;
    let (operator, url) = (Client::new(p.addr, ""), "https://example.org/");
    let links = |codes: &[&str]| json!({"links": codes.iter().map(|code| json!({"url": url, "code": code})).collect::<Vec<_>>()});
    let key = Client::bearer(p.addr, &operator.issue(json!({"name": "ada"})).await.1);
    let refused = key.send("POST", "/api/v1/import", links(&["docs"])).await.json();
    assert_eq!(refused["results"][0]["error"]["code"], "bad_alias");
    let impossible =
        ["admin", "metrics", "openapi.json", "robots.txt", "apple-touch-icon-57x57.png", "a.", ".."];
    assert_eq!(import(p.addr, &links(&impossible)).await.0, ["bad_alias"; 7]);

    let codes = ["docs", "login", "static", "API", "preise.pdf"];
    assert_eq!(import(p.addr, &links(&codes)).await.0, ["created"; 5]);
    assert_eq!(all_codes(p.addr, 1).await.len(), 5);
    for code in codes {
        for rest in ["", "", "/", "."] {
            assert_eq!(
                get(p.addr, &format!("/{code}{rest}")).await.header("location"),
                Some(url),
                "{code}{rest}"
            );
        }
        let page = call(p.addr, "GET", &format!("/admin/links/{code}"), "Host: localhost\r\n", "").await;
        assert_eq!(page.status, 200, "{code}");
        assert_eq!(operator.send("DELETE", &format!("{LINKS}/{code}"), Value::Null).await.status, 204);
        assert_eq!(get(p.addr, &format!("/{code}")).await.status, 410);
    }
    assert_eq!(get(p.addr, "/openapi.json").await.status, 200);

    assert_refused(&operator.shorten("help").await, 400, "bad_alias");
    assert_refused(&operator.and(REMOTE).shorten("ads.txt").await, 400, "bad_alias");
    assert_eq!(key.shorten("menu.pdf").await.status, 201);
    let again = key.shorten("preise.pdf").await;
    assert_refused(&again, 409, "alias_taken");
    assert!(
        again.text().contains("deleted link") && !key.shorten("menu.pdf").await.text().contains("deleted")
    );
    p.stop().await;
}

#[tokio::test]
async fn stored_link_stands_for_an_imported_one_only_with_its_restrictions() {
    let (_data, p) = start_fresh(config()).await;
    for (field, value) in [
        ("max_visits", json!(1)),
        ("disabled", json!(true)),
        ("password", json!("p")),
        ("not_before", json!("2999-01-01T00:00:00Z")),
        ("expires_at", json!("2999-01-01T00:00:00Z")),
    ] {
        let open = |n: u8| json!({"url": format!("https://example.org/{field}/{n}")});
        let restricted = |n| json!({"url": open(n)["url"], "properties": {field: value}});
        let links = [open(1), restricted(1), restricted(2), open(2)];

        for (dry_run, first) in [(true, "created"), (false, "created"), (false, "existing")] {
            let (statuses, _) = import(p.addr, &json!({"links": links, "dry_run": dry_run})).await;
            assert_eq!(statuses, [first, "restriction_differs", first, "restriction_differs"], "{field}");
        }
    }
    assert_eq!(all_codes(p.addr, 100).await.len(), 10);
    p.stop().await;
}

#[tokio::test]
async fn repeated_import_undoes_no_visit_and_no_edit() {
    let (_data, p) = start_fresh(config()).await;
    let links = json!({"links": [
        {"url": "https://example.org/once", "properties": {"max_visits": 1}},
        {"url": "https://example.org/open"},
        {"url": "https://example.org/secret", "properties": {"disabled": true}},
    ]});
    let (_, codes) = import(p.addr, &links).await;

    assert_eq!(get(p.addr, &format!("/{}", codes[0])).await.status, 302);
    for (code, edit) in
        codes[1..].iter().zip([r#"{"disabled":true}"#, r#"{"disabled":false,"password":"p"}"#])
    {
        assert_eq!(call(p.addr, "PATCH", &format!("{LINKS}/{code}"), "", edit).await.status, 200);
    }

    assert_eq!(import(p.addr, &links).await, (vec!["existing".to_owned(); 3], codes.clone()));
    for (code, status) in codes.iter().zip([410, 410, 403]) {
        assert_eq!(get(p.addr, &format!("/{code}")).await.status, status);
    }
    p.stop().await;
}
