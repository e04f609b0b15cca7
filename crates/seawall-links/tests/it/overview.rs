//! Totals and top links.

use std::net::Ipv4Addr;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use seawall_links::visitor::Visit;
use seawall_policy::Wall;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::analytics::{FIREFOX, click, counts};
use crate::keys::{Client, LINKS, assert_refused};
use crate::site::store;
use crate::support::{Process, config, host, open_service, start_fresh, try_start};

const OVERVIEW: &str = "/api/v1/overview";
const DAY_MS: i64 = 86_400_000;

/// A key with three links and five clicks, beside a clicked link that it may not see.
pub(crate) struct Fixture {
    pub(crate) process: Process,
    pub(crate) key: String,
    _data: TempDir,
}

impl Fixture {
    pub(crate) async fn start(database: Option<&Cluster>) -> Fixture {
        let mut config = config();
        config.shards = 2;
        config.public_url = "https://go.example".to_owned();
        config.domains = vec!["brand.example".to_owned()];
        config.geo.header = "CF-IPCountry".to_owned();
        config.listener.deadline = Duration::from_secs(30);

        let data = tempdir().unwrap();
        let host = host();
        let files = store(data.path(), database, &host, 1);
        let process = try_start(config, host, files, data.path()).await.unwrap();
        let local = Client::new(process.addr, "");
        let (_, key) = local.issue(json!({"name": "app", "level": "write"})).await;
        let owner = Client::bearer(process.addr, &key);

        for (client, code, domain, tags, clicks) in [
            (&local, "hidden", "go.example", json!(["sale", "secret"]), 1),
            (&owner, "spring", "go.example", json!(["sale", "print"]), 3),
            (&owner, "autumn", "brand.example", json!(["sale"]), 2),
            (&owner, "winter", "go.example", json!([]), 0),
        ] {
            let link = json!({"url": format!("https://example.org/{code}"), "alias": code, "domain": domain, "tags": tags});
            assert_eq!(client.send("POST", LINKS, link).await.status, 201);

            let headers =
                format!("{FIREFOX}Host: {domain}\r\nReferer: https://news.example/a\r\nCF-IPCountry: DE\r\n");
            for _ in 0..clicks {
                click(process.addr, code, &headers).await;
            }
        }
        for (client, clicks) in [(&local, 1), (&owner, 5)] {
            eventually("the clicks are counted", async || {
                client.get(OVERVIEW).await.json()["stats"]["clicks"] == clicks
            })
            .await;
        }
        Fixture { process, key, _data: data }
    }
}

/// `links clicks/total | top links | tags | domains`.
async fn overview(client: &Client, query: &str) -> String {
    let response = client.get(&format!("{OVERVIEW}?{query}")).await;
    assert_eq!(response.status, 200, "{response:?}");

    let found = response.json();
    let top = found["top_links"].as_array().unwrap().iter();
    let top: Value = top.map(|top| json!({"name": top["link"]["code"], "clicks": top["clicks"]})).collect();
    let lists = [&top, &found["tags"], &found["domains"]].map(counts).join(" | ");
    format!("{} {}/{} | {lists}", found["links"], found["stats"]["clicks"], found["stats"]["total_clicks"])
}

async fn counts_the_callers_links(database: Option<&Cluster>) {
    let fixture = Fixture::start(database).await;
    let client = Client::bearer(fixture.process.addr, &fixture.key);
    for (query, expected) in [
        ("", "3 5/5 | spring=3 autumn=2 winter=0 | sale=5 print=3 | go.example=3 brand.example=2"),
        ("tag=SALE&limit=1", "2 5/5 | spring=3 | sale=5 print=3 | go.example=3 brand.example=2"),
        ("domain=brand.example", "1 2/2 | autumn=2 | sale=2 | brand.example=2"),
        ("domain=brand.example&to=2020-01-01", "1 0/2 | autumn=0 | sale=0 | brand.example=0"),
        ("tag=secret", "0 0/0 |  |  | "),
    ] {
        assert_eq!(overview(&client, query).await, expected, "{query}");
    }
    for query in ["limit=1001", "sort=age", "from=soon", "domain=a%20b", "tags=a"] {
        assert_refused(&client.get(&format!("{OVERVIEW}?{query}")).await, 400, "bad_query");
    }

    assert_eq!(client.send("DELETE", "/api/v1/links/spring", Value::Null).await.status, 204);
    assert_eq!(overview(&client, "tag=sale").await, "1 2/2 | autumn=2 | sale=2 | brand.example=2");
}

#[tokio::test]
async fn counts_the_callers_links_on_sqlite() {
    counts_the_callers_links(None).await;
}

#[tokio::test]
async fn counts_the_callers_links_on_postgres() {
    needs!(POSTGRES);
    counts_the_callers_links(Some(&Cluster::start_new(&[]).await.unwrap())).await;
}

#[tokio::test]
async fn sums_span_pages_of_links_and_of_days() {
    let mut config = config();
    config.listener.deadline = Duration::from_secs(60);
    let (data, process) = start_fresh(config.clone()).await;
    let client = Client::new(process.addr, "");
    let codes: Vec<String> = (0..1100).map(|number| format!("c{number}")).collect();
    for codes in codes.chunks(100) {
        let links: Value =
            codes.iter().map(|code| json!({"code": code, "url": "https://example.org/"})).collect();
        assert_eq!(client.send("POST", "/api/v1/import", json!({"links": links})).await.status, 200);
    }

    // Every link has a click today. The first also has 70 old days, and the second one more recent click.
    let service = open_service(&config, data.path()).await;
    let now = service.clock.wall().0;
    let mut headers = HeaderMap::new();
    headers.insert("user-agent", HeaderValue::from_static("Mozilla/5.0"));
    let old = (40..110).rev().map(|age| (&codes[0], age)).chain([(&codes[1], 1)]);
    for (code, age) in old.chain(codes.iter().map(|code| (code, 0))) {
        let visit =
            Visit { code, host: "", query: None, headers: &headers, address: Ipv4Addr::LOCALHOST.into() };
        service.analytics.record_at(&visit, None, Wall(now - age * DAY_MS));
    }
    service.analytics.settle().await.unwrap();

    let long = format!("from={}", Wall(now - 200 * DAY_MS));
    for (query, expected) in [
        ("sort=clicks", "1100 1101/1171 | c1=2 c0=1 |"),
        ("sort=total_clicks", "1100 1101/1171 | c0=1 c1=2 |"),
        (long.as_str(), "1100 1171/1171 | c0=71 c1=2 |"),
    ] {
        let found = overview(&client, &format!("limit=2&{query}")).await;
        assert!(found.starts_with(expected), "{query}: {found}");
    }
}
