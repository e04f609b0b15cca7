use std::net::SocketAddr;
use std::time::Duration;

use seawall_links::Config;
use seawall_links::notifications::{PurgeConfig, PurgeKind};
use seawall_testkit::clock::TestClock;
use seawall_testkit::free_address;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use seawall_testkit::servers::varnish;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;

use super::{api, is_signed_by, secret_file, start_at, wait_for_status};
use crate::client::{call, create_code, get};
use crate::support::{config, start_fresh, start_with};

const URL: &str = "https://example.org/";
const NEW_URL: &str = "https://example.org/new";

fn with_caches(cdn_purge: Vec<PurgeConfig>) -> Config {
    let (public_url, domains) = ("https://a.test".to_owned(), vec!["b.test".to_owned()]);
    Config { public_url, domains, cdn_ttl: Duration::from_secs(3600), cdn_purge, ..config() }
}

fn cache(url: String) -> PurgeConfig {
    PurgeConfig { name: "cdn".to_owned(), url, ..Default::default() }
}

/// Waits until Varnish has cached the redirect to `location`, or responds without one.
async fn wait_until_served(cdn: SocketAddr, host: &str, code: &str, location: Option<&str>) {
    eventually(&format!("{host}/{code} leads to {location:?}"), async || {
        let response = call(cdn, "GET", &format!("/{code}"), &format!("Host: {host}\r\n"), "").await;
        response.header("location") == location
            && (location.is_none() || response.header("x-cache") == Some("HIT"))
    })
    .await;
}

#[tokio::test]
async fn varnish_serves_an_edit_a_shadowing_alias_and_a_delete() {
    needs!(VARNISH);
    let (data, origin) = (tempdir().unwrap(), free_address().unwrap());
    let varnish = varnish::start(origin).await.unwrap();
    let cdn = varnish.address();
    let mut config = with_caches(vec![cache(format!("http://{cdn}"))]);
    config.listener.listen = origin;
    let _process = start_with(config, data.path()).await;
    let serves = async |code: &str, a, b| {
        wait_until_served(cdn, "a.test", code, a).await;
        wait_until_served(cdn, "b.test", code, b).await;
    };
    // Each change has its own link, so that no second purge of another does its work.
    let (edited, deleted) = (create_code(origin, URL).await, create_code(origin, URL).await);
    api(origin, "POST", "import", &json!({"links": [{"url": URL, "code": "spring"}]})).await;
    for code in [&edited, &deleted, "spring"] {
        serves(code, Some(URL), Some(URL)).await;
    }
    api(origin, "PATCH", &format!("links/{edited}"), &json!({"url": NEW_URL})).await;
    serves(&edited, Some(NEW_URL), Some(NEW_URL)).await;
    api(origin, "POST", "links", &json!({"url": NEW_URL, "alias": "spring", "domain": "b.test"})).await;
    serves("spring", Some(URL), Some(NEW_URL)).await;
    api(origin, "DELETE", &format!("links/{deleted}"), &Value::Null).await;
    serves(&deleted, None, None).await;
}

#[tokio::test]
async fn only_urls_that_a_purge_names_are_cacheable() {
    let receiver = Receiver::start();
    for caches in [vec![], vec![cache(receiver.url(""))]] {
        let purges = !caches.is_empty();
        let (_data, process) = start_fresh(with_caches(caches)).await;
        let code = create_code(process.addr, URL).await;
        let paths = ["", "?a=b", "?", ")."].map(|rest| (rest, "a.test"));
        for (rest, host) in
            paths.into_iter().chain(["a.test.", "a.test:443", "A.test", "www.a.test"].map(|host| ("", host)))
        {
            let response =
                call(process.addr, "GET", &format!("/{code}{rest}"), &format!("Host: {host}\r\n"), "").await;
            let is_cacheable = response.header("cache-control").unwrap().contains("s-maxage");
            assert_eq!(
                (response.status, is_cacheable),
                (302, !purges || (rest, host) == ("", "a.test")),
                "{host}{rest}"
            );
        }
        assert_eq!(get(process.addr, "/").await.status, 404);
    }
}

#[tokio::test]
async fn each_kind_gets_its_request_twice_for_a_change_that_visitors_see() {
    let (data, clock) = (tempdir().unwrap(), TestClock::new());
    let [http, cloudflare, fastly, webhook] = [(); 4].map(|()| Receiver::start());
    http.respond("404 Not Found", "");
    cloudflare.respond("200 OK", r#"{"success":true}"#);
    let token = data.path().join("token");
    std::fs::write(&token, "t0ken\n").unwrap();
    let entry = |name: &str, kind, url, secret_file| PurgeConfig {
        name: name.to_owned(),
        kind,
        secret_file,
        ..cache(url)
    };
    let config = with_caches(vec![
        cache(http.url("")),
        entry("c", PurgeKind::Cloudflare, cloudflare.url("/client/v4/zones/1/purge_cache"), token.clone()),
        PurgeConfig {
            domains: vec!["b.test".to_owned()],
            ..entry("f", PurgeKind::Fastly, fastly.url(""), token)
        },
        entry("w", PurgeKind::Webhook, webhook.url("/purge"), secret_file(data.path(), &[1])),
    ]);
    let addr = start_at(&clock, config, data.path()).await.addr;
    let code = create_code(addr, URL).await;
    api(addr, "PATCH", &format!("links/{code}"), &json!({"title": "unseen"})).await;
    api(addr, "PATCH", &format!("links/{code}"), &json!({"disabled": true})).await;
    // Otherwise both purges could share a request.
    cloudflare.wait_for(1).await;
    clock.advance_wall(Duration::from_secs(11));
    create_code(addr, URL).await;
    for name in ["purge:cdn", "purge:c", "purge:f", "purge:w"] {
        wait_for_status(addr, name, json!({"pending": 0, "failed": 0})).await;
    }

    let seen = |receiver: &Receiver, header| {
        let mut seen: Vec<_> =
            receiver.requests().iter().map(|it| format!("{} {}", it.line, it.header(header))).collect();
        seen.sort();
        seen
    };
    let urls = json!([format!("https://a.test/{code}"), format!("https://b.test/{code}")]);
    assert_eq!(seen(&http, "host"), ["a", "a", "b", "b"].map(|host| format!("PURGE /{code} {host}.test")));
    assert_eq!(seen(&fastly, "fastly-key"), vec![format!("POST /purge/b.test/{code} t0ken"); 2]);
    assert_eq!(seen(&cloudflare, "authorization"), ["POST /client/v4/zones/1/purge_cache Bearer t0ken"; 2]);
    assert_eq!(cloudflare.requests()[0].json(), json!({"files": urls}));
    let request = &webhook.requests()[1];
    assert!(is_signed_by(request, 1) && request.json()["type"] == "cache.purge");
    assert_eq!(request.json()["data"], json!({"code": code, "urls": urls}));

    cloudflare.respond("200 OK", r#"{"success":false,"errors":[{"message":"no such\u0000 zone"}]}"#);
    api(addr, "DELETE", &format!("links/{code}"), &Value::Null).await;
    wait_for_status(addr, "purge:c", json!({"pending": 2, "last_error": "no such zone"})).await;
}

#[tokio::test]
async fn cloudflare_gets_waiting_purges_in_batches_of_up_to_100_urls() {
    let data = tempdir().unwrap();
    let secret_file = data.path().join("token");
    std::fs::write(&secret_file, "t0ken").unwrap();
    let cloudflare = Receiver::start();
    let entry =
        PurgeConfig { kind: PurgeKind::Cloudflare, secret_file, ..cache(cloudflare.url("/purge_cache")) };
    let clock = TestClock::new();
    let addr = start_at(&clock, Config { shards: 1, ..with_caches(vec![entry]) }, data.path()).await.addr;

    cloudflare.respond("429 Too Many Requests\r\nretry-after: 600", "");
    let create = |n| json!({"create": {"url": URL, "alias": format!("alias{n}")}});
    api(addr, "POST", "bulk", &json!({"operations": (0..100).map(create).collect::<Vec<_>>()})).await;
    wait_for_status(addr, "purge:cdn", json!({"pending": 200, "last_error": "status 429"})).await;
    // This write follows the one that records the refusal.
    create_code(addr, URL).await;
    let refused = cloudflare.requests().len();

    cloudflare.respond("200 OK", r#"{"success":true}"#);
    clock.advance_wall(Duration::from_secs(601));
    clock.advance_monotonic(Duration::from_secs(601));
    create_code(addr, URL).await;
    wait_for_status(addr, "purge:cdn", json!({"pending": 0, "failed": 0})).await;

    let requests = cloudflare.requests().split_off(refused);
    let batches: Vec<_> = requests.iter().map(|it| it.json()["files"].as_array().unwrap().clone()).collect();
    assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [100; 4]);
    let distinct: std::collections::HashSet<&Value> = batches.iter().flatten().collect();
    assert_eq!(distinct.len(), 200, "each alias on both domains");
}
