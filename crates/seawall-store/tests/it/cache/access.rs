//! Logging in to Redis: passwords, ACL users, database numbers and TLS, and the cause that is reported when it fails.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall_store::cache::{Redis, Tier};
use seawall_testkit::free_address;
use seawall_testkit::needs;
use seawall_testkit::servers::redis::nodes::Node;
use seawall_testkit::tls::Authority;

use super::{Fixture, Process, eventually, some};

/// The manual's ACL rule, for this suite's key prefix.
fn documented_rule() -> String {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/links/caching.md"));
    let rule = page.as_ref().unwrap().lines().find_map(|line| line.strip_prefix("ACL SETUSER ")).unwrap();
    rule.replace("links-", "test")
}

/// A process with default settings, and its last report on Redis.
struct Observed {
    process: Process,
    report: Arc<Mutex<Option<Option<String>>>>,
}

impl Observed {
    async fn start(fixture: &Fixture, url: &str, password_file: &Path) -> Observed {
        let (url, password_file) = (url.to_owned(), password_file.to_owned());
        let redis = Redis { url, password_file, timeout: Duration::from_secs(5), ..Redis::default() };
        let (process, report) = (Process::open(fixture, redis).await, Arc::new(Mutex::new(None)));
        let latest = report.clone();
        process.cache.observe_redis(move |problem| *latest.lock().unwrap() = Some(problem));
        Observed { process, report }
    }

    async fn until_problem(&self, cause: &str) {
        let has_cause = |problem: String| problem.contains(cause);
        eventually(cause, async || self.report.lock().unwrap().clone().flatten().is_some_and(has_cause))
            .await;
    }

    /// Waits for a good report, then fills and invalidates an entry.
    async fn until_working(&self) {
        eventually("redis works", async || *self.report.lock().unwrap() == Some(None)).await;
        for value in ["old", "new"] {
            self.process.put("a", value).await;
            eventually("the entry", async || self.process.fetch("a").await == some(value, Tier::Redis)).await;
        }
    }
}

async fn expect(url: &str, outcome: Result<(), &str>) {
    let fixture = Fixture::new();
    let observed = Observed::start(&fixture, url, Path::new("")).await;
    match outcome {
        Ok(()) => observed.until_working().await,
        Err(cause) => observed.until_problem(cause).await,
    }
}

async fn set_user(node: &Node, rule: &str) {
    let args: Vec<&str> = ["acl", "setuser"].into_iter().chain(rule.split(' ')).collect();
    assert_eq!(node.cli(&args).await.unwrap().trim(), "OK");
}

#[tokio::test]
async fn documented_acl_rule_suffices_and_each_permission_is_needed() {
    needs!(REDIS);
    let (fixture, redis, rule) = (Fixture::new(), Node::start().await.unwrap(), documented_rule());
    set_user(&redis, &rule).await;
    let url = format!("redis://seawall:PASSWORD@{}", redis.address());
    let observed = Observed::start(&fixture, &url, Path::new("")).await;
    observed.until_working().await;
    assert_eq!(redis.cli(&["acl", "log"]).await.unwrap().trim(), "", "something was denied");

    set_user(&redis, "seawall -del").await;
    observed.until_problem("ACL rule lacks a permission").await;
    set_user(&redis, "seawall +del").await;
    observed.until_working().await;

    for (number, permission) in rule.split(' ').filter(|word| word.starts_with(['+', '~'])).enumerate() {
        let user = format!("user{number}");
        set_user(&redis, &rule.replace(&format!(" {permission}"), "").replace("seawall", &user)).await;
        expect(&url.replace("seawall", &user), Err("ACL rule lacks a permission")).await;
    }
    expect(&format!("{url}/3"), Err("ACL rule lacks a permission")).await;
    set_user(&redis, "seawall +select").await;
    expect(&format!("{url}/3"), Ok(())).await;
    assert!(redis.cli(&["-n", "3", "keys", "*"]).await.unwrap().contains(":entry:a"));
    expect(&format!("{url}/99"), Err("it refused the database number")).await;
}

#[tokio::test]
async fn login_failure_and_silence_are_reported_until_they_end() {
    needs!(REDIS);
    let (fixture, mut redis) = (Fixture::new(), Node::start().await.unwrap());
    set_user(&redis, "default >right").await;
    let (url, file) = (format!("redis://{}", redis.address()), fixture.data.path().join("password"));
    expect(&url, Err("it requires a password")).await;
    fs::write(&file, "wrong\n").unwrap();
    let observed = Observed::start(&fixture, &url, &file).await;
    observed.until_problem("it rejected the user or the password").await;
    fs::write(&file, "right\n").unwrap();
    observed.until_working().await;

    redis.process().pause().unwrap();
    observed.until_problem("it is not reachable").await;
    redis.process().resume().unwrap();
    observed.until_working().await;
}

#[tokio::test]
async fn tls_checks_both_sides_and_names_the_cause() {
    needs!(REDIS);
    let (ca, foreign) = (Authority::new(), Authority::new());
    let redis = Node::start_tls(ca.ca_file(), &ca.issue(&["localhost"]), "", &[]).await.unwrap();
    let expired = Node::start_tls(ca.ca_file(), &ca.issue_expired(&["localhost"]), "", &[]).await.unwrap();
    let url = |node: &Node, trusted: &Authority, issuer: &Authority| {
        format!("rediss://localhost:{}?{}", node.address().port(), tls_parameters(trusted, issuer))
    };
    let good = url(&redis, &ca, &ca);
    let (without_identity, identity) = good.split_once('&').unwrap();
    expect(&good, Ok(())).await;
    expect(&format!("rediss://{}?ssl_cert_reqs=none&{identity}", redis.address()), Ok(())).await;
    expect(&format!("rediss://{}?{identity}", redis.address()), Err("not signed by a trusted CA")).await;
    expect(&url(&redis, &foreign, &ca), Err("not signed by a trusted CA")).await;
    expect(&good.replace("localhost", "127.0.0.1"), Err("its certificate is for another host name")).await;
    expect(&url(&expired, &ca, &ca), Err("its certificate has expired")).await;
    expect(without_identity, Err("it requires a client certificate")).await;
    expect(&url(&redis, &ca, &foreign), Err("it rejected the client certificate")).await;

    let fixture = Fixture::new();
    let later = fixture.data.path().join("ca.pem");
    let url = good.replace(ca.ca_file().to_str().unwrap(), later.to_str().unwrap());
    let observed = Observed::start(&fixture, &url, Path::new("")).await;
    observed.until_problem("ca.pem: cannot read the file").await;
    fs::copy(ca.ca_file(), &later).unwrap();
    observed.until_working().await;
}

fn tls_parameters(trusted: &Authority, issuer: &Authority) -> String {
    let client = issuer.issue(&["client"]);
    let [ca, cert, key] = [trusted.ca_file(), &client.cert, &client.key].map(Path::display);
    format!("ssl_ca_certs={ca}&ssl_certfile={cert}&ssl_keyfile={key}")
}

#[tokio::test]
async fn sentinel_works_with_tls_and_acl_users() {
    needs!(REDIS);
    let ca = Authority::new();
    let (issued, tls) = (ca.issue(&["127.0.0.1"]), tls_parameters(&ca, &ca));
    let master = Node::start_tls(ca.ca_file(), &issued, "", &[]).await.unwrap();
    set_user(&master, &format!("{} +role +select", documented_rule())).await;
    let config = format!(
        "sentinel monitor main 127.0.0.1 {} 1\nuser default on >PASSWORD +@all\n\
         user finder on >other +ping +sentinel|get-master-addr-by-name",
        master.address().port()
    );
    let sentinel = Node::start_tls(ca.ca_file(), &issued, &config, &["--sentinel"]).await.unwrap();
    let (hosts, finder) =
        (format!("{},{}", free_address().unwrap(), sentinel.address()), "sentinel_username=finder");
    let url =
        format!("rediss-sentinel://seawall:PASSWORD@{hosts}/main/2?{tls}&{finder}&sentinel_password=other");
    expect(&url, Ok(())).await;
    expect(&url.replace("PASSWORD", "wrong"), Err("it rejected the user or the password")).await;
    expect(&url.replace("=other", "=wrong"), Err("password (a sentinel: ")).await;
    expect(&url.replace("/main", "/unknown"), Err("do not know the master's name")).await;
    // A sentinel that asks for a password gets the master's.
    set_user(&master, "default >PASSWORD").await;
    expect(&format!("rediss-sentinel://:PASSWORD@{hosts}/main?{tls}"), Ok(())).await;
}

#[tokio::test]
async fn cluster_works_with_tls_and_acl_users() {
    needs!(REDIS);
    let ca = Authority::new();
    let (issued, mut nodes) = (ca.issue(&["127.0.0.1"]), Vec::new());
    for _ in 0..3 {
        let config = format!("cluster-enabled yes\ncluster-port {}", free_address().unwrap().port());
        let node = Node::start_tls(ca.ca_file(), &issued, &config, &[]).await.unwrap();
        set_user(&node, &format!("{} +cluster|slots +asking", documented_rule())).await;
        nodes.push(node);
    }
    let [a, b, c] = [0, 1, 2].map(|index| nodes[index].address().to_string());
    nodes[0].cli(&["--cluster", "create", &a, &b, &c, "--cluster-yes"]).await.unwrap();
    let url = format!("rediss-cluster://seawall:PASSWORD@{a}?{}", tls_parameters(&ca, &ca));
    expect(&url, Ok(())).await;
    expect(&url.replace("PASSWORD", "wrong"), Err("it rejected the user or the password")).await;
    expect(&url.replace("127.0.0.1", "localhost"), Err("its certificate is for another host name")).await;
}
