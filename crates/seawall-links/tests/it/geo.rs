//! Countries from a MaxMind DB file or a CDN's header, in rules and in statistics.

use std::net::SocketAddr;
use std::path::Path;

use seawall_links::Config;
use seawall_links::visitor::GeoConfig;
use seawall_net::host::chain;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::analytics::{FIREFOX, counts, stats_with};
use crate::client::{call, shorten};
use crate::support::{config, files, host, start_with, try_start};

/// Writes a database whose only network is 203.0.113.0/24.
fn write_database(file: &Path, record: &Value) {
    seawall_testkit::mmdb::write(file, &[("203.0.113.0/24", record.clone())]);
}

/// The country whose rule `/shop` follows.
async fn routed(addr: SocketAddr, address: &str, headers: &str) -> String {
    let headers = format!("{FIREFOX}X-Forwarded-For: {address}\r\n{headers}");
    let response = call(addr, "GET", "/shop", &headers, "").await;
    response.header("location").unwrap().trim_start_matches("https://example.org/").to_owned()
}

#[tokio::test]
async fn country_decides_rules_and_statistics_and_follows_the_file() {
    let data = tempdir().unwrap();
    let file = data.path().join("countries.mmdb");
    write_database(&file, &json!({ "city": { "geoname_id": 1 }, "country": { "iso_code": "DE" } }));
    let geo = GeoConfig { database_file: file.clone(), header: "CF-IPCountry".to_owned() };
    let p = start_with(Config { geo, ..config() }, data.path()).await;
    let rules = ["DE", "FR", "JP"]
        .map(|code| json!({ "countries": [code], "url": format!("https://example.org/{code}") }));
    let link = json!({ "url": "https://example.org/", "alias": "shop", "rules": rules });
    assert_eq!(shorten(p.addr, &link.to_string()).await.status, 201);
    for (address, headers, expected) in [
        ("203.0.113.7", "", "DE"),
        ("::ffff:203.0.113.7", "", "DE"),
        ("203.0.113.7", "CF-IPCountry: XX\r\n", "DE"),
        ("203.0.113.7", "CF-IPCountry: fr\r\n", "FR"),
        ("198.51.100.1", "CF-IPCountry: <b\r\n", ""),
        ("2001:db8::1", "", ""),
    ] {
        assert_eq!(routed(p.addr, address, headers).await, expected, "{address} {headers}");
    }
    assert_eq!(counts(&stats_with(p.addr, "shop", 6).await["countries"]), "DE=3 unknown=2 FR=1");

    std::fs::write(&file, "half a download").unwrap();
    eventually("the bad file is noticed", async || p.metric("seawall_links_geo_reload_failing") == 1).await;
    assert_eq!(routed(p.addr, "203.0.113.7", "").await, "DE");
    // IPinfo's two layouts.
    for (record, expected) in
        [(json!({ "country": "Japan", "country_code": "JP" }), "JP"), (json!({ "country": "FR" }), "FR")]
    {
        write_database(&file, &record);
        eventually("the new file is used", async || routed(p.addr, "203.0.113.7", "").await == expected)
            .await;
    }
    assert_eq!(p.metric("seawall_links_geo_reload_failing"), 0);
}

#[tokio::test]
async fn unusable_file_stops_the_start_with_the_reason() {
    let data = tempdir().unwrap();
    write_database(&data.path().join("asn"), &json!({ "autonomous_system_number": 64500 }));
    std::fs::write(data.path().join("gzip"), b"\x1f\x8b").unwrap();
    for (name, expected) in
        [("asn", "has no countries"), ("gzip", "unpacked .mmdb"), ("absent", "cannot be read")]
    {
        let (geo, host) = (GeoConfig { database_file: data.path().join(name), ..Default::default() }, host());
        let files = files(data.path(), &host.clock, 1);
        let error =
            chain(&try_start(Config { geo, ..config() }, host, files, data.path()).await.err().unwrap());
        assert!(error.starts_with("links.geo.database_file: ") && error.contains(expected), "{error}");
    }
}
