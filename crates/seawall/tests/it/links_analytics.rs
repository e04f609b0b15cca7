//! Links and their clicks survive `kill -9` and a move to PostgreSQL.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::json;

use crate::harness::{Site, assert_contains, create_link, eventually, http_get, request, seawall, stdout_of};

const VISITOR: [&str; 2] = ["User-Agent: Mozilla/5.0 Tracer/9", "X-Forwarded-For: 203.0.113.77"];

fn click(site: &Site, count: usize) {
    for _ in 0..count {
        assert_eq!(request(site.links, "GET", "/spring", "localhost", &VISITOR, b"").status, 302);
    }
}

fn wait_for_clicks(site: &Site, count: u64) {
    eventually(&format!("the link has {count} clicks"), || {
        http_get(site.links, "/api/v1/links/spring").json()["clicks"] == count
    });
}

#[test]
fn acknowledged_edits_and_recorded_clicks_survive_kills() {
    let site = Site::temporary();
    let args = ["links", "--set", "log.level=trace"];
    let mut up = site.start(&args);
    let link = json!({ "url": "https://example.org/", "alias": "spring" });
    assert_eq!(create_link(site.links, "localhost", &link).status, 201);
    for round in 1..=3 {
        click(&site, 50);
        eventually("the clicks are durable", || {
            http_get(site.links, "/metrics").text().contains("seawall_links_clicks_recorded_total 50\n")
        });
        let url = format!("https://example.org/{round}");
        let edit = json!({ "url": url }).to_string();
        assert_eq!(
            request(site.links, "PATCH", "/api/v1/links/spring", "localhost", &[], edit.as_bytes()).status,
            200
        );
        up.process.kill().unwrap();
        let log = up.log();
        assert!(!log.contains("Tracer") && !log.contains("203.0.113"), "{log}");

        up = site.start(&args);
        assert_eq!(http_get(site.links, "/api/v1/links/spring").json()["url"], url);
        wait_for_clicks(&site, 50 * round);
    }
}

#[test]
fn statistics_move_to_postgresql_and_can_be_split_on_a_database_of_their_own() {
    needs!(POSTGRES);
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let site = Site::temporary();
    let up = site.start(&["links"]);
    let link = json!({ "url": "https://example.org/", "alias": "spring" });
    assert_eq!(create_link(site.links, "localhost", &link).status, 201);
    click(&site, 5);
    wait_for_clicks(&site, 5);
    let (from, to) = (format!("sqlite://{}", site.dir.join("data").display()), server.url());
    let step = |flags: &[&str]| {
        stdout_of(&seawall(&[&["store", "move", "--from", &from, "--to", &to], flags].concat()))
    };
    assert_contains(&step(&[]), &["analytics-0 moved"]);
    click(&site, 5);
    wait_for_clicks(&site, 10);
    step(&["--complete"]);
    drop(up);

    let own = format!("links.analytics.database={to}");
    let _up = site.start(&["links", "--set", &own]);
    wait_for_clicks(&site, 10);
    stdout_of(&seawall(&["store", "split", "analytics", "--set", &own]));
    assert_contains(
        &stdout_of(&seawall(&["store", "shards", "analytics", "--set", &own])),
        &["analytics-1 "],
    );
    click(&site, 5);
    wait_for_clicks(&site, 15);
}
