//! Checks that the release's configuration keys, presets and metrics still work. Its flags are checked in
//! `src/cli/tests.rs`.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::SocketAddr;

use seawall_testkit::free_address;
use seawall_testkit::http::blocking::{Connection, request};
use serde_json::{Value, json};

use super::{Sample, differences, read_json, record};
use crate::harness::{Site, eventually, seawall};

#[test]
fn released_config_keys_keep_their_values() {
    let sample = Sample::unpack();
    let file = sample.path("all-keys.toml");
    let parts = [sample.path("defaults.toml"), record("other-keys.toml")];
    fs::write(&file, parts.map(|part| fs::read(part).unwrap()).concat()).unwrap();
    let shown = seawall(&["config", "show", "--json", "--config", file.to_str().unwrap()]);
    assert!(shown.status.success(), "{shown:?}");
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(differences("", &read_json(&record("config.json")), &shown), [""; 0]);
}

#[test]
fn released_preset_names_still_resolve() {
    let presets = fs::read_to_string(record("presets.txt")).unwrap();
    let mut config = String::new();
    for (kind, name) in presets.lines().map(|line| line.split_once('.').unwrap()) {
        let section = if kind == "ladder" { "" } else { "policy." };
        config += &format!("[{section}{kind}.from-{name}]\npreset = \"{name}\"\n");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, config).unwrap();
    let checked = seawall(&["config", "check", "--config", file.path().to_str().unwrap()]);
    assert!(checked.status.success() && presets.lines().count() > 30, "{checked:?}");
}

/// A line `SYSTEM METRIC TYPE` for each metric on a system's page, and `SYSTEM METRIC{LABEL}` for each of its labels.
fn metrics(system: &str, addr: SocketAddr) -> BTreeSet<String> {
    let page = request(addr, "GET", "/metrics", "Accept: application/openmetrics-text\r\n", b"").into_text();
    let (mut found, mut metric) = (BTreeSet::new(), "");
    for line in page.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            metric = declared.split(' ').next().unwrap();
            found.insert(format!("{system} {declared}"));
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let names = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0));
            found.extend(
                names.filter(|name| *name != "le").map(|name| format!("{system} {metric}{{{name}}}")),
            );
        }
    }
    found
}

/// A metric with labels is on the page only after its first event, so this causes one of each.
fn cause_events(sample: &Sample) {
    let Site { balancer, chat, graph, feed, .. } = sample.site;
    sample.site.shorten("https://example.org/");
    assert!(request(balancer, "GET", "/", "Host: dead.example\r\n", b"").status >= 500);
    seawall(&["graph", "--server", &graph.to_string(), "obj", "add", "user", "name=ann"]);
    seawall(&["graph", "--server", &graph.to_string(), "obj", "get", "1"]);
    let user = request(feed, "POST", "/api/v1/users", "", br#"{"handle":"ann","name":"Ann"}"#).json();
    let token = format!("Authorization: Bearer {}\r\n", user["token"].as_str().unwrap());
    assert_eq!(request(feed, "GET", "/api/v1/home", &token, b"").status, 200);

    // A gateway client that resumes a session that does not exist, and then closes.
    let mut gateway = Connection::open(chat).unwrap();
    let upgrade = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    assert_eq!(gateway.call("GET", "/?v=10", upgrade, b"").unwrap().status, 101);
    let resume = json!({"op": 6, "d": {"token": "none", "session_id": "none", "seq": 1}}).to_string();
    // Final frames, masked with zeros.
    let frame = |opcode: u8, payload: &[u8]| {
        [&[0x80 | opcode, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat()
    };
    let frames = [frame(1, resume.as_bytes()), frame(8, &1000_u16.to_be_bytes())].concat();
    gateway.stream.get_mut().write_all(&frames).unwrap();
    drop(std::io::copy(&mut gateway.stream, &mut std::io::sink()));
}

#[test]
fn released_metrics_keep_their_types_and_labels() {
    let sample = Sample::unpack();
    let dead = free_address().unwrap();
    let mut config = fs::OpenOptions::new().append(true).open(sample.path("defaults.toml")).unwrap();
    writeln!(config, "[[balancer.route]]\nhost = \"dead.example\"\nbackends = [\"{dead}\"]").unwrap();
    let _up = sample.start(&[format!("links.redis.url=redis://{dead}")]);
    cause_events(&sample);

    let Site { registry, admin, links, chat, graph, feed, .. } = sample.site;
    let pages = [
        ("registry", registry),
        ("balancer", admin),
        ("links", links),
        ("chat", chat),
        ("graph", graph),
        ("feed", feed),
    ];
    let released = fs::read_to_string(record("metrics.txt")).unwrap();
    assert!(released.lines().count() > 200);
    let mut exposed = BTreeSet::new();
    for line in released.lines() {
        eventually(&format!("`{line}` is exposed"), || {
            if !exposed.contains(line) {
                exposed.extend(pages.iter().flat_map(|(system, addr)| metrics(system, *addr)));
            }
            exposed.contains(line)
        });
    }
}
