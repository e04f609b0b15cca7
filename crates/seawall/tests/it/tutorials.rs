//! Runs the tutorials for one machine as they are written, apart from their ports, and compares the output.
//! The one for three hosts is in `deployment`.

use std::os::unix::fs::symlink;
use std::process::Command;

use regex::{Captures, Regex};
use seawall_testkit::free_ports;
use seawall_testkit::needs;

use crate::harness::{Site, binary};
use crate::manual;

/// Only catches a hang.
const SESSION_TIMEOUT: &str = "170s";

/// Names the command that failed, and ends what the page has left in the background.
const PRELUDE: &str = r#"exec 2>&1
trap 'echo "failed: $BASH_COMMAND"; tail -n 50 ./*.log' ERR
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait; seawall apps stop >/dev/null 2>&1 || true' EXIT
"#;

#[test]
fn first_ten_minutes_work_as_written() {
    needs!(CURL);
    follow("getting-started/first-ten-minutes.md");
}

#[test]
fn balancer_tutorial_works_as_written() {
    needs!(CURL, PYTHON);
    follow("getting-started/balancer.md");
}

#[test]
fn application_tutorial_works_as_written() {
    needs!(CURL, PYTHON);
    follow("getting-started/your-application.md");
}

#[test]
fn backup_tutorial_works_as_written() {
    needs!(CURL);
    follow("getting-started/backup-and-restore.md");
}

fn follow(name: &str) {
    let site = Site::temporary();
    symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples"), site.dir.join("examples")).unwrap();
    let page = with_free_ports(&manual::read(name), &site);
    let script = format!("{PRELUDE}{}", manual::commands(&page));
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());

    let mut session = Command::new("timeout");
    session.args([SESSION_TIMEOUT, "bash", "-euo", "pipefail", "-c", &script]);
    session.current_dir(&site.dir).env_clear().env("PATH", path);
    session.env("SEAWALL_LINKS__PUBLIC_URL", format!("http://links.localhost:{}", site.balancer.port()));
    for (key, value) in site.settings().iter().filter_map(|setting| setting.split_once('=')) {
        session.env(format!("SEAWALL_{}", key.to_uppercase().replace('.', "__")), value);
    }
    let output = session.output().unwrap();

    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}\n{printed}", output.status);
    assert_eq!(manual::missing_output(&page, &printed), None, "{printed}");
}

/// Replaces the ports in the page's addresses, instance ids and `http.server` commands.
fn with_free_ports(page: &str, site: &Site) -> String {
    let application = free_ports(2).unwrap();
    let address = Regex::new(r"(127\.0\.0\.1[:-]|\.localhost:|http\.server )([0-9]+)").unwrap();
    let replaced = address.replace_all(page, |found: &Captures<'_>| {
        let port = match &found[2] {
            "3001" => application[0],
            "3002" => application[1],
            "7000" => site.operator.port(),
            "7010" => site.links.port(),
            "7020" => site.chat.port(),
            "7030" => site.graph.port(),
            "7040" => site.feed.port(),
            "8080" => site.balancer.port(),
            "8081" => site.admin.port(),
            "8500" => site.registry.port(),
            other => panic!("port {other} has no replacement"),
        };
        format!("{}{port}", &found[1])
    });
    replaced.into_owned()
}
