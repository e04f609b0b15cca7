//! Click statistics: what they count, what they never store, and when they are deleted.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use seawall_links::analytics::{self, StatsError, StatsQuery};
use seawall_links::caller::Caller;
use seawall_links::visitor::Visit;
use seawall_links::{Config, link::LinkId};
use seawall_net::host::Host;
use seawall_policy::{Clock, Wall};
use seawall_store::{Files, Freshness, Options, Server, Sql};
use seawall_testkit::clock::TestClock;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::client::{call, create_code, get, shorten};
use crate::support::{config, files, host, start_fresh, try_start};

pub(crate) const FIREFOX: &str =
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:127.0) Gecko/20100101 Firefox/127.0\r\n";
const IPHONE: &str =
    "User-Agent: Mozilla/5.0 (iPhone; CPU iPhone OS 17_5 like Mac OS X) Mobile/15E148 Safari/604.1\r\n";
const URL: &str = "https://example.org/";
const DAY: Duration = Duration::from_secs(24 * 3600);
const DAY_MS: i64 = DAY.as_millis() as i64;

pub(crate) async fn click(addr: SocketAddr, code: &str, headers: &str) {
    assert_eq!(call(addr, "GET", &format!("/{code}"), headers, "").await.status, 302);
}

/// The link's statistics, once they have at least this many clicks and bots together.
pub(crate) async fn stats_with(addr: SocketAddr, code: &str, requests: u64) -> Value {
    let mut stats = Value::Null;
    eventually("the clicks are counted", async || {
        stats = get(addr, &format!("/api/v1/links/{code}/stats")).await.json();
        stats["total_clicks"].as_u64().is_some()
            && stats["clicks"].as_u64().unwrap() + stats["bots"].as_u64().unwrap() >= requests
    })
    .await;
    stats
}

/// A list of the statistics as `name=clicks name=clicks`.
pub(crate) fn counts(list: &Value) -> String {
    let text = |count: &Value| format!("{}={}", count["name"].as_str().unwrap(), count["clicks"]);
    list.as_array().unwrap().iter().map(text).collect::<Vec<_>>().join(" ")
}

/// A clock at one in the morning, so that a test stays within a day.
fn early_clock() -> Arc<TestClock> {
    let clock = TestClock::new();
    clock.advance_wall(Duration::from_millis((DAY_MS - clock.wall().0 % DAY_MS + DAY_MS / 24) as u64));
    clock
}

#[tokio::test]
async fn clicks_are_counted_by_referrer_and_device_and_bots_apart() {
    let (_data, p) = start_fresh(Config { domains: vec!["go.example".to_owned()], ..config() }).await;
    for domain in [Value::Null, json!("go.example")] {
        let link = json!({ "url": URL, "alias": "spring", "domain": domain });
        assert_eq!(shorten(p.addr, &link.to_string()).await.status, 201);
    }
    let unused = create_code(p.addr, URL).await;
    assert_eq!(call(p.addr, "HEAD", "/spring", FIREFOX, "").await.status, 302);
    for headers in [
        format!("{FIREFOX}Referer: https://www.News.example/story?id=1\r\n"),
        format!("{FIREFOX}Referer: https://news.example/\r\n"),
        format!("{FIREFOX}Host: go.example\r\n"),
        format!("{IPHONE}Referer: https://-sum.example/\r\n"),
        format!("{IPHONE}Referer: <script>alert(1)</script>\r\n"),
        FIREFOX.to_owned(),
        "User-Agent: curl/8.5.0\r\n".to_owned(),
        String::new(),
    ] {
        click(p.addr, "spring", &headers).await;
    }
    let stats = stats_with(p.addr, "spring", 7).await;
    assert_eq!([&stats["total_clicks"], &stats["clicks"], &stats["bots"]], [5, 5, 2]);
    assert_eq!(stats["series"].as_array().unwrap().len(), 30);
    for (list, expected) in [
        ("referrers", "news.example=2 -sum.example=1 direct=1 other=1"),
        ("countries", "unknown=5"),
        ("devices", "desktop=3 mobile=2"),
        ("systems", "Linux=3 iOS=2"),
        ("browsers", "Firefox=3 Safari=2"),
        ("bot_names", "curl=1 no user agent=1"),
    ] {
        assert_eq!(counts(&stats[list]), expected);
    }

    let csv = get(p.addr, "/api/v1/links/spring/stats?format=csv&interval=hour").await;
    assert_eq!(csv.header("content-type"), Some("text/csv; charset=utf-8"));
    assert_eq!(csv.text().matches("\r\nhour,").count(), 48);
    for row in ["referrer,'-sum.example,1,,", "device,mobile,2,,", "bot,curl,,,1"] {
        assert!(csv.text().lines().any(|line| line == row), "{}", csv.text());
    }

    eventually("every link has its own total", async || {
        let page = get(p.addr, "/api/v1/links").await.json();
        let expected = |link: &Value| {
            if link["code"] == *unused {
                0
            } else if link["domain"].is_null() {
                5
            } else {
                1
            }
        };
        page["links"].as_array().unwrap().iter().filter(|link| link["clicks"] == expected(link)).count() == 3
            && get(p.addr, "/api/v1/links/spring?domain=go.example").await.json()["clicks"] == 1
            && p.metric("seawall_links_clicks_recorded_total") == 8
    })
    .await;

    for query in ["from=soon", "interval=week", "format=xml", "time_zone=Mars/Olympus", "colour=red"] {
        let response = get(p.addr, &format!("/api/v1/links/spring/stats?{query}")).await;
        assert_eq!((response.status, response.error_code().as_str()), (400, "bad_query"), "{query}");
    }
    assert_eq!(get(p.addr, "/api/v1/links/nothing/stats").await.error_code(), "link_not_found");
}

#[tokio::test]
async fn two_processes_count_one_visitor_and_store_nothing_that_identifies_it() {
    let (data, clock) = (tempdir().unwrap(), early_clock());
    let start = async |seed| {
        let host = Host { clock: clock.clone(), ..host() };
        try_start(config(), host.clone(), files(data.path(), &host.clock, seed), data.path()).await.unwrap()
    };
    let (a, b) = (start(1).await, start(2).await);
    let code = create_code(a.addr, URL).await;
    let headers = "User-Agent: Mozilla/5.0 (X11; Linux) Firefox/127.0 Tracer/9\r\nX-Forwarded-For: 203.0.113.77\r\n\
                   Referer: https://mail.example/inbox/ada-lovelace\r\n";
    for addr in [a.addr, b.addr].repeat(10) {
        click(addr, &code, headers).await;
    }
    // At once, so that stopping has to write them.
    a.stop().await;
    b.stop().await;
    let restarted = start(3).await;
    let stats = stats_with(restarted.addr, &code, 20).await;
    assert_eq!([&stats["clicks"], &stats["visitors"]], [20, 1]);

    let paths = std::fs::read_dir(data.path()).unwrap().map(|entry| entry.unwrap().path());
    let paths: Vec<_> = paths.filter(|path| path.is_file()).collect();
    // By another process: closing a file would release this one's locks on it.
    let stored = std::process::Command::new("cat").args(paths).output().unwrap().stdout;
    let has = |needle: &[u8]| stored.windows(needle.len()).any(|window| window == needle);
    assert!(has(b"mail.example"));
    for private in
        [&b"203.0.113"[..], &[203, 0, 113, 77], &[77, 113, 0, 203], b"Tracer", b"Mozilla", b"lovelace"]
    {
        assert!(!has(private), "{private:?}");
    }
}

#[tokio::test]
async fn history_is_summed_by_period_and_time_zone() {
    // 2025-01-01 at 23:30 UTC.
    const FIRST_MS: i64 = 1_735_774_200_000;
    let (data, clock) = (tempdir().unwrap(), TestClock::new());
    // A past day's salt may be deleted at any time, and a visitor with two salts counts twice.
    clock.rewind_wall(Duration::from_millis((clock.wall().0 - FIRST_MS) as u64));
    let host = Host { clock: clock.clone(), ..host() };
    let service = seawall_links::open(&config(), &host, files(data.path(), &host.clock, 1)).await.unwrap();
    let headers = HeaderMap::from_iter([(http::header::USER_AGENT, HeaderValue::from_static("Mozilla/5.0"))]);
    let record = |visitor: u32, day: i64| {
        let address = Ipv4Addr::from(visitor).into();
        let visit = Visit { code: "old", host: "", query: None, headers: &headers, address };
        service.analytics.record_at(&visit, None, Wall(FIRST_MS + day * DAY_MS));
    };
    (0..1500).for_each(|n| record(n % 500, 0));
    (1..100).for_each(|day| record(0, day));
    service.analytics.settle().await.unwrap();
    clock.advance_wall(365 * DAY);

    let id = LinkId::parse("old").unwrap();
    let stats = async |to: &str, zone: &str, caller: Caller| {
        let [from, to, time_zone] = ["2025-01-01", to, zone].map(|text| Some(text.to_owned()));
        service.analytics.stats(&id, &StatsQuery { from, to, time_zone, ..Default::default() }, &caller).await
    };
    let year = stats("2025-12-31", "+00:00", Caller::default()).await.unwrap();
    assert_eq!((year.clicks, year.series.len(), year.series[0].clicks), (1599, 365, 1500));
    // Six standard errors.
    assert!((450..=550).contains(&year.series[0].visitors), "{:?}", year.series[0]);
    assert_eq!(year.visitors, year.series[0].visitors + 99);
    let east = stats("2025-01-02", "+01:00", Caller::default()).await.unwrap();
    assert_eq!((east.total_clicks, east.series[0].clicks, east.series[1].clicks), (1599, 0, 1500));
    assert_eq!(
        (east.series[1].start.as_str(), east.referrers[0].clicks),
        ("2025-01-02T00:00:00+01:00", 1500)
    );

    let anonymous = Caller { is_anonymous: true, ..Caller::default() };
    assert_eq!(service.analytics.totals(std::slice::from_ref(&id), &anonymous).await, [None]);
    assert_eq!(service.analytics.erase(&id, &anonymous).await, Err(StatsError::Anonymous));
    assert_eq!(stats("2025-12-31", "+00:00", anonymous).await, Err(StatsError::Anonymous));
}

#[tokio::test]
async fn disabled_analytics_store_nothing_and_say_so() {
    let analytics = analytics::Config { enabled: false, ..Default::default() };
    let (data, p) = start_fresh(Config { analytics, ..config() }).await;
    let code = create_code(p.addr, URL).await;
    click(p.addr, &code, FIREFOX).await;
    assert_eq!(get(p.addr, &format!("/api/v1/links/{code}")).await.json().get("clicks"), Some(&Value::Null));
    assert_eq!(get(p.addr, &format!("/api/v1/links/{code}/stats")).await.error_code(), "analytics_disabled");
    assert!(!data.path().join("analytics-0.db").exists());
}

#[tokio::test]
async fn statistics_are_deleted_on_request_with_their_link_and_by_age_on_sqlite() {
    check_deletion(None).await;
}

#[tokio::test]
async fn statistics_are_deleted_on_request_with_their_link_and_by_age_on_postgresql() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    check_deletion(Some(Server::parse(&server.url(), None).unwrap())).await;
}

async fn check_deletion(server: Option<Server>) {
    const ROWS: Sql = Sql {
        name: "count rows",
        text: "SELECT (SELECT count(*) FROM analytics_totals), (SELECT count(*) FROM analytics_days),
                      (SELECT count(*) FROM analytics_salts), (SELECT count(*) FROM analytics_journal)",
    };
    let (data, clock) = (tempdir().unwrap(), early_clock());
    let options =
        Options { data: data.path().into(), clock: clock.clone(), seed: 1, plants: Default::default() };
    let files = match server {
        None => Files::new(options),
        Some(server) => Files::on_servers(options, vec![server], Box::new(|_, map, _| Ok(map.cloned()))),
    };
    let config =
        Config { analytics: analytics::Config { retention: 7 * DAY, ..Default::default() }, ..config() };
    let p =
        try_start(config, Host { clock: clock.clone(), ..host() }, files.clone(), data.path()).await.unwrap();
    let set = files.open(analytics::SET, 1, analytics::SCHEMA).unwrap();
    let wait_for_rows = async |expected: [i64; 4]| {
        eventually(&format!("totals, days, salts and journal have {expected:?} rows"), async || {
            let read = set.get(0).read(Freshness::Primary, &ROWS, Vec::new()).await;
            read.is_ok_and(|read| read.rows[0].values() == expected.map(seawall_store::Value::Int))
        })
        .await;
    };
    let mut codes = Vec::new();
    for _ in 0..3 {
        codes.push(create_code(p.addr, URL).await);
        click(p.addr, codes.last().unwrap(), FIREFOX).await;
    }
    let [kept, reset, deleted] = &codes[..] else { unreachable!() };
    wait_for_rows([3, 3, 1, 0]).await;

    // This click is not written yet, and must not appear afterwards.
    click(p.addr, reset, FIREFOX).await;
    assert_eq!(call(p.addr, "DELETE", &format!("/api/v1/links/{reset}/stats"), "", "").await.status, 204);
    assert_eq!(call(p.addr, "DELETE", &format!("/api/v1/links/{deleted}"), "", "").await.status, 204);
    assert_eq!(get(p.addr, &format!("/api/v1/links/{deleted}/stats")).await.status, 410);
    wait_for_rows([1, 1, 1, 0]).await;
    assert_eq!(stats_with(p.addr, reset, 0).await["total_clicks"], 0);

    clock.advance_wall(5 * DAY);
    wait_for_rows([1, 1, 0, 0]).await;
    click(p.addr, kept, FIREFOX).await;
    assert_eq!(stats_with(p.addr, kept, 2).await["visitors"], 2);
    // The first day is then an hour overdue. It stays until as long has passed on the monotonic clock.
    clock.advance_wall(3 * DAY);
    wait_for_rows([1, 2, 0, 0]).await;
    clock.advance(DAY / 12);
    wait_for_rows([1, 1, 0, 0]).await;
    let stats = stats_with(p.addr, kept, 1).await;
    assert_eq!([&stats["total_clicks"], &stats["clicks"]], [2, 1]);
    p.stop().await;
}

#[tokio::test]
async fn days_begin_at_local_midnight_and_have_a_visitor_if_they_have_a_click() {
    // 2025-01-01 at 18:00 UTC.
    const HOUR_MS: i64 = 1_735_754_400_000;
    let data = tempdir().unwrap();
    let clock = TestClock::new();
    clock.rewind_wall(Duration::from_millis((clock.wall().0 - HOUR_MS) as u64));
    let host = Host { clock: clock.clone(), ..host() };
    let service = seawall_links::open(&config(), &host, files(data.path(), &host.clock, 1)).await.unwrap();

    let headers = HeaderMap::from_iter([(http::header::USER_AGENT, HeaderValue::from_static("Mozilla/5.0"))]);
    let visit =
        Visit { code: "tea", host: "", query: None, headers: &headers, address: Ipv4Addr::LOCALHOST.into() };
    for minute in [14, 15, 29, 45, 70] {
        service.analytics.record_at(&visit, None, Wall(HOUR_MS + minute * 60_000));
    }
    service.analytics.settle().await.unwrap();

    let id = LinkId::parse("tea").unwrap();
    for (zone, date, clicks) in [
        ("+05:00", "2025-01-02", 1),
        ("+05:30", "2025-01-01", 3),
        ("+05:30", "2025-01-02", 2),
        ("+05:45", "2025-01-02", 4),
    ] {
        for interval in [analytics::Interval::Day, analytics::Interval::Hour] {
            let [from, to, time_zone] = [date, date, zone].map(|text| Some(text.to_owned()));
            let query = StatsQuery { from, to, interval, time_zone };
            let stats = service.analytics.stats(&id, &query, &Caller::default()).await.unwrap();
            assert_eq!(
                [stats.clicks, stats.referrers[0].clicks, stats.visitors],
                [clicks, clicks, 1],
                "{query:?}"
            );
        }
    }
}

async fn imported_clicks_count_once(site: crate::site::Site) {
    for (url, clicks, dry_run, expected) in [
        (URL, 40, false, 40),
        (URL, 40, false, 40),
        (URL, 7, false, 40),
        (URL, 90, true, 40),
        (URL, u64::MAX, false, 40),
        ("https://example.org/another", 90, false, 40),
        (URL, 41, false, 41),
    ] {
        let request = json!({"links": [{"url": url, "code": "old", "clicks": clicks}], "dry_run": dry_run});
        assert_eq!(site.api("POST", "import", request).await.status, 200);
        assert_eq!(stats_with(site.b, "old", 0).await["total_clicks"], expected, "{url} {clicks}");
    }

    click(site.a, "old", FIREFOX).await;
    assert_eq!(stats_with(site.a, "old", 1).await["total_clicks"], 42);
}

#[tokio::test]
async fn imported_clicks_count_once_on_sqlite() {
    imported_clicks_count_once(crate::site::Site::sqlite().await).await;
}

#[tokio::test]
async fn imported_clicks_count_once_on_postgresql() {
    needs!(POSTGRES);
    imported_clicks_count_once(crate::site::Site::postgres().await).await;
}

#[tokio::test]
async fn imported_clicks_are_reported_as_left_out_without_analytics() {
    for (enabled, clicks, has_note) in [(false, 3, true), (false, 0, false), (true, 3, false)] {
        let mut config = crate::support::config();
        config.analytics.enabled = enabled;
        let (_data, process) = crate::support::start_fresh(config).await;

        let request = json!({"links": [{"url": URL, "clicks": clicks}]});
        let response =
            crate::keys::Client::new(process.addr, "").send("POST", "/api/v1/import", request).await;
        assert_eq!(response.json()["note"].is_string(), has_note, "{response:?}");
    }
}
