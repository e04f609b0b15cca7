//! What a redirect-only process serves, refuses and needs in order to start.

use seawall_testkit::needs;
use seawall_testkit::wait::eventually;

use super::*;

/// What holds wherever the store is.
async fn serves_only_redirects(full: &Node, edge: &Node) {
    let (edited, deleted) = (full.create(json!({})).await, full.create(json!({})).await);
    edge.wait_for(&edited, TO_OLD).await;
    edge.wait_for(&deleted, TO_OLD).await;
    // Both are cached for longer than a test waits, so only the change stream can bring these.
    full.edit(&edited).await;
    assert_eq!(call(full.addr(), "DELETE", &format!("/api/v1/links/{deleted}"), "", "").await.status, 204);
    edge.wait_for(&edited, TO_NEW).await;
    edge.wait_for(&deleted, "410").await;

    let protected = format!("/{}", full.create(json!({"password": "open sesame"})).await);
    for (form, expected) in
        [("password=open+sesame", format!("303 {OLD}")), ("password=no", "403".to_owned())]
    {
        eventually(&expected, async || {
            outcome(&call(edge.addr(), "POST", &protected, "", form).await) == expected
        })
        .await;
    }

    let limited = full.create(json!({"max_visits": 1})).await;
    let refused = async || {
        let response = get(edge.addr(), &format!("/{limited}")).await;
        assert_ne!(response.status, 302);
        (response.status, response.error_code().as_str()) == (503, "redirect_only")
    };
    for _ in 0..10 {
        eventually("the visit is refused", refused).await;
    }
    assert_eq!(full.visit(&limited).await, TO_OLD);
    eventually("nothing is degraded", async || edge.process.running.state.borrow().to_string() == "ready")
        .await;

    let review = json!({"verdict": "blocked"}).to_string();
    let link = format!("/api/v1/links/{edited}");
    assert_eq!(call(full.addr(), "PUT", &format!("{link}/review"), "", &review).await.status, 200);
    let taken_down = full.visit(&edited).await;
    assert!(taken_down.starts_with('4'), "{taken_down}");
    edge.wait_for(&edited, &taken_down).await;

    // Visitors' pages need it.
    assert_eq!(get(edge.addr(), "/static/page.css").await.status, 200);
    for (method, path) in [("POST", "/api/v1/links"), ("GET", &link), ("DELETE", &link), ("GET", "/admin")] {
        let response = call(edge.addr(), method, path, "", "").await;
        assert_eq!(
            (response.status, response.error_code().as_str()),
            (421, "redirect_only"),
            "{method} {path}"
        );
    }
}

#[tokio::test]
async fn serves_from_a_standby_with_a_role_that_only_reads() {
    needs!(POSTGRES);
    let primary = primary(&[]).await;
    let standby = standby_of(&primary).await;
    let full = Node::full(&primary.url()).await;
    let edge = Node::edge(&reader(&standby)).await;
    serves_only_redirects(&full, &edge).await;
    assert_eq!(edge.files.metrics().rejected.get(), 0, "something has tried to write");
}

#[tokio::test]
async fn clicks_reach_the_main_site_through_the_analytics_database() {
    needs!(POSTGRES);
    let primary = primary(&[]).await;
    let standby = standby_of(&primary).await;
    let full = Node::full(&primary.url()).await;
    let mut config = edge_config();
    config.analytics.database = primary.url();
    let edge = Node::start(config, &reader(&standby), None).await;
    let code = full.create(json!({})).await;
    let visit = async || {
        let browser =
            "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0\r\n";
        call(edge.addr(), "GET", &format!("/{code}"), browser, "").await.status == 302
    };
    for _ in 0..3 {
        eventually("the link redirects", visit).await;
    }
    let link = format!("/api/v1/links/{code}");
    eventually("the clicks are shown", async || get(full.addr(), &link).await.json()["clicks"] == 3).await;
}

#[tokio::test]
async fn serves_from_a_primary_and_does_not_write_although_its_role_may() {
    needs!(POSTGRES);
    let primary = primary(&[]).await;
    let full = Node::full(&primary.url()).await;
    let edge = Node::edge(&primary.url()).await;
    serves_only_redirects(&full, &edge).await;
    let registered = "SELECT count(*) FROM links_0.sw_meta WHERE starts_with(name, 'server_process_')";
    assert_eq!(sql(&primary, registered), "1");
}

#[tokio::test]
async fn serves_from_sqlite() {
    let full = Node::full("").await;
    serves_only_redirects(&full, &Node::start(edge_config(), "", Some(full.data.path())).await).await;
}

#[tokio::test]
async fn open_waits_for_the_schema_and_the_privileges_and_creates_nothing() {
    needs!(POSTGRES);
    let (primary, clock) = (primary(&[]).await, TestClock::new());
    sql(&primary, "CREATE ROLE guest LOGIN");
    for url in [String::new(), primary.url()] {
        let data = tempdir().unwrap();
        let waits_for = |url: &str, expected: &str| {
            let error = store(url, data.path(), &clock).read_only().open(SET, 2, SCHEMA).unwrap_err();
            assert!(error.is_transient() && error.to_string().contains(expected), "{error}");
        };
        // The second attempt would find what the first has created or migrated.
        (0..2).for_each(|_| waits_for(&url, "the shard set links is missing"));
        store(&url, data.path(), &clock).open(SET, 2, &SCHEMA[..1]).unwrap();
        (0..2).for_each(|_| waits_for(&url, "has schema 1, not"));
        store(&url, data.path(), &clock).open(SET, 2, SCHEMA).unwrap();

        let files = store(&url, data.path(), &clock).read_only();
        assert!(files.open(SET, 3, SCHEMA).unwrap_err().to_string().contains("one of 2 shards"));
        let claim = files.open(SET, 2, SCHEMA).unwrap().get(0).claim("any").await;
        assert_eq!(claim, Err(seawall_store::ClaimError::Rejected(seawall_store::RejectReason::ReadOnly)));
        if !url.is_empty() {
            waits_for(&reader(&primary).replace("reader", "guest"), "GRANT pg_read_all_data");
        }
    }
}

#[tokio::test]
async fn starts_without_the_primary_and_serves_what_it_has_never_seen() {
    needs!(POSTGRES);
    let mut primary = primary(&[]).await;
    let standby = standby_of(&primary).await;
    let code = Node::full(&primary.url()).await.create(json!({})).await;
    wait_for_replay(&primary, &standby).await;
    primary.crash().await.unwrap();
    // The standby's last commit is older than this from the first request on.
    let mut config = Config { standby_lag_max: std::time::Duration::from_micros(1), ..edge_config() };
    config.analytics.database = primary.url();
    let both = format!("postgres://reader@{},{}/postgres", primary.address(), standby.address());
    let edge = Node::start(config, &both, None).await;
    assert_eq!(edge.visit("unknown").await, "503");
    edge.wait_for(&code, STALE_OLD).await;
}

#[tokio::test]
async fn link_that_has_not_replicated_is_not_found_only_briefly() {
    needs!(POSTGRES);
    let primary = primary(&[]).await;
    let standby = standby_of(&primary).await;
    let full = Node::full(&primary.url()).await;
    let edge = Node::start(Config { standby_lag_max: HANG, ..edge_config() }, &reader(&standby), None).await;
    wait_for_replay(&primary, &standby).await;
    pause_replay(&standby).await;
    let code = full.create(json!({})).await;
    edge.wait_for(&code, "404").await;
    assert!(
        get(edge.addr(), &format!("/{code}")).await.header("cache-control").unwrap().contains("no-store")
    );
    sql(&standby, "SELECT pg_wal_replay_resume()");
    wait_for_replay(&primary, &standby).await;
    // Twice, because a refresh from before the replay may end after the first.
    edge.clock.advance_monotonic(std::time::Duration::from_secs(2));
    edge.visit(&code).await;
    edge.clock.advance_monotonic(std::time::Duration::from_secs(2));
    assert_ne!(edge.visit(&code).await, "404");
    edge.wait_for(&code, TO_OLD).await;
}
