//! Holds after a surge of clicks.

use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use seawall_links::abuse::{self, Creators, sweep};
use seawall_links::caller::Caller;
use seawall_links::service::ShortenRequest;
use seawall_links::visitor::Visit;
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::{HANG, eventually};
use tempfile::tempdir;

use crate::support::{files, host};

const BROWSER: &str = "Mozilla/5.0 (X11; Linux x86_64; rv:127.0) Gecko/20100101 Firefox/127.0";

#[tokio::test]
async fn clicks_hold_only_a_young_anonymous_link_with_a_suspicious_target() {
    let (data, clock) = (tempdir().unwrap(), TestClock::new());
    let host = Host { clock: clock.clone(), ..host() };
    let config = super::config(abuse::Config { score_creators: Creators::All, ..Default::default() });
    let service = seawall_links::open(&config, &host, files(data.path(), &host.clock, 1)).await.unwrap();
    let headers = HeaderMap::from_iter([(http::header::USER_AGENT, HeaderValue::from_static(BROWSER))]);
    let shorten = async |code, url, is_anonymous, clicks| {
        let caller = Caller { is_anonymous, ..Caller::default() };
        let request = ShortenRequest { url, alias: Some(code), caller, ..Default::default() };
        service.shorten(request, Deadline::after(service.clock.now(), HANG)).await.unwrap();
        let visit =
            Visit { code, host: "", query: None, headers: &headers, address: [203, 0, 113, 9].into() };
        (0..clicks).for_each(|_| service.analytics.record(&visit, None));
    };
    let link =
        async |code| service.get(&service.domains.id(code, None).unwrap(), &Caller::default()).await.unwrap();

    shorten("old", "https://example.org/a.exe", true, 500).await;
    clock.advance_wall(Duration::from_secs(25 * 3600));
    shorten("surging", "https://example.org/a.exe", true, 500).await;
    shorten("calm", "https://example.org/a.exe", true, 499).await;
    shorten("ordinary", "https://example.org/", true, 500).await;
    shorten("trusted", "http://203.0.113.7/a.exe", false, 500).await;
    service.analytics.settle().await.unwrap();
    eventually("the surging link is held", async || {
        clock.advance_wall(Duration::from_secs(15));
        sweep::once(&service).await;
        link("surging").await.review.is_some()
    })
    .await;
    let reason =
        "score 100: anonymous creator (10), target is a program (50), many clicks soon after creation (40)";
    assert_eq!(link("surging").await.review.unwrap().reason, reason);
    for (code, is_watched) in [("old", false), ("calm", true), ("ordinary", false), ("trusted", false)] {
        let link = link(code).await;
        assert_eq!((link.review, link.follow_up.is_some()), (None, is_watched), "{code}");
    }
}
