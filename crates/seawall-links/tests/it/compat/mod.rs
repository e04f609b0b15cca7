//! Shlink's and YOURLS's APIs, with a published client of each.

use std::path::Path;
use std::process::Command;

use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::client::{call, get};
use crate::keys::{Client, REMOTE, start_on};
use crate::overview::Fixture;
use crate::support::{config, host, start_fresh};

const CREATES: [&str; 2] = [
    "/rest/v3/short-urls/shorten?longUrl=https://example.org/&apiKey=",
    "/yourls-api.php?action=shorturl&url=https://example.org/&signature=",
];

/// Blocks this thread, so the server needs another.
async fn run_client(mut interpreter: Command, script: &str) {
    let fixture = Fixture::start(None).await;
    interpreter.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/compat").join(script));

    let output =
        interpreter.arg(format!("http://{}", fixture.process.addr)).arg(&fixture.key).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn shlink_sdk_works_unmodified() {
    needs!(SHLINK_JS);
    run_client(needs::node(needs::SHLINK_JS), "shlink.cjs").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn yourls_client_works_unmodified() {
    needs!(YOURLS_PY);
    run_client(needs::python(needs::YOURLS_PY), "yourls_client.py").await;
}

#[tokio::test]
async fn formats_and_errors_reach_pages_of_other_origins() {
    let fixture = Fixture::start(None).await;
    let key = &fixture.key;
    let client =
        Client::new(fixture.process.addr, &format!("Origin: https://app.example\r\nX-Api-Key: {key}\r\n"));
    assert_eq!(client.send("OPTIONS", "/rest/v3/short-urls", Value::Null).await.status, 204);

    for (path, status, expected) in [
        ("/rest/v2/short-urls/shorten?format=txt&longUrl=https://example.org/", 200, "https://go.example/"),
        ("/rest/v3/short-urls?tags%5B0%5D=print", 200, r#""totalItems":1"#),
        ("/rest/v3/short-urls?page=18446744073709551615", 200, r#""data":[]"#),
        ("/rest/v3/short-urls?page=0", 400, r#"["page"]"#),
        ("/rest/v3/short-urls?excludeTags%5B%5D=a", 400, r#"["excludeTags"]"#),
        ("/rest/v3/short-urls/%00?", 404, "short-url-not-found"),
        ("/rest/v3/mercure-info?", 404, "only Shlink's calls"),
        ("/rest/v4/short-urls?", 404, "only Shlink's calls"),
        ("/yourls-api.php?action=expand&shorturl=spring&format=simple", 200, "https://example.org/spring"),
        ("/yourls-api.php?action=version&format=jsonp&callback=a.b", 200, r#"a.b({"version""#),
        ("/yourls-api.php?action=version&format=jsonp&callback=a(1)", 400, "callback: "),
        ("/yourls-api.php?action=version&timestamp=1", 403, "time-limited"),
        ("/yourls-api.php?action=stats&limit=-1", 400, "limit: "),
        ("/yourls-api.php?action=delete", 400, "action: "),
    ] {
        let response = client.get(&format!("{path}&signature={key}")).await;
        assert!(response.status == status && response.text().contains(expected), "{path}: {response:?}");
        assert_eq!(response.header("access-control-allow-origin"), Some("*"), "{path}");
        assert_eq!(response.header("cache-control"), Some("no-store"), "{path}");
    }
}

#[tokio::test]
async fn creates_by_get_share_the_rate_limit_and_fail_on_a_read_only_copy() {
    let mut config = config();
    config.create_rate.rate = "1/h".parse().unwrap();
    config.create_rate.burst = 2;
    let (data, process) = start_fresh(config).await;
    let (_, key) = Client::new(process.addr, "").issue(json!({"name": "app", "level": "write"})).await;

    let read = "/yourls-api.php?action=db-stats&signature=";
    for (path, status) in
        [(CREATES[0], 200), (CREATES[1], 200), (CREATES[0], 429), (CREATES[1], 429), (read, 200)]
    {
        assert_eq!(
            call(process.addr, "GET", &format!("{path}{key}"), REMOTE, "").await.status,
            status,
            "{path}"
        );
    }
    process.stop().await;

    let mut node = Node::default();
    node.is_isolated = true;
    let copy =
        start_on(Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() }, data.path())
            .await;
    for path in CREATES {
        let response = get(copy.addr, &format!("{path}{key}")).await;
        assert!(response.status == 403 && response.text().contains("read-only"), "{response:?}");
    }
}

async fn newest_links_are_paged_and_counted(database: Option<&Cluster>) {
    let fixture = Fixture::start(database).await;
    let addr = fixture.process.addr;
    let (_, all) =
        Client::new(addr, "").issue(json!({"name": "all", "level": "write", "all_links": true})).await;
    assert_eq!(
        Client::bearer(addr, &all).send("DELETE", "/api/v1/links/winter", Value::Null).await.status,
        204
    );

    for (key, expected) in [(&fixture.key, "autumn=2 spring=3"), (&all, "autumn=2 hidden=1 spring=3")] {
        let client = Client::new(addr, &format!("X-Api-Key: {key}\r\n"));
        let mut found = Vec::new();
        for page in 1..=4 {
            let list = client.get(&format!("/rest/v3/short-urls?itemsPerPage=1&page={page}")).await.json();
            assert_eq!(list["shortUrls"]["pagination"]["totalItems"], expected.split(' ').count());

            let links = list["shortUrls"]["data"].as_array().unwrap().iter();
            found.extend(
                links.map(|link| format!("{}={}", link["shortCode"].as_str().unwrap(), link["visitsCount"])),
            );
        }

        found.sort();
        assert_eq!(found.join(" "), expected);
    }

    let again = format!(
        "/yourls-api.php?action=shorturl&format=simple&url=https://example.org/hidden&signature={all}"
    );
    assert_eq!(get(addr, &again).await.text(), "https://go.example/hidden");
}

#[tokio::test]
async fn newest_links_are_paged_and_counted_on_sqlite() {
    newest_links_are_paged_and_counted(None).await;
}

#[tokio::test]
async fn newest_links_are_paged_and_counted_on_postgres() {
    needs!(POSTGRES);
    newest_links_are_paged_and_counted(Some(&Cluster::start_new(&[]).await.unwrap())).await;
}

#[tokio::test]
async fn concurrent_copies_of_a_create_with_a_keyword_all_get_the_link() {
    let (_data, process) = start_fresh(config()).await;
    let (_, key) = Client::new(process.addr, "").issue(json!({"name": "app", "level": "write"})).await;

    let path = format!("{}{key}&keyword=once", CREATES[1]);
    for response in futures_util::future::join_all((0..8).map(|_| get(process.addr, &path))).await {
        assert_eq!(response.status, 200, "{response:?}");
    }
}
