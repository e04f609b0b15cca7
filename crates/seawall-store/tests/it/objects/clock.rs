//! SeaweedFS and a client whose clock is wrong. `object_store` reads the system's clock, so the client is a child
//! process under libfaketime.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_store::objects::{Location, Objects, S3Settings};
use seawall_testkit::needs;
use seawall_testkit::servers::seaweedfs::{BUCKET, SeaweedFs};

use super::{PART_BYTES, assert_outdated_versions_conflict, open};

const ENDPOINT: &str = "SEAWALL_STORE_S3_ENDPOINT";
const CREDENTIALS_FILE: &str = "SEAWALL_STORE_S3_CREDENTIALS";
const OFFSET_FILE: &str = "FAKETIME_TIMESTAMP_FILE";

#[tokio::test]
async fn seaweedfs_serves_a_host_whose_clock_steps() {
    needs!(SEAWEEDFS, FAKETIME);
    let s3 = SeaweedFs::start().await;
    let dir = tempfile::tempdir().unwrap();
    let offset_file = dir.path().join("offset");
    fs::write(&offset_file, "+0d\n").unwrap();
    let library = needs::command("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output().unwrap();

    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", "objects::clock::child_process_main", "--test-threads=1"])
        .env("LD_PRELOAD", str::from_utf8(&library.stdout).unwrap().trim())
        .envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")])
        .env(OFFSET_FILE, &offset_file)
        .env(ENDPOINT, format!("http://{}", s3.address()))
        .env(CREDENTIALS_FILE, s3.credentials_file())
        .output()
        .unwrap();

    assert!(output.status.success(), "{output:?}");
    assert!(s3.head("large").is_some(), "{output:?}");
}

/// Not a test: the entry point of the child process.
#[tokio::test]
async fn child_process_main() {
    let Ok(endpoint) = env::var(ENDPOINT) else { return };
    let settings = S3Settings {
        endpoint: Some(endpoint),
        credentials_file: Some(env::var(CREDENTIALS_FILE).unwrap().into()),
        ..S3Settings::default()
    };
    let objects = open(&Location::parse(&format!("s3://{BUCKET}")).unwrap(), &settings);
    let clock = SystemClock::new();
    let start = clock.wall();

    for days in [1, 0, -1, 40] {
        set_clock_offset(days);
        assert_eq!(((clock.wall().0 - start.0) as f64 / 86_400_000.0).round() as i64, days);
        write_list_and_delete(&objects).await;
    }

    assert_outdated_versions_conflict(&objects).await;
    let mut upload = objects.upload("large", 0, None);
    upload.write(&vec![1; PART_BYTES + 1]).await.unwrap();
    upload.finish().await.unwrap();
}

fn set_clock_offset(days: i64) {
    let file = env::var(OFFSET_FILE).unwrap();
    let next = Path::new(&file).with_extension("next");
    fs::write(&next, format!("{days:+}d\n")).unwrap();
    fs::rename(next, file).unwrap();
}

async fn write_list_and_delete(objects: &Objects) {
    let keys = ["a b/1", "a b/2"].map(String::from);
    for key in &keys {
        objects.put(key, vec![1_u8; 1 << 20].into()).await.unwrap();
    }
    assert_eq!(objects.list("a b").await.unwrap().len(), 2);

    objects.delete(&keys).await.unwrap();
    assert!(objects.get_versioned(&keys[0]).await.unwrap().is_none());
}
