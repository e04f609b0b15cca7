//! Clusters that are copied from one template.

use seawall_testkit::servers::postgres::Cluster;

#[tokio::test]
async fn clusters_share_a_template_and_no_data() {
    let first = Cluster::start_new(&[]).await.unwrap();
    first.psql(b"CREATE TABLE t (n int)").unwrap();
    let (second, third) = (Cluster::start_new(&[]).await.unwrap(), Cluster::start_new(&[]).await.unwrap());
    let error = second.psql(b"SELECT * FROM t").unwrap_err().to_string();
    assert!(error.contains("does not exist"), "{error}");

    // `initdb` draws a new identifier each time, so equal identifiers mean that it did not run again.
    let identifier = b"SELECT system_identifier FROM pg_control_system()";
    assert_eq!(second.psql(identifier).unwrap(), third.psql(identifier).unwrap());
}
