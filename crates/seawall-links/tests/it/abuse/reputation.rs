//! The reputation hook, against an HTTP server that the test runs.

use std::collections::HashMap;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use seawall_links::abuse::{self, Protocol, ReputationConfig, sweep};
use seawall_links::caller::Caller;
use seawall_links::link::{LinkState, StoredLink};
use seawall_links::service::{Service, ShortenRequest};
use seawall_net::host::Host;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Files, Options, Server};
use seawall_testkit::clock::TestClock;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{api, codes_in, create, status};
use crate::support::{files, host, start_fresh};

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Working,
    Silent,
    Responding(StatusCode, &'static str),
}

/// Speaks both protocols, and finds a URL harmful if it contains `malware`.
struct Checker {
    url: String,
    mode: watch::Sender<Mode>,
    /// The URI, the headers and the URL of each request.
    requests: Arc<Mutex<Vec<(Uri, HeaderMap, String)>>>,
    _server: JoinSet<()>,
}

impl Checker {
    async fn start(mode: Mode) -> Checker {
        let (mode, watched) = watch::channel(mode);
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        let handler = async move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
            let query = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
            let url = match method {
                Method::GET => query.collect::<HashMap<_, _>>()["uri"].to_string(),
                _ => serde_json::from_str::<Value>(&body).unwrap()["url"].as_str().unwrap().to_owned(),
            };
            let is_harmful = url.contains("malware");
            log.lock().unwrap().push((uri, headers, url));
            let mode = *watched.clone().wait_for(|mode| *mode != Mode::Silent).await.unwrap();
            let body = match (mode, method, is_harmful) {
                (Mode::Responding(status, body), ..) => return (status, body),
                (_, Method::GET, true) => {
                    r#"{"threat": {"threatTypes": ["MALWARE"], "expireTime": "2019-07-17T15:01:23.045123456Z"}}"#
                }
                (_, Method::GET, false) => "{}",
                (_, _, true) => r#"{"harmful": true, "reason": "a\nvirus"}"#,
                (_, _, false) => r#"{"harmful": false}"#,
            };
            (StatusCode::OK, body)
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v1/uris:search", listener.local_addr().unwrap());
        let mut server = JoinSet::new();
        server.spawn(async move { axum::serve(listener, Router::new().fallback(handler)).await.unwrap() });
        Checker { url, mode, requests, _server: server }
    }

    fn config(&self) -> ReputationConfig {
        ReputationConfig { url: self.url.clone(), ..Default::default() }
    }

    fn count(&self) -> usize {
        self.requests.lock().unwrap().len()
    }
}

fn config(reputation: ReputationConfig) -> seawall_links::Config {
    super::config(abuse::Config { reputation, ..Default::default() })
}

/// Long enough that a stalled machine does not turn a lookup into a timeout.
fn patient(reputation: ReputationConfig) -> seawall_links::Config {
    let mut config = config(ReputationConfig { timeout: HANG / 4, ..reputation });
    config.listener.deadline = HANG;
    config
}

#[tokio::test]
async fn harmful_target_is_held_at_once_in_both_protocols() {
    let types = "threatTypes=MALWARE&threatTypes=SOCIAL_ENGINEERING&threatTypes=UNWANTED_SOFTWARE";
    let web_risk_query = format!("?{types}&uri=https%3A%2F%2Fexample.org%2F%3Fa%3D1%26b");
    for (protocol, query, header, reason) in [
        (Protocol::Json, "", ("authorization", "Bearer s3cret"), "a virus"),
        (Protocol::WebRisk, &web_risk_query, ("x-goog-api-key", "s3cret"), "MALWARE"),
    ] {
        let (checker, dir) = (Checker::start(Mode::Working).await, tempdir().unwrap());
        let key_file = dir.path().join("key");
        fs::write(&key_file, "s3cret\n").unwrap();
        let (_data, p) =
            start_fresh(patient(ReputationConfig { protocol, key_file, ..checker.config() })).await;
        assert_eq!(create(p.addr, "good", "https://example.org/?a=1&b").await["state"], "active");
        let (uri, headers, _) = checker.requests.lock().unwrap()[0].clone();
        assert_eq!(uri.to_string(), format!("/v1/uris:search{query}"));
        assert_eq!(headers[header.0], header.1);

        let link = create(p.addr, "bad", "https://example.org/malware").await;
        assert_eq!(
            link["review"],
            json!({"verdict": "held", "reason": format!("reputation service: {reason}")})
        );
        let rules = json!({"rules": [{"languages": ["de"], "url": "https://example.org/malware"}]});
        assert_eq!(api(p.addr, "PATCH", "links/good", rules).await.json()["state"], "held");
        assert_eq!((status(p.addr, "bad").await, p.metric("seawall_links_holds_total")), (403, 2));
        p.stop().await;
    }
}

#[tokio::test]
async fn silent_service_fails_no_request_and_its_result_is_applied_later() {
    let checker = Checker::start(Mode::Silent).await;
    let mut config = config(checker.config());
    // Asking for 100 links in turn would take longer.
    config.listener.deadline = Duration::from_secs(20);
    let (_data, p) = start_fresh(config).await;
    let link = |n| json!({"url": format!("https://example.org/{n}")});
    let mut links: Vec<Value> = (0..99).map(link).collect();
    links.push(json!({"url": "https://example.org/malware", "code": "imported"}));
    assert_eq!(api(p.addr, "POST", "import", json!({"links": links, "dry_run": true})).await.status, 200);
    assert_eq!(checker.count(), 0);
    assert_eq!(api(p.addr, "POST", "import", json!({"links": links})).await.status, 200);
    let operations: Vec<Value> = (0..100).map(|n| json!({"create": link(n)})).collect();
    let bulk = api(p.addr, "POST", "bulk", json!({"operations": operations})).await.json();
    assert!(bulk["results"].as_array().unwrap().iter().all(|result| result["status"] == 201), "{bulk}");
    create(p.addr, "created", "https://example.org/malware").await;
    assert_eq!([status(p.addr, "created").await, status(p.addr, "imported").await], [302, 302]);

    checker.mode.send_replace(Mode::Working);
    eventually("both are held", async || codes_in(p.addr, "held").await == ["created", "imported"]).await;
    assert_eq!([status(p.addr, "created").await, status(p.addr, "imported").await], [403, 403]);
    p.stop().await;
}

async fn shorten(service: &Service, alias: &str) -> LinkState {
    let url = &format!("https://example.org/{alias}");
    let request = ShortenRequest { url, alias: Some(alias), ..Default::default() };
    service.shorten(request, Deadline::after(service.clock.now(), HANG)).await.unwrap().link.stored_state()
}

#[tokio::test]
async fn refused_urls_do_not_open_the_breaker() {
    let checker = Checker::start(Mode::Responding(StatusCode::BAD_REQUEST, "")).await;
    let (_data, p) = start_fresh(patient(checker.config())).await;
    for n in 0..6 {
        assert_eq!(create(p.addr, &format!("odd{n}"), "https://example.org/").await["state"], "active");
    }
    checker.mode.send_replace(Mode::Working);
    assert_eq!(create(p.addr, "bad", "https://example.org/malware").await["state"], "held");
    p.stop().await;
}

/// One process creates links while the service fails. Two others check them later.
async fn rechecks_are_durable(database: Option<&Cluster>) {
    let (checker, data, clock) = (Checker::start(Mode::Working).await, tempdir().unwrap(), TestClock::new());
    let config = seawall_links::Config { shards: 2, ..patient(checker.config()) };
    let open = async |seed| {
        let host = Host { clock: clock.clone(), ..host() };
        let files = database.map_or(files(data.path(), &host.clock, seed), |database| {
            let (data, clock) = (data.path().to_owned(), host.clock.clone());
            let options = Options { data, clock, seed, plants: Default::default() };
            let servers = vec![Server::parse(&database.url(), None).unwrap()];
            Files::on_servers(options, servers, Box::new(|_, _, _| Err("no registry".to_owned())))
        });
        seawall_links::open(&config, &host, files).await.unwrap()
    };
    let first = open(1).await;
    let started = first.clock.now();
    let failures = [(500, r#"{"harmful": false}"#), (200, "{}"), (200, "<html>"), (302, ""), (429, "")];
    for (n, (status, body)) in failures.into_iter().enumerate() {
        checker.mode.send_replace(Mode::Responding(status.try_into().unwrap(), body));
        assert_eq!(shorten(&first, &format!("malware{n}")).await, LinkState::Active);
    }
    for alias in ["clean", "malware-deleted"] {
        shorten(&first, alias).await;
    }
    // After a stall, the breaker may have let a probe through.
    if first.clock.now().since(started) < Duration::from_secs(4) {
        assert_eq!(checker.count(), 5, "the breaker is open");
    }
    let (id, operator) = (|code: &str| first.domains.id(code, None).unwrap(), Caller::default());
    first.delete(&id("malware-deleted"), &operator, Deadline::after(first.clock.now(), HANG)).await.unwrap();
    sweep::once(&first).await;
    assert!(first.get(&id("clean"), &operator).await.unwrap().follow_up.is_some());

    checker.mode.send_replace(Mode::Working);
    checker.requests.lock().unwrap().clear();
    let (second, third) = (open(2).await, open(3).await);
    clock.advance_wall(Duration::from_secs(60));
    tokio::join!(sweep::once(&second), sweep::once(&third));
    for n in 0..5 {
        let link = second.get(&id(&format!("malware{n}")), &operator).await.unwrap();
        assert_eq!((link.stored_state(), link.follow_up), (LinkState::Held, None));
    }
    let clean = second.get(&id("clean"), &operator).await.unwrap();
    assert_eq!((clean.review, clean.follow_up.unwrap().needs_lookup, clean.version), (None, false, 0));
    clock.advance_wall(Duration::from_secs(600));
    sweep::once(&second).await;
    assert_eq!(checker.count(), 6, "each link was looked up once, by one process");
}

#[tokio::test]
async fn rechecks_are_durable_on_sqlite() {
    rechecks_are_durable(None).await;
}

#[tokio::test]
async fn rechecks_are_durable_on_postgres() {
    needs!(POSTGRES);
    rechecks_are_durable(Some(&Cluster::start_new(&[]).await.unwrap())).await;
}

const DAY_MINUTES: u64 = 24 * 60;

/// Links with Web Risk, on a clock that the test moves.
struct WebRisk {
    checker: Checker,
    service: Arc<Service>,
    clock: Arc<TestClock>,
    _data: TempDir,
}

impl WebRisk {
    async fn start(rechecks_per_hour: u32) -> WebRisk {
        let checker = Checker::start(Mode::Working).await;
        let mut config =
            patient(ReputationConfig { protocol: Protocol::WebRisk, rechecks_per_hour, ..checker.config() });
        config.abuse.score_creators = abuse::Creators::All;
        let data = tempdir().unwrap();
        let clock = TestClock::new();
        let host = Host { clock: clock.clone(), ..host() };
        let service = seawall_links::open(&config, &host, files(data.path(), &host.clock, 1)).await.unwrap();
        WebRisk { checker, service, clock, _data: data }
    }

    /// Reports every URL, with a match that expires this long from now.
    fn list_all(&self, minutes: i64) {
        let expiry = Wall(self.service.clock.wall().0 + minutes * 60_000);
        let body = json!({"threat": {"threatTypes": ["MALWARE"], "expireTime": expiry.to_string()}});
        self.checker.mode.send_replace(Mode::Responding(StatusCode::OK, body.to_string().leak()));
    }

    /// Sweeps. Returns the state of the link `kiwi`, and the lookups so far.
    async fn after(&self, minutes: u64) -> (LinkState, usize) {
        self.clock.advance_wall(Duration::from_secs(minutes * 60));
        sweep::once(&self.service).await;

        let id = self.service.domains.id("kiwi", None).unwrap();
        (self.service.get(&id, &Caller::default()).await.unwrap().stored_state(), self.checker.count())
    }
}

#[tokio::test]
async fn hold_ends_with_its_match_and_clean_links_are_checked_again() {
    let site = WebRisk::start(60).await;
    site.list_all(30);
    shorten(&site.service, "kiwi").await;
    assert_eq!(site.after(20).await, (LinkState::Held, 1));

    site.list_all(60);
    assert_eq!(site.after(11).await, (LinkState::Held, 2));
    assert_eq!(site.after(30).await, (LinkState::Held, 2));

    site.checker.mode.send_replace(Mode::Responding(StatusCode::SERVICE_UNAVAILABLE, ""));
    assert_eq!(site.after(20).await, (LinkState::Held, 3));
    site.checker.mode.send_replace(Mode::Working);
    assert_eq!(site.after(11).await, (LinkState::Active, 4));

    assert_eq!(site.after(DAY_MINUTES / 2).await, (LinkState::Active, 4));
    assert_eq!(site.after(DAY_MINUTES).await, (LinkState::Active, 5));
    site.list_all(5);
    assert_eq!(site.after(DAY_MINUTES).await, (LinkState::Active, 5));
    assert_eq!(site.after(DAY_MINUTES).await, (LinkState::Held, 6));
}

#[tokio::test]
async fn clean_result_lifts_no_review_by_an_administrator_or_by_score() {
    for (verdict, state) in
        [(Some("held"), LinkState::Held), (Some("blocked"), LinkState::Blocked), (None, LinkState::Held)]
    {
        let site = WebRisk::start(60).await;
        let service = &site.service;
        let id = service.domains.id("kiwi", None).unwrap();
        let operator = Caller::default();
        let deadline = Deadline::after(service.clock.now(), HANG);
        let retarget = async |url: &'static str| {
            let change = |link: &mut StoredLink| {
                link.url = url.into();
                Ok(())
            };
            service.modify(&id, &operator, deadline, &change).await.unwrap();
        };

        if let Some(verdict) = verdict {
            site.list_all(5);
            shorten(service, "kiwi").await;
            let review = json!({"verdict": verdict, "reason": "reputation service: MALWARE"});
            service.review(&id, &serde_json::from_value(review).unwrap(), &operator, deadline).await.unwrap();
        } else {
            shorten(service, "kiwi").await;
            retarget("https://bit.ly/a.exe").await;
        }

        site.checker.mode.send_replace(Mode::Working);
        assert_eq!(site.after(2 * DAY_MINUTES).await, (state, 1), "{verdict:?}");
        retarget("https://example.org/clean").await;
        assert_eq!(site.after(2 * DAY_MINUTES).await, (state, 1), "{verdict:?}");
    }
}

#[tokio::test]
async fn repeated_lookups_stay_within_their_allowance() {
    for (allowance, repeats) in [(0, 0), (1, 2)] {
        let site = WebRisk::start(allowance).await;
        for alias in ["kiwi", "kiwi2", "malware", "malware2"] {
            shorten(&site.service, alias).await;
        }
        assert_eq!(site.after(2 * DAY_MINUTES).await, (LinkState::Active, 4 + repeats));
    }
}
