//! The domain blocklist, from its file to the API and the redirects.

use std::fs;
use std::path::Path;

use seawall_links::{Config, abuse};
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;

use super::{api, codes_in, create, status};
use crate::support::{files, host, start_with, try_start};

fn config(file: &Path) -> Config {
    super::config(abuse::Config { blocklist_files: vec![file.to_owned()], ..Default::default() })
}

#[tokio::test]
async fn listed_domain_is_refused_in_creates_edits_rules_and_imports() {
    let data = tempdir().unwrap();
    let file = data.path().join("hosts");
    fs::write(&file, "0.0.0.0 bad.example\r\n").unwrap();
    let p = start_with(config(&file), data.path()).await;
    let before = create(p.addr, "good", "https://notbad.example/").await;

    let url = "https://www.BAD.example./login";
    let rules = json!([{"languages": ["de"], "url": url}]);
    for (method, path, body) in [
        ("POST", "links", json!({"url": url})),
        ("POST", "links", json!({"url": "https://example.org/", "rules": rules})),
        ("PATCH", "links/good", json!({"url": url})),
        ("PATCH", "links/good", json!({"rules": rules})),
    ] {
        let response = api(p.addr, method, path, body).await;
        assert_eq!((response.status, response.error_code().as_str()), (400, "blocked_domain"));
        assert!(response.text().contains("www.bad.example is on"), "{}", response.text());
    }
    let imported = api(p.addr, "POST", "import", json!({"links": [{"url": url}]})).await.json();
    assert_eq!(imported["results"][0]["error"]["code"], "blocked_domain");
    assert_eq!(codes_in(p.addr, "active").await, ["good"]);
    assert_eq!(api(p.addr, "GET", "links/good", Value::Null).await.json()["version"], before["version"]);
    p.stop().await;
}

#[tokio::test]
async fn changed_file_stops_existing_links_and_a_bad_one_changes_nothing() {
    let data = tempdir().unwrap();
    let file = data.path().join("list");
    let replace = |text: &str| {
        fs::write(data.path().join("new"), text).unwrap();
        fs::rename(data.path().join("new"), &file).unwrap();
    };
    replace("");
    let p = start_with(config(&file), data.path()).await;
    create(p.addr, "good", "https://example.org/").await;
    create(p.addr, "plain", "https://a.bad.example/").await;
    let rules = json!([{"languages": ["de"], "url": "https://bad.example/"}]);
    api(p.addr, "POST", "links", json!({"alias": "ruled", "url": "https://example.org/", "rules": rules}))
        .await;
    assert_eq!([status(p.addr, "plain").await, status(p.addr, "ruled").await], [302, 302]);

    replace("||bad.example^\n");
    eventually("the cached link is stopped", async || status(p.addr, "plain").await == 410).await;
    assert_eq!([status(p.addr, "ruled").await, status(p.addr, "good").await], [410, 302]);
    assert_eq!(codes_in(p.addr, "blocked").await, ["plain", "ruled"]);
    assert_eq!(codes_in(p.addr, "active").await, ["good"]);
    let edited = api(p.addr, "PATCH", "links/plain", json!({"title": "kept"})).await.json();
    assert_eq!(edited["review"]["reason"], "a.bad.example is on the domain blocklist");

    replace("<html><h1>502 Bad Gateway</h1></html>\n");
    eventually("the file is rejected", async || p.metric("seawall_links_blocklist_rejected") == 1).await;
    assert_eq!((status(p.addr, "plain").await, p.metric("seawall_links_blocklist_entries")), (410, 1));

    replace("# nothing\n");
    eventually("the file is accepted", async || p.metric("seawall_links_blocklist_rejected") == 0).await;
    assert_eq!(status(p.addr, "plain").await, 302);
    assert_eq!(codes_in(p.addr, "active").await, ["good", "plain", "ruled"]);
    p.stop().await;
}

#[tokio::test]
async fn missing_file_fails_the_first_start_but_not_a_restart() {
    let (data, host) = (tempdir().unwrap(), host());
    let config = config(&data.path().join("absent"));
    let start = || try_start(config.clone(), host.clone(), files(data.path(), &host.clock, 1), data.path());
    let error = start().await.err().unwrap().to_string();
    assert!(error.contains("links.abuse.blocklist_files") && error.contains("absent"), "{error}");
    host.life.record_restart("a shard was split".to_owned());
    assert_eq!(start().await.unwrap().metric("seawall_links_blocklist_rejected"), 1);
}
