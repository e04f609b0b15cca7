//! Who is held by the score, and who never is.

use std::sync::Arc;

use seawall_links::abuse::{self, Creators, ReviewRequest};
use seawall_links::caller::Caller;
use seawall_links::edit::LinkUpdate;
use seawall_links::link::{LinkState, StoredLink, Verdict};
use seawall_links::service::{LinkError, Service, ShortenRequest};
use seawall_policy::deadline::Deadline;
use seawall_testkit::wait::HANG;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use super::{api, codes_in, config, create};
use crate::support::{open_service, start_fresh};

/// 90 points: an IP address and a program.
const DOWNLOAD: &str = "http://203.0.113.7/invoice.exe";

fn anonymous() -> Caller {
    Caller { is_anonymous: true, address: Some([203, 0, 113, 9].into()), ..Caller::default() }
}

fn key() -> Caller {
    Caller { key_id: Some("k1".to_owned()), own_links_only: true, ..Caller::default() }
}

fn deadline(service: &Service) -> Deadline {
    Deadline::after(service.clock.now(), HANG)
}

async fn open(abuse: abuse::Config) -> (TempDir, Arc<Service>) {
    let data = tempdir().unwrap();
    let config = seawall_links::Config { domains: vec!["go.example".to_owned()], ..config(abuse) };
    let service = open_service(&config, data.path()).await;
    (data, service)
}

async fn shorten(service: &Service, url: &str, caller: Caller) -> StoredLink {
    service
        .shorten(ShortenRequest { url, caller, ..Default::default() }, deadline(service))
        .await
        .unwrap()
        .link
}

#[tokio::test]
async fn by_default_only_anonymous_links_with_suspicious_targets_are_held() {
    let (_data, service) = open(abuse::Config::default()).await;
    let held = shorten(&service, DOWNLOAD, anonymous()).await.review.unwrap();
    let reason = "score 100: anonymous creator (10), target is an IP address (40), target is a program (50)";
    assert_eq!((held.verdict, held.reason.as_str()), (Verdict::Held, reason));
    assert_eq!(shorten(&service, "https://example.org/a.exe", anonymous()).await.review, None);
    for _ in 0..40 {
        for (url, caller) in
            [("https://example.org/", anonymous()), (DOWNLOAD, key()), (DOWNLOAD, Caller::default())]
        {
            let link = shorten(&service, url, caller).await;
            assert_eq!((link.review, link.follow_up), (None, None), "neither held, nor watched for clicks");
        }
    }
    let in_burst = shorten(&service, "https://example.org/a.exe", anonymous()).await.review.unwrap();
    assert!(
        in_burst.reason.contains("by this creator (20), many new links to this host (20)"),
        "{in_burst:?}"
    );
}

#[tokio::test]
async fn swapped_target_is_held_and_an_approval_lasts_until_the_next_swap() {
    let (_data, service) = open(abuse::Config { score_creators: Creators::Keys, ..Default::default() }).await;
    let id = shorten(&service, "https://example.org/", key()).await.id;
    let edit = async |fields: Value| {
        let update: LinkUpdate = serde_json::from_value(fields).unwrap();
        service.update(&id, &update, &key(), deadline(&service)).await.unwrap().stored_state()
    };
    assert_eq!(edit(json!({"url": DOWNLOAD})).await, LinkState::Held);
    assert_eq!(edit(json!({"url": "https://example.org/"})).await, LinkState::Held);
    assert_eq!(edit(json!({"url": DOWNLOAD})).await, LinkState::Held);
    let (alias, domain) = (Some(id.code.as_str()), Some("go.example"));
    let in_its_place = ShortenRequest { url: DOWNLOAD, alias, domain, caller: key(), ..Default::default() };
    assert_eq!(service.shorten(in_its_place, deadline(&service)).await.unwrap_err(), LinkError::AliasTaken);

    let approval = ReviewRequest { verdict: Verdict::Approved, reason: String::new(), version: None };
    service.review(&id, &approval, &Caller::default(), deadline(&service)).await.unwrap();
    assert_eq!(edit(json!({"url": DOWNLOAD, "title": "Installer"})).await, LinkState::Active);
    assert_eq!(edit(json!({"url": "http://203.0.113.8/invoice.exe"})).await, LinkState::Held);
}

#[tokio::test]
async fn dry_runs_and_replays_count_toward_no_burst() {
    // A burst to one host is enough for a hold.
    let abuse = abuse::Config { score_creators: Creators::All, hold_score: 20, ..Default::default() };
    let (_data, p) = start_fresh(config(abuse)).await;
    let links: Vec<Value> = (0..100).map(|n| json!({"url": format!("https://example.org/{n}")})).collect();
    assert_eq!(api(p.addr, "POST", "import", json!({"links": links, "dry_run": true})).await.status, 200);
    for _ in 0..40 {
        for (key, url) in [("a", "https://example.org/"), ("b", DOWNLOAD)] {
            let (header, body) = (format!("Idempotency-Key: {key}\r\n"), json!({"url": url}).to_string());
            assert_eq!(
                crate::client::call(p.addr, "POST", "/api/v1/links", &header, &body).await.status,
                201
            );
        }
    }
    assert_eq!(create(p.addr, "calm", "https://example.org/").await["state"], "active");
    assert_eq!((codes_in(p.addr, "held").await.len(), p.metric("seawall_links_holds_total")), (1, 1));

    assert_eq!(api(p.addr, "POST", "import", json!({"links": links})).await.status, 200);
    // One allowance may have been refilled meanwhile.
    create(p.addr, "next", "https://example.org/").await;
    assert_eq!(create(p.addr, "burst", "https://example.org/").await["state"], "held");
    p.stop().await;
}
