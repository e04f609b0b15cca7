//! Clusters that are copied from one template.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually_blocking;

#[tokio::test]
async fn clusters_share_a_template_and_no_data() {
    needs!(POSTGRES);
    let first = Cluster::start_new(&[]).await.unwrap();
    first.psql(b"CREATE TABLE t (n int)").unwrap();
    let (second, third) = (Cluster::start_new(&[]).await.unwrap(), Cluster::start_new(&[]).await.unwrap());
    let error = second.psql(b"SELECT * FROM t").unwrap_err().to_string();
    assert!(error.contains("does not exist"), "{error}");

    // `initdb` draws a new identifier each time, so equal identifiers mean that it did not run again.
    let identifier = b"SELECT system_identifier FROM pg_control_system()";
    assert_eq!(second.psql(identifier).unwrap(), third.psql(identifier).unwrap());
}

#[tokio::test]
async fn standby_is_promoted_although_its_remaining_wal_removes_rows() {
    needs!(POSTGRES);
    let primary = Cluster::start_new(&[]).await.unwrap();
    primary.psql(b"CREATE TABLE t AS SELECT 1 AS n").unwrap();
    let standby = primary.start_standby("standby", &["max_standby_streaming_delay=0"]).await.unwrap();
    let until = |condition: &str| {
        let query = format!("SELECT {condition}");
        eventually_blocking(condition, || standby.psql(query.as_bytes()).unwrap() == "t\n");
    };
    standby.psql(b"SELECT pg_wal_replay_pause()").unwrap();
    until("pg_get_wal_replay_pause_state() = 'paused'");
    let end =
        primary.psql(b"UPDATE t SET n = 2; VACUUM t; UPDATE t SET n = 3; SELECT pg_current_wal_flush_lsn()");
    until(&format!("pg_last_wal_receive_lsn() >= '{}'", end.unwrap().trim()));

    standby.promote();
    assert_eq!(standby.psql(b"UPDATE t SET n = n + 1 RETURNING n").unwrap(), "4\n");
}
