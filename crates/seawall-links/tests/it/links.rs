//! Tests of each API endpoint's contract.

use std::collections::BTreeSet;

use seawall_links::{Config, storage};
use seawall_store::{Freshness, Spread, Sql};
use tempfile::tempdir;

use crate::client::{all_codes, call, create_code, get, shorten};
use crate::keys::start_on;
use crate::support::{config, files, host_with_stopped_clock, start, start_fresh, start_with};

const CODES: Sql = Sql { name: "all codes", text: "SELECT code FROM links" };

#[tokio::test]
async fn link_can_be_created_read_followed_listed_and_deleted() {
    let (_data, p) = start_fresh(config()).await;
    let created = shorten(p.addr, r#"{"url":"https://Example.org/a?b"}"#).await;
    assert_eq!(created.status, 201);
    let link = created.json();
    let code = link["code"].as_str().unwrap();
    assert!(code.len() == 7 && code.bytes().all(|b| b.is_ascii_alphanumeric()), "{code}");
    assert_eq!(link["short_url"], format!("http://links.localhost:8080/{code}"));
    assert_eq!(link["url"], "https://example.org/a?b");
    assert!(link["created_at"].as_str().unwrap().ends_with('Z'));

    let path = format!("/api/v1/links/{code}");
    let listed = get(p.addr, "/api/v1/links").await.json()["links"][0].take();
    for mut read in [get(p.addr, &path).await.json(), listed] {
        // Only reads have a count.
        read["clicks"].take();
        assert_eq!(read, link);
    }

    let redirect = get(p.addr, &format!("/{code}?utm=x")).await;
    assert_eq!(redirect.status, 302);
    assert_eq!(redirect.header("location"), Some("https://example.org/a?b"));
    assert_eq!(redirect.header("cache-control"), Some("private, max-age=0, no-store"));
    assert_eq!(redirect.header("x-robots-tag"), Some("noindex"));
    assert_eq!(redirect.text(), "");

    assert_eq!(call(p.addr, "DELETE", &path, "", "").await.status, 204);
    assert_eq!(call(p.addr, "DELETE", &path, "", "").await.status, 204, "delete is idempotent");
    let gone = get(p.addr, &format!("/{code}")).await;
    assert_eq!((gone.status, gone.error_code().as_str()), (410, "link_deleted"));
    assert_eq!(get(p.addr, &path).await.status, 410);
    assert!(all_codes(p.addr, 10).await.is_empty());
    p.stop().await;
}

#[tokio::test]
async fn unknown_link_is_404_cacheable_for_ten_seconds() {
    let (_data, p) = start_fresh(config()).await;
    for path in ["/nothere", "/nothere", "/no%74here"] {
        let response = get(p.addr, path).await;
        assert_eq!((response.status, response.error_code().as_str()), (404, "link_not_found"), "{path}");
        assert_eq!(response.header("cache-control"), Some("max-age=10"));
    }
    for path in ["/", "/a/b", "/api", "/api/v2/links", "/x", "/favicon.ico", "/robots.txt", "/nöt"] {
        assert_eq!(get(p.addr, path).await.status, 404, "{path}");
    }
    assert_eq!(get(p.addr, "/api/v1/links/nothere").await.error_code(), "link_not_found");
    assert_eq!(call(p.addr, "DELETE", "/api/v1/links/nothere", "", "").await.status, 404);
    for (method, path) in [("POST", "/nothere"), ("PUT", "/api/v1/links"), ("PUT", "/api/v1/links/abc")] {
        let response = call(p.addr, method, path, "", "").await;
        assert_eq!((response.status, response.error_code().as_str()), (405, "method_not_allowed"));
    }
    p.stop().await;
}

#[tokio::test]
async fn head_has_no_body_and_counts_no_visit() {
    let data = tempdir().unwrap();
    let p = start_on(host_with_stopped_clock(), data.path()).await;
    let code = create_code(p.addr, "https://example.org/").await;
    let head = call(p.addr, "HEAD", &format!("/{code}"), "", "").await;
    assert_eq!((head.status, head.header("location")), (302, Some("https://example.org/")));
    let missing = call(p.addr, "HEAD", "/nothere", "", "").await;
    assert_eq!((missing.status, missing.text()), (404, ""));
    let hits = r#"seawall_links_redirects_total{outcome="found",tier="app"}"#;
    assert_eq!(p.metric(hits), 0);
    get(p.addr, &format!("/{code}")).await;
    assert_eq!(p.metric(hits), 1);
    p.stop().await;
}

#[tokio::test]
async fn alias_is_unique_and_never_reused() {
    let (_data, p) = start_fresh(config()).await;
    assert_eq!(get(p.addr, "/launch-1").await.status, 404, "requested before it exists");
    let body = r#"{"url":"https://example.org/","alias":"launch-1"}"#;
    let created = shorten(p.addr, body).await;
    assert_eq!((created.status, created.json()["code"].as_str()), (201, Some("launch-1")));
    assert_eq!(get(p.addr, "/launch-1").await.status, 302);
    assert_eq!(get(p.addr, "/Launch-1").await.status, 404, "case matters");
    let repeated = shorten(p.addr, body).await;
    assert_eq!((repeated.status, repeated.error_code().as_str()), (409, "alias_taken"));
    call(p.addr, "DELETE", "/api/v1/links/launch-1", "", "").await;
    assert_eq!(shorten(p.addr, body).await.status, 409);
    p.stop().await;
}

#[tokio::test]
async fn idempotency_key_creates_exactly_one_link() {
    for shards in [1, 3] {
        let data = tempdir().unwrap();
        let config = Config { shards, ..config() };
        let (a, b) = (start_with(config.clone(), data.path()).await, start_with(config, data.path()).await);
        for (i, alias) in [(0, ""), (1, ""), (2, ""), (3, r#","alias":"my-alias""#)] {
            let body = format!(r#"{{"url":"https://example.org/{i}"{alias}}}"#);
            let key = format!("Idempotency-Key: key {i}\r\n");
            let post = async |addr, body: &str| call(addr, "POST", "/api/v1/links", &key, body).await;
            let first = post(a.addr, &body).await;
            assert_eq!((first.status, first.header("idempotent-replayed")), (201, None), "{first:?}");
            for addr in [a.addr, b.addr] {
                let repeated = post(addr, &body).await;
                assert_eq!((repeated.status, repeated.header("idempotent-replayed")), (201, Some("true")));
                assert_eq!(repeated.json(), first.json());
            }
            let other = post(b.addr, &body.replace("example.org", "example.com")).await;
            assert_eq!((other.status, other.error_code().as_str()), (422, "idempotency_key_reused"));
        }
        assert_eq!(all_codes(a.addr, 2).await.len(), 4);
        assert_eq!(a.metric(r#"seawall_links_creates_total{outcome="replayed"}"#), 4);
        a.stop().await;
        b.stop().await;
    }
}

#[tokio::test]
async fn pagination_lists_every_link_once_across_shards() {
    let (_data, p) = start_fresh(Config { shards: 3, ..config() }).await;
    let mut created = BTreeSet::new();
    for i in 0..25 {
        created.insert(create_code(p.addr, &format!("https://example.org/{i}")).await);
    }
    for limit in [1, 4, 5, 25, 1000] {
        let listed = all_codes(p.addr, limit).await;
        assert_eq!(listed.len(), 25, "limit {limit}");
        assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), created);
    }
    for query in ["limit=0", "limit=1001", "limit=x", "limit=-1", "after=a%20b", "after=", "page=2"] {
        let response = get(p.addr, &format!("/api/v1/links?{query}")).await;
        assert_eq!((response.status, response.error_code().as_str()), (400, "bad_query"), "{query}");
    }
    p.stop().await;
}

#[tokio::test]
async fn ring_spread_places_links_by_crc32_ring() {
    let ring = Config { shards: 4, spread: Spread::RingCrc32, ..config() };
    let (data, p) = start_fresh(ring).await;
    let mut created = BTreeSet::from(["aB7x3K".to_owned()]);
    assert_eq!(shorten(p.addr, r#"{"url":"https://example.org/","alias":"aB7x3K"}"#).await.status, 201);
    for i in 0..15 {
        created.insert(create_code(p.addr, &format!("https://example.org/{i}")).await);
    }
    for limit in [1, 4, 16, 1000] {
        let listed = all_codes(p.addr, limit).await;
        assert_eq!(listed.len(), 16, "limit {limit}");
        assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), created);
    }
    let set = files(data.path(), &p.host.clock, 3);
    let set = set.open_spread(storage::SET, Spread::RingCrc32, 4, storage::SCHEMA).unwrap();
    let ring = seawall_policy::placement::presets::links_ring(4);
    for shard in set.iter() {
        let codes = shard.read(Freshness::Primary, &CODES, vec![]).await.unwrap().rows;
        assert!(codes.iter().all(|row| ring.shard_of(row.text(0).unwrap().as_bytes()) == shard.index()));
        assert_eq!(codes.iter().any(|row| row.text(0).unwrap() == "aB7x3K"), shard.index() == 0);
    }
    p.stop().await;
}

#[tokio::test]
async fn only_first_redirect_reads_the_store() {
    let data = tempdir().unwrap();
    let creator = start(data.path()).await;
    let code = create_code(creator.addr, "https://example.org/").await;
    let p = start_on(host_with_stopped_clock(), data.path()).await;
    let redirects = |outcome: &str, tier: &str| {
        p.metric(&format!(r#"seawall_links_redirects_total{{outcome="{outcome}",tier="{tier}"}}"#))
    };
    for _ in 0..3 {
        assert_eq!(get(p.addr, &format!("/{code}")).await.status, 302);
    }
    assert_eq!((redirects("found", "source"), redirects("found", "app")), (1, 2));
    get(p.addr, "/nothere").await;
    get(p.addr, "/nothere").await;
    assert_eq!((redirects("not_found", "source"), redirects("not_found", "app")), (1, 1));
    assert_eq!(get(p.addr, "/favicon.ico").await.status, 404);
    assert_eq!(redirects("not_found", ""), 1, "no tier was consulted");
    p.stop().await;
    creator.stop().await;
}

#[tokio::test]
async fn most_visited_link_is_listed_first() {
    let (_data, p) = start_fresh(config()).await;
    let (hot, cold) =
        (create_code(p.addr, "https://a.org/").await, create_code(p.addr, "https://b.org/").await);
    // One visit in 64 is sampled.
    for _ in 0..200 {
        get(p.addr, &format!("/{hot}")).await;
    }
    get(p.addr, &format!("/{cold}")).await;
    let hot_links = get(p.addr, "/api/v1/hot-links").await.json();
    assert_eq!(hot_links["links"][0]["code"], hot.as_str(), "{hot_links}");
    assert!(hot_links["links"][0]["share"].as_f64().unwrap() > 0.5, "{hot_links}");
    p.stop().await;
}

#[tokio::test]
async fn root_and_unknown_codes_redirect_to_the_configured_urls() {
    let mut config = config();
    (config.root_url, config.not_found_url) =
        ("https://example.org/ü".into(), "https://example.org/404".into());
    config.abuse.unknown_codes_max = 2;
    let (_data, p) = start_fresh(config).await;
    let (browser, lost) = ("Host: localhost\r\nAccept: text/html\r\n", "302 https://example.org/404");
    shorten(p.addr, r#"{"url":"https://example.org/","alias":"off","disabled":true}"#).await;
    for (method, path, headers, expected) in [
        ("GET", "/", "", "302 https://example.org/%C3%BC"),
        ("GET", "/?a=b", browser, "302 https://example.org/%C3%BC"),
        ("GET", "/nothere", browser, lost),
        ("GET", "/nothere", browser, lost),
        ("GET", "/nothere", "", "404 link_not_found"),
        ("POST", "/", "", "404 not_found"),
        ("GET", "/api/v2/links", "", "404 not_found"),
    ] {
        assert_eq!(crate::site::outcome(&call(p.addr, method, path, headers, "").await), expected, "{path}");
    }
    assert_eq!(call(p.addr, "GET", "/off", browser, "").await.status, 410);
    let count =
        |tier| p.metric(&format!("seawall_links_redirects_total{{outcome=\"not_found\",tier=\"{tier}\"}}"));
    assert_eq!(count("source") + count("app"), 3);

    let (remote, mut statuses) = (format!("{browser}X-Forwarded-For: 203.0.113.9\r\n"), Vec::new());
    for path in ["/one", "/two", "/three"] {
        statuses.push(call(p.addr, "GET", path, &remote, "").await.status);
    }
    assert_eq!(statuses, [302, 302, 429]);
    p.stop().await;
}
