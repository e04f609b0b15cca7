//! A release's backups restore, and their location can be continued.

use std::fs;
use std::process::{Command, Output};

use super::{Release, Sample};
use crate::harness::{assert_exit, eventually, http_get, stdout_of};

impl Sample {
    fn with_backups() -> Sample {
        let sample = Sample::unpack(Release("757ea9a8"));
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--no-same-owner", "--file"]).arg(sample.release.record("backup.tar.gz"));
        assert!(tar.current_dir(&sample.dir).status().unwrap().success());
        sample
    }

    fn on_backups(&self, args: &[&str]) -> Output {
        let [url, data] = ["backups", "data"].map(|name| self.path(name).display().to_string());
        self.site.run(&[args, &["--url", &url, "--data", &data]].concat())
    }

    fn restore(&self, args: &[&str]) {
        fs::remove_dir_all(self.path("data")).unwrap();
        stdout_of(&self.on_backups(&[&["restore"], args].concat()));
    }

    /// Only the archive's segments have this key.
    fn archived_key(&self) -> String {
        http_get(self.site.registry, "/v1/kv/zz-archived?raw").text().to_owned()
    }
}

#[test]
fn released_backup_restores_and_the_restored_copy_continues_it() {
    let sample = Sample::with_backups();
    sample.restore(&[]);
    let mut up = sample.start(&[format!("backup.url={}", sample.path("backups").display())]);
    assert_eq!(sample.archived_key(), "late");
    assert_eq!(sample.differences(), [""; 0]);
    eventually("it archives", || up.log().contains("snapshot stored"));
    let code = sample.site.shorten("https://example.org/after-the-upgrade");
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());

    sample.restore(&[]);
    let _up = sample.start(&[]);
    assert_eq!(sample.differences(), [""; 0]);
    assert_eq!(sample.site.follow(&code).as_deref(), Some("https://example.org/after-the-upgrade"));
}

#[test]
fn released_backup_restores_to_a_time() {
    let sample = Sample::with_backups();
    sample.restore(&["--until", fs::read_to_string(sample.path("between.txt")).unwrap().trim()]);
    let _up = sample.site.start(&["registry"]);
    assert_eq!(sample.archived_key(), "early");
}

#[test]
fn only_the_directory_that_wrote_a_released_backup_continues_it() {
    let sample = Sample::with_backups();
    for (file, refusal) in [("copy", "has taken over"), ("installation", "another data directory")] {
        let path = sample.path("data/backup").join(file);
        let original = fs::read(&path).unwrap();
        fs::write(&path, "1\n").unwrap();
        assert_exit(&sample.on_backups(&["backup", "run"]), 1, &[refusal]);
        fs::write(&path, original).unwrap();
    }
    stdout_of(&sample.on_backups(&["backup", "run"]));
}
