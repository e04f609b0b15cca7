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

/// Appends a value in the format of <https://maxmind.github.io/MaxMind-DB/>. Sizes must be below 29.
fn encode(key: &str, value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::String(text) => out.extend([2 << 5 | text.len() as u8].iter().chain(text.as_bytes())),
        Value::Number(number) => {
            let uint_type: &[u8] = match key {
                "build_epoch" => &[2, 9 - 7],
                "node_count" => &[6 << 5 | 2],
                _ => &[5 << 5 | 2],
            };
            out.extend(uint_type.iter().chain(&(number.as_u64().unwrap() as u16).to_be_bytes()));
        }
        Value::Object(map) => {
            out.push(7 << 5 | map.len() as u8);
            for (key, value) in map {
                encode("", &json!(key), out);
                encode(key, value, out);
            }
        }
        _ => out.extend([0, 11 - 7]),
    }
}

/// Writes an IPv6 database whose only network is 203.0.113.0/24.
fn write_database(file: &Path, record: &Value) {
    let (prefix, nodes) = (u128::from(u32::from_be_bytes([203, 0, 113, 0])), 120_u32);
    let mut out = Vec::new();
    for node in 0..nodes {
        // The node count means "not found", and data starts 16 after it.
        let mut branches = [nodes; 2];
        branches[(prefix >> (127 - node) & 1) as usize] =
            if node + 1 < nodes { node + 1 } else { nodes + 16 };
        branches.iter().for_each(|branch| out.extend(&branch.to_be_bytes()[1..]));
    }
    out.extend([0; 16]);
    encode("", record, &mut out);
    out.extend(b"\xab\xcd\xefMaxMind.com");
    let metadata = json!({
        "binary_format_major_version": 2, "binary_format_minor_version": 0, "build_epoch": 1, "database_type": "Test",
        "description": { "en": "Test" }, "ip_version": 6, "languages": [], "node_count": nodes, "record_size": 24,
    });
    encode("", &metadata, &mut out);
    let new = file.with_extension("new");
    std::fs::write(&new, out).and_then(|()| std::fs::rename(new, file)).unwrap();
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
