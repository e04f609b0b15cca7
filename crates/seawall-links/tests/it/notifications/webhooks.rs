use std::path::Path;
use std::time::Duration;

use seawall_links::Config;
use seawall_links::caller::Caller;
use seawall_links::link::{Review, StoredLink, Verdict};
use seawall_links::notifications::{EventType, WebhookConfig};
use seawall_links::service::ShortenRequest;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Migration};
use seawall_testkit::clock::TestClock;
use seawall_testkit::free_address;
use seawall_testkit::http::receiver::{Received, Receiver};
use seawall_testkit::wait::{HANG, eventually};
use serde_json::{Value, json};
use tempfile::tempdir;

use super::{api, is_signed_by, secret_file, start_at, wait_for_status};
use crate::client::{call, create_code, get};
use crate::support::{config, files, host, open_service, start, start_with, try_start};

const URL: &str = "https://example.org/";

fn webhook(name: &str, url: String, data: &Path) -> WebhookConfig {
    WebhookConfig { name: name.to_owned(), url, secret_file: secret_file(data, &[1]), ..Default::default() }
}

fn with_webhook(url: String, data: &Path) -> Config {
    Config { webhooks: vec![webhook("a", url, data)], ..config() }
}

/// Each event as `VERSION TYPE`, sorted.
fn events(requests: &[Received]) -> Vec<String> {
    let describe = |event: Value| format!("{} {}", event["data"]["version"], event["type"].as_str().unwrap());
    let mut events: Vec<_> = requests.iter().map(Received::json).map(describe).collect();
    events.sort();
    events
}

#[tokio::test]
async fn each_committed_change_sends_one_signed_event_with_the_link() {
    let (data, all, deletes) = (tempdir().unwrap(), Receiver::start(), Receiver::start());
    let mut config = with_webhook(all.url("/hook?a=b"), data.path());
    config.webhooks.push(WebhookConfig {
        events: vec![EventType::Deleted],
        ..webhook("b", deletes.url(""), data.path())
    });
    let addr = start_with(config, data.path()).await.addr;

    let create =
        json!({"url": URL, "alias": "spring", "password": "hunter22", "title": "\"</script>"}).to_string();
    let created = call(addr, "POST", "/api/v1/links", "Idempotency-Key: k\r\n", &create).await.json();
    let request = &all.wait_for(1).await[0];
    assert_eq!(
        (request.line.as_str(), request.header("content-type")),
        ("POST /hook?a=b", "application/json")
    );
    assert_eq!(request.json()["data"], created);
    assert!(is_signed_by(request, 1) && !request.body.contains("argon2"), "{request:?}");

    // A replay, a conflict, an edit that changes nothing and an import send nothing.
    for (headers, status) in [("Idempotency-Key: k\r\n", 201), ("", 409)] {
        assert_eq!(call(addr, "POST", "/api/v1/links", headers, &create).await.status, status);
    }
    api(addr, "POST", "import", &json!({"links": [{"url": URL}]})).await;
    for _ in 0..2 {
        api(addr, "PATCH", "links/spring", &json!({"title": "new"})).await;
    }
    wait_for_status(addr, "webhook:a", json!({"pending": 0})).await;
    secret_file(data.path(), &[2, 3]);
    api(addr, "DELETE", "links/spring", &Value::Null).await;
    for name in ["webhook:a", "webhook:b"] {
        wait_for_status(addr, name, json!({"pending": 0, "failed": 0, "configured": true})).await;
    }
    assert_eq!(events(&all.requests()), ["0 link.created", "1 link.updated", "2 link.deleted"]);
    assert_eq!(events(&deletes.requests()), ["2 link.deleted"]);
    assert_eq!([1, 2, 3].map(|key| is_signed_by(&deletes.requests()[0], key)), [false, true, true]);
}

#[tokio::test]
async fn new_verdict_adds_an_event_and_clicks_come_from_another_set() {
    const CLICKS: &[Migration] = &[Migration { version: 1, sql: seawall_links::notifications::SCHEMA }];
    let (data, reviews, clicks) = (tempdir().unwrap(), Receiver::start(), Receiver::start());
    let mut config = with_webhook(reviews.url(""), data.path());
    config
        .webhooks
        .push(WebhookConfig { events: vec![EventType::Clicks], ..webhook("b", clicks.url(""), data.path()) });
    let service = open_service(&config, data.path()).await;
    let deadline = Deadline::after(service.clock.now(), HANG);
    let link =
        service.shorten(ShortenRequest { url: URL, ..Default::default() }, deadline).await.unwrap().link;
    for (verdict, reason) in [(Verdict::Held, "a"), (Verdict::Held, "b"), (Verdict::Blocked, "b")] {
        let review = |link: &mut StoredLink| {
            link.review = Some(Review { verdict, reason: reason.to_owned() });
            Ok(())
        };
        service.modify(&link.id, &Caller::default(), deadline, &review).await.unwrap();
    }
    let expected = [
        "0 link.created",
        "1 link.held",
        "1 link.updated",
        "2 link.updated",
        "3 link.blocked",
        "3 link.updated",
    ];
    assert_eq!(events(&reviews.wait_for(6).await), expected);

    let set = files(data.path(), &service.clock, 2).open("other", 1, CLICKS).unwrap();
    service.notifications.deliver_clicks_from(&set);
    assert!(service.notifications.wants_clicks());
    let ops = service.notifications.on_clicks(5, &json!({"n": 1}));
    drop(set.of(5).write(Batch { hk: 5, key: None, owned: None, ops, tell: Vec::new() }, deadline.at).await);
    let event = clicks.wait_for(1).await[0].json();
    assert_eq!((&event["type"], &event["data"]), (&json!("link.clicks"), &json!({"n": 1})));
}

#[test]
fn events_outlast_an_outage_and_a_crash() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (data, address, clock) = (tempdir().unwrap(), free_address().unwrap(), TestClock::new());
    let config = with_webhook(format!("http://{address}/"), data.path());
    // Dropping a runtime ends its tasks wherever they are.
    let code = runtime().block_on(async {
        let process = start_at(&clock, config.clone(), data.path()).await;
        let code = create_code(process.addr, URL).await;
        eventually("an attempt fails", async || process.metric("seawall_links_outbox_errors_total") > 0)
            .await;
        code
    });
    let receiver = Receiver::start_at(address);
    receiver.hold();
    for attempt in 1..=2 {
        clock.advance_wall(Duration::from_secs(600));
        runtime().block_on(async {
            let _process = start_at(&clock, config.clone(), data.path()).await;
            receiver.wait_for(attempt).await;
        });
    }
    let [first, second, ..] = &receiver.requests()[..] else { unreachable!() };
    assert_eq!((first.header("webhook-id"), &first.body), (second.header("webhook-id"), &second.body));
    assert_ne!(first.header("webhook-timestamp"), second.header("webhook-timestamp"));
    assert!(is_signed_by(second, 1) && second.json()["data"]["code"] == code);
}

#[tokio::test]
async fn failed_events_are_listed_retried_and_discarded_through_any_process() {
    let (data, receiver) = (tempdir().unwrap(), Receiver::start());
    receiver.respond("410 Gone", "");
    let sender = start_with(with_webhook(receiver.url("/hunter2"), data.path()), data.path()).await.addr;
    let other = start(data.path()).await.addr;
    create_code(other, URL).await;
    let code = create_code(sender, URL).await;
    wait_for_status(sender, "webhook:a", json!({"failed": 1, "last_error": "status 410"})).await;
    wait_for_status(other, "webhook:a", json!({"failed": 1, "pending": 0, "configured": false})).await;
    let page = api(other, "GET", "webhooks/failed?destination=webhook:a", &Value::Null).await;
    assert!(page["messages"][0]["body"].as_str().unwrap().contains(&code) && page.get("next").is_none());

    let select = json!({"destination": "webhook:a"});
    assert_eq!(api(other, "POST", "webhooks/retry", &select).await, json!({"messages": 1}));
    assert_eq!(receiver.wait_for(2).await[1].header("webhook-id"), page["messages"][0]["id"]);
    for (body, status) in
        [(r#"{"destination":"webhook:b"}"#, 404), ("{}", 400), (r#"{"destination":"\u0000"}"#, 404)]
    {
        assert_eq!(call(other, "POST", "/api/v1/webhooks/discard", "", body).await.status, status);
    }
    let id = page["messages"][0]["id"].as_str().unwrap();
    let rest = format!("/api/v1/webhooks/failed?destination=webhook:a&after={id}");
    assert_eq!(get(other, &rest).await.status, 200);
    for query in ["", "?destination=webhook:a&after=%00", "?destination=webhook:a&after=x"] {
        assert_eq!(get(other, &format!("/api/v1/webhooks/failed{query}")).await.status, 400);
    }
    assert_eq!(api(other, "POST", "webhooks/discard", &select).await, json!({"messages": 1}));
    assert_eq!(api(other, "GET", "webhooks", &Value::Null).await, json!({"destinations": []}));
}

#[tokio::test]
async fn unusable_secret_stops_the_start() {
    let (data, receiver, host) = (tempdir().unwrap(), Receiver::start(), host());
    let config = with_webhook(receiver.url(""), data.path());
    secret_file(data.path(), &[]);
    let files = files(data.path(), &host.clock, 1);
    let error = try_start(config, host, files, data.path()).await.err().unwrap().to_string();
    assert!(error.starts_with("links.webhooks[0].secret_file: "), "{error}");
}
