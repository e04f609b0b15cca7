//! A database that fails for a while is a temporary error: clients are told to retry, and queued work is kept.

use seawall_drill::block_on;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::Value;

use crate::feed::FeedFixture;
use crate::harness::{eventually, http_get, request};

fn start() -> (Cluster, FeedFixture) {
    let database = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let url = format!("store.url={}", database.url());
    let settings = [&*url, "feed.deadline=30s", "log.level=info,seawall_feed::fanout=debug"];
    (database, FeedFixture::start(&settings.map(|setting| ["--set", setting]).concat()))
}

/// Fails all reads of a table with the error of a server that is shutting down.
fn fail_reads(database: &Cluster, schema: &str, table: &str) {
    let script = format!(
        "CREATE FUNCTION {schema}.fail() RETURNS bool STABLE LANGUAGE plpgsql
             AS $$ BEGIN RAISE 'shutting down' USING ERRCODE = 'cannot_connect_now'; END $$;
         BEGIN; ALTER TABLE {schema}.{table} RENAME TO kept;
         CREATE VIEW {schema}.{table} AS SELECT * FROM {schema}.kept WHERE {schema}.fail(); COMMIT"
    );
    database.psql(script.as_bytes()).unwrap();
}

#[test]
fn feed_and_graph_respond_with_503_while_the_database_is_down() {
    needs!(POSTGRES);
    let (mut database, feed) = start();
    let ada = feed.create_user("ada");
    block_on(database.crash()).unwrap().unwrap();
    let get = |path| feed.request(Some(&ada), "GET", path, &Value::Null);
    for response in
        [get("/notifications"), get("/users/stranger"), http_get(feed.site.graph, "/v1/schema/usage")]
    {
        assert_eq!(response.status, 503, "{}", response.text());
        assert!(response.header("retry-after").is_some(), "{}", response.text());
    }
}

#[test]
fn browser_gets_an_error_page_while_its_user_has_no_owner() {
    needs!(POSTGRES);
    let (mut database, feed) = start();
    let cookie = format!("Cookie: seawall_feed={}", feed.create_user("ada").token);
    let deadline = format!("{}: 500", seawall_policy::deadline::HEADER);
    block_on(database.crash()).unwrap().unwrap();
    let headers = [&*cookie, &deadline, "Accept: text/html"];
    eventually("the lease expires", || {
        let page = request(feed.site.feed, "GET", "/notifications", "localhost", &headers, b"");
        assert_eq!(page.header("content-type"), Some("text/html; charset=utf-8"), "{}", page.text());
        page.status == 503 && page.text().contains("No owner could be reached")
    });
}

#[test]
fn notification_is_delivered_after_its_job_has_failed_to_read() {
    needs!(POSTGRES);
    let (database, feed) = start();
    let [ada, bob] = feed.create_users(["ada", "bob"]);
    fail_reads(&database, "feed_0", "feed_deletions");
    feed.follow(&bob, &ada);
    eventually("the job fails", || feed.up.log().contains("job failed"));
    let repair =
        "BEGIN; DROP VIEW feed_0.feed_deletions; ALTER TABLE feed_0.kept RENAME TO feed_deletions; COMMIT";
    database.psql(repair.as_bytes()).unwrap();
    eventually("ada is notified", || {
        feed.get(&ada, "/notifications")["items"].as_array().unwrap().len() == 1
    });
}
