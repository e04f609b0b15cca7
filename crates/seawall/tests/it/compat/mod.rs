//! Backward compatibility: each release's data still opens and its names still work. `tests/compat/README.md`
//! lists the recorded files.

mod backup;
mod data;
mod metrics;
mod metrics_page;
mod names;
mod routes;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::request;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) use self::data::log_in;
use crate::harness::{Site, UpProcess};

/// A release, named after its commit.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Release(&'static str);

/// Has no record of routes, tokens, logins or `--set` settings.
const FIRST_RELEASE: Release = Release("36d4178");
const RELEASES: [Release; 2] = [FIRST_RELEASE, Release("757ea9a8")];

impl Release {
    fn record(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(self.0).join(name)
    }

    fn read(self, name: &str) -> String {
        std::fs::read_to_string(self.record(name)).unwrap()
    }
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Keeps a busy machine from changing the responses.
pub(crate) const NO_SHEDDING: [&str; 7] = [
    "balancer.shed.steps=[{}]",
    "links.shed.steps=[{}]",
    "chat.shed.steps=[{}]",
    "chat.degradation=chat-manual",
    "graph.shed.steps=[{}]",
    "feed.shed.steps=[{}]",
    "operator.shed.steps=[{}]",
];

/// A release's data directory and configuration, unpacked.
pub(crate) struct Sample {
    release: Release,
    pub(crate) site: Site,
    dir: TempDir,
}

impl Sample {
    /// Version 0.2.0, the first with most kinds of state.
    pub(crate) fn second_release() -> Sample {
        Sample::unpack(RELEASES[1])
    }

    fn unpack(release: Release) -> Sample {
        let dir = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--no-same-owner", "--file"]).arg(release.record("sqlite.tar.gz"));
        assert!(tar.current_dir(&dir).status().unwrap().success());
        Sample { release, site: Site::new(dir.path()), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts every system on the sample, on free ports, with `settings` on top of the release's configuration.
    fn start(&self, settings: &[String]) -> UpProcess {
        // The cache names the default ports, where a developer's own Seawall may be listening.
        drop(std::fs::remove_dir_all(self.path("data/discovery")));
        let config = self.path("defaults.toml");
        let mut args = vec!["--config", config.to_str().unwrap()];
        args.extend(NO_SHEDDING.iter().flat_map(|setting| ["--set", setting]));
        args.extend(settings.iter().flat_map(|setting| ["--set", setting]));
        self.site.up_all(&args)
    }
}

/// Every system on a sample, and the two processes that cannot run together with the registry.
struct Deployment {
    agent: UpProcess,
    gossip: UpProcess,
    systems: UpProcess,
}

impl Deployment {
    fn start(sample: &Sample, settings: &[String]) -> Deployment {
        let systems = sample.start(settings);
        let gossip = Site::temporary().start(&["registry", "--set", "registry.mode=gossip"]);

        let site = Site::temporary();
        let listen = format!("agent.listen={}", site.registry);
        let servers = format!("agent.servers=['{}']", sample.site.registry);
        let mut agent = site.up(&[
            "agent",
            "--set",
            &listen,
            "--set",
            &servers,
            "--set",
            "agent.node_name=agent",
            "--set",
            "agent.dns.listen=127.0.0.1:0",
        ]);
        agent.wait_ready(&[site.registry]);
        Deployment { agent, gossip, systems }
    }

    /// The address of the HTTP port that the records call `name`.
    fn port(&self, name: &str) -> SocketAddr {
        let site = &self.systems.site;
        match name {
            "registry" => site.registry,
            "gossip" => self.gossip.site.registry,
            "agent" => self.agent.site.registry,
            "balancer" => site.admin,
            "links" => site.links,
            "chat" => site.chat,
            "graph" => site.graph,
            "feed" => site.feed,
            "ranker" => site.feed_ranker,
            "operator" => site.operator,
            _ => panic!("no port is called {name}"),
        }
    }
}

/// The `Cookie` header that a browser sends after `response`.
fn cookie_header(response: &Response) -> String {
    let headers = response.head.lines().filter_map(|line| line.split_once(": "));
    let cookies: Vec<_> = headers
        .filter(|(name, _)| name.eq_ignore_ascii_case("set-cookie"))
        .filter_map(|(_, value)| value.split(';').next())
        .collect();
    format!("Cookie: {}\r\n", cookies.join("; "))
}

/// Opens a page, and returns the headers and the CSRF field that a browser would send with its form.
fn open_form(addr: SocketAddr, path: &str) -> (String, String) {
    let page = request(addr, "GET", path, "", b"");
    let Some((_, rest)) = page.text().split_once(r#"name="csrf" value=""#) else {
        panic!("{path} has no form: {} {}", page.status, page.text());
    };
    let headers = cookie_header(&page) + "Content-Type: application/x-www-form-urlencoded\r\n";
    (headers, format!("csrf={}", rest.split('"').next().unwrap()))
}

/// Where `actual` differs from `expected`. An object may have more fields; everything else must be equal.
fn differences(path: &str, expected: &Value, actual: &Value) -> Vec<String> {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => expected
            .iter()
            .flat_map(|(key, expected)| match actual.get(key) {
                Some(actual) => differences(&format!("{path}.{key}"), expected, actual),
                None => vec![format!("{path}.{key} is missing")],
            })
            .collect(),
        (Value::Array(expected), Value::Array(actual)) if expected.len() == actual.len() => {
            let pairs = expected.iter().zip(actual).enumerate();
            pairs
                .flat_map(|(i, (expected, actual))| differences(&format!("{path}[{i}]"), expected, actual))
                .collect()
        }
        _ if expected == actual => Vec::new(),
        _ => vec![format!("{path} is {actual}, was {expected}")],
    }
}

#[test]
fn differences_ignores_only_added_fields() {
    let expected = json!({"a": [{"b": 1, "c": null}]});
    for (actual, found) in [
        (json!({"a": [{"b": 1, "c": null, "new": 2}], "new": 3}), None),
        (json!({"a": [{"b": "1", "c": null}]}), Some(r#".a[0].b is "1", was 1"#)),
        (json!({"a": [{"b": 1}]}), Some(".a[0].c is missing")),
        (json!({"a": []}), Some(r#".a is [], was [{"b":1,"c":null}]"#)),
    ] {
        assert_eq!(differences("", &expected, &actual), Vec::from_iter(found));
    }
}
