//! Data written by the release gives the release's responses, before and after a restart, and accepts new writes.

use std::process::Command;

use seawall_testkit::http::blocking::request;
use seawall_testkit::servers::postgres::Cluster;

use super::{Sample, differences, read_json, record};

impl Sample {
    /// Sends each recorded request and returns how the responses differ from the recorded ones.
    fn differences(&self) -> Vec<String> {
        let recorded = read_json(&self.path("expected.json"));
        let recorded = recorded.as_array().unwrap();
        assert!(recorded.len() > 30, "{recorded:?}");
        let mut found = Vec::new();
        for expected in recorded {
            let addr = match expected["port"].as_u64().unwrap() {
                8500 => self.site.registry,
                7010 => self.site.links,
                7020 => self.site.chat,
                7030 => self.site.graph,
                7040 => self.site.feed,
                port => panic!("no system had port {port}"),
            };
            let path = expected["path"].as_str().unwrap();
            let headers = expected["headers"].as_object().unwrap().iter();
            let headers: String =
                headers.map(|(name, value)| format!("{name}: {}\r\n", value.as_str().unwrap())).collect();
            let response = request(addr, "GET", path, &headers, b"");
            let mut actual = expected.clone();
            actual["status"] = response.status.into();
            actual["location"] = response.header("location").into();
            if !expected["json"].is_null() {
                actual["json"] = response.json();
            }
            found.extend(differences(path, expected, &actual));
        }
        found
    }

    fn check(&self, settings: &[String]) {
        let mut first = self.start(settings);
        assert_eq!(self.differences(), [""; 0]);
        // The release had no index of people.
        let ada = "Authorization: Bearer PTYYE6VV7y8.ZSpv6MLjqhhVwWtTKqE7Y3VPs_QViS3U\r\n";
        crate::harness::eventually("a user of the release is found", || {
            request(self.site.feed, "GET", "/api/v1/people?q=cy", ada, b"").json()["items"][0]["handle"]
                == "cyd"
        });
        let code = self.site.shorten("https://example.org/after-the-upgrade");
        first.process.terminate().unwrap();
        assert_eq!(first.wait_exit(), Some(0), "{}", first.log());

        // The second start reads whatever the first one migrated.
        let _second = self.start(settings);
        assert_eq!(self.differences(), [""; 0]);
        assert_eq!(self.site.follow(&code).as_deref(), Some("https://example.org/after-the-upgrade"));
    }

    fn remove_sqlite_files(&self) {
        for system in ["links", "chat", "graph", "feed"] {
            std::fs::remove_file(self.path(&format!("data/{system}-0.db"))).unwrap();
        }
    }
}

#[test]
fn released_data_opens_on_sqlite() {
    Sample::unpack().check(&[]);
}

#[test]
fn released_data_opens_on_postgresql() {
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let dump = Command::new("gzip")
        .args(["--decompress", "--stdout"])
        .arg(record("postgres.sql.gz"))
        .output()
        .unwrap();
    assert!(dump.status.success(), "{dump:?}");
    server.psql(&dump.stdout).unwrap();
    let sample = Sample::unpack();
    sample.remove_sqlite_files();
    sample.check(&[format!("store.url={}", server.url())]);
}

#[test]
fn data_loss_is_detected_in_every_system() {
    let sample = Sample::unpack();
    sample.remove_sqlite_files();
    std::fs::remove_dir_all(sample.path("data/registry")).unwrap();
    let _up = sample.start(&[]);
    let found = sample.differences();
    for path in ["/Spring", "/v1/kv/", "/api/v10/channels/", "/v1/objects/", "/api/v1/posts/"] {
        assert!(found.iter().any(|difference| difference.starts_with(path)), "{path}: {found:#?}");
    }
}
