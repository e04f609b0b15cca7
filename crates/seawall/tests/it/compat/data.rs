//! Data written by a release gives that release's responses, before and after a restart, and accepts new writes.

use std::net::SocketAddr;
use std::process::Command;

use ring::digest::{SHA256, digest};
use seawall_testkit::http::blocking::request;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::Value;
use url::form_urlencoded;

use super::{FIRST_RELEASE, RELEASES, Sample, cookie_header, differences, open_form, read_json};
use crate::harness::{UpProcess, eventually};

impl Sample {
    /// The address of the system that listened on `port` when the record was made.
    fn address(&self, port: &Value) -> SocketAddr {
        match port.as_u64().unwrap() {
            8500 => self.site.registry,
            7010 => self.site.links,
            7020 => self.site.chat,
            7030 => self.site.graph,
            7040 => self.site.feed,
            port => panic!("no system had port {port}"),
        }
    }

    /// Sends a recorded request and returns how the response differs from the recorded one.
    fn replay(&self, expected: &Value) -> Vec<String> {
        let path = expected["path"].as_str().unwrap();
        let addr = self.address(&expected["port"]);
        let mut headers = String::new();
        for (name, value) in expected["headers"].as_object().unwrap() {
            headers += &format!("{name}: {}\r\n", value.as_str().unwrap());
        }
        let response = request(addr, "GET", path, &headers, b"");

        let mut actual = expected.clone();
        actual["status"] = response.status.into();
        actual["location"] = response.header("location").into();
        if !expected["json"].is_null() {
            // URLs in responses contain the server's address.
            let body = response.text().replace(&addr.to_string(), &format!("127.0.0.1:{}", expected["port"]));
            actual["json"] = serde_json::from_str(&body).unwrap_or_default();
        }
        if !expected["sha256"].is_null() {
            let hash = digest(&SHA256, &response.body);
            actual["sha256"] =
                hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<String>().into();
        }
        differences(path, expected, &actual)
    }

    /// Replays `expected.json`.
    pub(crate) fn differences(&self) -> Vec<String> {
        let recorded = read_json(&self.path("expected.json"));
        let recorded = recorded.as_array().unwrap();
        assert!(recorded.len() > 30, "{recorded:?}");
        recorded.iter().flat_map(|expected| self.replay(expected)).collect()
    }

    fn check(&self, settings: &[String]) {
        let first = self.start(settings);
        assert_eq!(self.differences(), [""; 0], "{:?}", self.release);
        if self.release == FIRST_RELEASE {
            // That release had no index of people.
            let ada = "Authorization: Bearer PTYYE6VV7y8.ZSpv6MLjqhhVwWtTKqE7Y3VPs_QViS3U\r\n";
            eventually("a user of the release is found", || {
                request(self.site.feed, "GET", "/api/v1/people?q=cy", ada, b"").json()["items"][0]["handle"]
                    == "cyd"
            });
        }
        let code = self.site.shorten("https://example.org/after-the-upgrade");
        stop(first);

        // The second start reads whatever the first one migrated.
        let second = self.start(settings);
        assert_eq!(self.differences(), [""; 0], "{:?}", self.release);
        assert_eq!(self.site.follow(&code).as_deref(), Some("https://example.org/after-the-upgrade"));
        if self.release != FIRST_RELEASE {
            stop(second);
            self.check_tokens_and_logins(settings);
        }
    }

    fn check_tokens_and_logins(&self, settings: &[String]) {
        let secured = read_json(&self.path("secured.json"));
        let token_file = self.path(secured["sets"]["exposure.token_file"].as_str().unwrap());
        std::fs::write(&token_file, secured["token_file"].as_str().unwrap()).unwrap();
        let mut settings = settings.to_vec();
        for (key, value) in secured["sets"].as_object().unwrap() {
            settings.push(format!("{key}={}", value.as_str().unwrap()));
        }
        // The recorded path is relative to the sample.
        settings.push(format!("exposure.token_file={}", token_file.display()));
        let _up = self.start(&settings);

        for expected in secured["answers"].as_array().unwrap() {
            assert_eq!(self.replay(expected), [""; 0], "{:?}", self.release);
        }
        for login in secured["logins"].as_array().unwrap() {
            let addr = self.address(&login["port"]);
            let name = login["name"].as_str().unwrap();
            assert_eq!(log_in(addr, name, login["password"].as_str().unwrap()).as_deref(), Some(name));
            assert_eq!(log_in(addr, name, "not the recorded password"), None);
        }
    }

    fn remove_sqlite_files(&self) {
        for entry in std::fs::read_dir(self.path("data")).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "db") {
                std::fs::remove_file(path).unwrap();
            }
        }
    }
}

fn stop(mut up: UpProcess) {
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
}

/// Submits the login form, and returns the name of the user who is then logged in.
pub(crate) fn log_in(addr: SocketAddr, name: &str, password: &str) -> Option<String> {
    let (headers, csrf) = open_form(addr, "/login");
    let form = form_urlencoded::Serializer::new(csrf)
        .extend_pairs([("name", name), ("password", password)])
        .finish();
    let response = request(addr, "POST", "/login", &headers, form.as_bytes());
    let headers = cookie_header(&response) + "Sec-Fetch-Site: same-origin\r\n";
    request(addr, "GET", "/account/session", &headers, b"").json()["name"].as_str().map(str::to_owned)
}

#[test]
fn released_data_opens_on_sqlite() {
    for release in RELEASES {
        Sample::unpack(release).check(&[]);
    }
}

#[test]
fn released_data_opens_on_postgresql() {
    needs!(POSTGRES);
    for release in RELEASES {
        let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
        let dump = Command::new("gzip")
            .args(["--decompress", "--stdout"])
            .arg(release.record("postgres.sql.gz"))
            .output()
            .unwrap();
        assert!(dump.status.success(), "{dump:?}");
        server.psql(&dump.stdout).unwrap();
        let sample = Sample::unpack(release);
        sample.remove_sqlite_files();
        sample.check(&[format!("store.url={}", server.url())]);
    }
}

#[test]
fn data_loss_is_detected_in_every_system() {
    for release in RELEASES {
        let sample = Sample::unpack(release);
        sample.remove_sqlite_files();
        std::fs::remove_dir_all(sample.path("data/registry")).unwrap();
        let _up = sample.start(&[]);
        let found = sample.differences();
        for path in ["/Spring", "/v1/kv/", "/api/v10/channels/", "/v1/objects/", "/api/v1/posts/"] {
            assert!(found.iter().any(|difference| difference.starts_with(path)), "{path}: {found:#?}");
        }
        if release != FIRST_RELEASE {
            assert!(found.iter().any(|difference| difference.contains(".sha256 is")), "{found:#?}");
        }
    }
}
