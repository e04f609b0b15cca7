//! What idle systems write causes no upload.

use std::fs;

use crate::harness::{Site, eventually, http_get, request, stdout_of};

#[test]
fn idle_systems_upload_nothing_and_a_write_is_still_archived() {
    let site = Site::temporary();
    let backups = site.dir.join("backups");
    let url = format!("backup.url={}", backups.display());
    let _up = site.up_all(&["--set", &url, "--set", "backup.verify_every=0s", "--set", "backup.prune=false"]);
    let segments = || {
        let series = fs::read_dir(backups.join("data/archive")).into_iter().flatten();
        let files = series.flat_map(|series| fs::read_dir(series.unwrap().path()).unwrap()).flatten();
        files.filter(|file| file.path().extension().is_some_and(|extension| extension == "zst")).count()
    };
    let archived = || {
        let metric = "seawall_backup_archived_timestamp_seconds{source=\"data\"} ";
        let page = http_get(site.admin, "/metrics");
        page.text().lines().find_map(|line| line.strip_prefix(metric)?.parse::<u64>().ok()).unwrap_or(0)
    };
    eventually("archiving has begun", || archived() > 0);

    // Chat, the graph, the feed and the operator each renew a lease every second, and Patroni reports its position.
    let mut count = segments();
    let mut since = archived();
    eventually("the archive advances by 6 s without a segment", || {
        let position = archived().to_string();
        let put =
            request(site.registry, "PUT", "/v1/kv/patroni/db/status", "localhost", &[], position.as_bytes());
        assert_eq!(put.status, 200);
        if segments() != count {
            count = segments();
            since = archived();
        }
        archived() >= since + 6
    });

    site.shorten("https://example.org/");
    eventually("the write is archived", || segments() > count);

    // A key that is written after the records that have waited.
    for key in ["patroni/db/members/one", "patroni/db/config"] {
        request(site.registry, "PUT", &format!("/v1/kv/{key}"), "localhost", &[], b"kept");
        since = archived();
        eventually("the archive advances", || archived() >= since + 2);
    }
    let copy = Site::temporary();
    stdout_of(&copy.run(&["restore", "--set", &url, "--data", copy.dir.join("data").to_str().unwrap()]));
    let _copy = copy.start(&["registry"]);
    assert_eq!(http_get(copy.registry, "/v1/kv/patroni/db/config?raw").text(), "kept");
}
