//! Runs `catch-up.py` on real servers.

use std::process::Command;

use seawall_deploy::patroni::CATCH_UP;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::wait::eventually_blocking;
use serde_json::json;

const SETTINGS: &[&str] = &["wal_keep_size=1GB", "wal_retrieve_retry_interval=200ms"];
const CALL: &str = "
import json, signal, sys
signal.alarm(120)
script = {'__name__': 'catch_up'}
exec(sys.argv[1], script)
script['catch_up'](*json.loads(sys.argv[2]))";

/// Returns whether `server` streamed from one of `others`.
fn catch_up(server: &Cluster, others: &[&Cluster]) -> bool {
    let data_dir = server.psql(b"SHOW data_directory").unwrap();
    let postgres = json!({
        "listen": server.address().to_string(),
        "data_dir": data_dir.trim(),
        "parameters": {"unix_socket_directories": "127.0.0.1"},
        "authentication": {"replication": {"username": USER, "password": "secret"}},
    });
    let members = Vec::from_iter(others.iter().map(|other| {
        let port = other.address().port();
        json!({"name": "other", "state": "in archive recovery", "host": "127.0.0.1", "port": port})
    }));

    // A busy machine can take longer to connect than a failover may.
    let script = CATCH_UP.replace("CONNECT_TIMEOUT = 2", "CONNECT_TIMEOUT = 60");
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-I", "-c", CALL]).arg(script).arg(json!([postgres, members]).to_string());
    let output = python.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).contains("streaming WAL")
}

#[tokio::test]
async fn a_promotion_waits_only_for_a_standby_that_is_ahead_on_the_same_timeline() {
    seawall_testkit::needs!(POSTGRES, PATRONI);
    let mut primary = Cluster::start_new(SETTINGS).await.unwrap();
    let ahead = primary.start_standby("ahead", SETTINGS).await.unwrap();
    let mut behind = primary.start_standby("behind", SETTINGS).await.unwrap();
    behind.psql(b"ALTER SYSTEM RESET primary_conninfo").unwrap();
    behind.stop().await.unwrap();
    behind.start().await.unwrap();

    primary.psql(b"CREATE TABLE late ()").unwrap();
    eventually_blocking("one standby has the table", || ahead.psql(b"TABLE late").is_ok());
    primary.crash().await.unwrap();

    assert!(!catch_up(&ahead, &[&behind]));
    assert!(catch_up(&behind, &[&primary, &ahead]));
    assert!(!behind.psql(b"SHOW primary_conninfo").unwrap().contains("secret"));

    behind.promote();
    behind.psql(b"DROP TABLE late").unwrap();
    assert!(!catch_up(&ahead, &[&behind]));
}
