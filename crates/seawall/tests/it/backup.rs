//! Backs up and restores a running installation with the CLI.

use std::fs;
use std::process::Output;

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use serde_json::Value;

use crate::harness::{
    Site, assert_contains, assert_exit, eventually, http_get, json_of, request, seawall, stdout_of,
};

/// Runs a command on the backups of `site`.
fn run(site: &Site, args: &[&str]) -> Output {
    let config = site.dir.join("seawall.toml");
    site.run(&[args, &["--config", config.to_str().unwrap()]].concat())
}

fn configure(site: &Site) -> String {
    stdout_of(&seawall(&["backup", "keygen", site.dir.join("key").to_str().unwrap()]));
    let text = "up.paths_relative_to = 'file'\nbackup = { url = 'backups', identity_file = 'key' }\n";
    fs::write(site.dir.join("seawall.toml"), text).unwrap();
    site.dir.join("seawall.toml").display().to_string()
}

fn list(site: &Site) -> Value {
    serde_json::from_slice(&run(site, &["backup", "list", "--json"]).stdout).unwrap_or_default()
}

/// Returns a time at which all earlier writes are in the archive.
fn archived_time(site: &Site) -> String {
    let now = SystemClock::new().wall();
    let end = || list(site)["periods"].as_array()?.last()?["until"].as_str().map(str::to_owned);
    let mut found = None;
    // Writes end the wait sooner than an idle archive's head would.
    eventually("the archive passes the present", || {
        request(site.registry, "PUT", "/v1/kv/tick", "localhost", &[], now.to_string().as_bytes());
        found = end().filter(|end| *end > seawall_policy::Wall(now.0 + 600).to_string());
        found.is_some()
    });
    found.unwrap()
}

#[test]
fn mistaken_deletes_are_undone_after_the_machine_is_lost() {
    let site = Site::temporary();
    let config = configure(&site);
    let mut up = site.up_all(&["--config", &config]);
    let code = site.shorten("https://example.org/kept");
    assert_eq!(request(site.registry, "PUT", "/v1/kv/app/mode", "localhost", &[], b"blue").status, 200);
    let graph =
        |args: &[&str]| seawall(&[&["graph", "--addr", &site.graph.to_string(), "obj"], args].concat());
    let object = stdout_of(&graph(&["add", "user", "name=ann"])).trim().to_owned();
    let before = archived_time(&site);

    request(site.registry, "DELETE", "/v1/kv/app/mode", "localhost", &[], b"");
    stdout_of(&graph(&["delete", &object]));
    let lost = site.shorten("https://example.org/lost");
    archived_time(&site);
    eventually("the scheduled test restore has run", || list(&site)["verified"].is_object());
    eventually("the metric shows it", || {
        http_get(site.admin, "/metrics").text().contains("seawall_backup_verified_timestamp_seconds{")
    });
    assert_contains(&stdout_of(&site.run(&["status", "--wait", "1m"])), &["backups (data) on", "archived"]);
    let copy = Site::temporary();
    stdout_of(&run(
        &site,
        &["restore", "--data", copy.dir.join("data").to_str().unwrap(), "--until", &before],
    ));
    let copy_up = copy.start(&["registry"]);
    assert_eq!(http_get(copy.registry, "/v1/kv/app/mode?raw").text(), "blue");
    drop(copy_up);
    up.process.kill().unwrap();
    up.wait_exit();
    let data = site.dir.join("data");
    fs::remove_dir_all(&data).unwrap();

    assert_contains(&stdout_of(&run(&site, &["backup", "verify"])), &["all backups are intact"]);
    let restore = ["restore", "--data", data.to_str().unwrap(), "--until", &before, "--json"];
    assert_eq!(json_of(&run(&site, &restore))["restored_to"], before);
    assert_exit(&run(&site, &restore), 1, &["is not empty"]);
    let saved = data.join(format!("backup/config{config}"));
    assert_eq!(fs::read(&saved).unwrap(), fs::read(&config).unwrap());
    assert!(!saved.with_file_name("key").exists());

    let _up = site.up_all(&["--config", &config]);
    assert_eq!(site.follow(&code).as_deref(), Some("https://example.org/kept"));
    assert_eq!(http_get(site.registry, "/v1/kv/app/mode?raw").text(), "blue");
    assert_contains(&stdout_of(&graph(&["get", &object])), &["ann"]);
    site.shorten("https://example.org/new");
    assert_eq!(site.follow(&lost), None);
    archived_time(&site);
    assert_eq!(list(&site)["periods"].as_array().unwrap().len(), 2);
}

/// Whether the archiver keeps that pace depends on the machine's load, so this does not restore.
#[test]
fn backup_beside_the_archiver_ends_two_seconds_after_its_snapshot_at_the_earliest() {
    let site = Site::temporary();
    let _up = site.start(&["registry", "--config", &configure(&site)]);
    archived_time(&site);

    let data = site.dir.join("data");
    let snapshot = json_of(&run(&site, &["backup", "run", "--data", data.to_str().unwrap(), "--json"]));

    let latest = seawall_policy::Wall(SystemClock::new().wall().0 - 2000).to_string();
    assert!(snapshot["time"].as_str().unwrap() <= latest.as_str(), "{snapshot} is after {latest}");
}

#[test]
fn killed_backup_and_newer_data_format_are_handled() {
    let site = Site::temporary();
    configure(&site);
    let _up = site.start(&["links"]);
    let data = site.dir.join("data");
    let back_up = ["backup", "run", "--data", data.to_str().unwrap(), "--json"];
    let first = json_of(&run(&site, &back_up));

    // Large enough for a multipart upload, and a debug build takes seconds to encrypt it.
    let mut rng = seawall_policy::Rng::new(1);
    fs::write(
        data.join("large"),
        (0..5 << 20).flat_map(|_| rng.next_u64().to_le_bytes()).collect::<Vec<u8>>(),
    )
    .unwrap();
    let mut command = std::process::Command::new(crate::harness::binary());
    let mut child = command.args(back_up).arg("--config").arg(site.dir.join("seawall.toml")).spawn().unwrap();
    let snapshots = site.dir.join("backups/data/snapshots");
    eventually("the upload has begun", || fs::read_dir(&snapshots).unwrap().count() > 2);
    child.kill().unwrap();
    child.wait().unwrap();
    fs::remove_file(data.join("large")).unwrap();
    assert_eq!(list(&site)["snapshots"][0], first);
    assert_eq!(json_of(&run(&site, &["backup", "verify", "--json"]))["problems"], Value::Array(Vec::new()));

    fs::write(data.join("format"), "99\n").unwrap();
    assert_exit(&run(&site, &back_up), 1, &["newer seawall"]);
    assert_exit(&run(&site, &["restore", "--until", "2026-11-20 14:00"]), 2, &["no time zone"]);
    assert_exit(&seawall(&["backup", "list"]), 2, &["--url"]);
}
