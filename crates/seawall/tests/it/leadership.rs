//! Leadership of the graph, the feed and chat when the store, the network or a process fails.

use std::io::Read;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use seawall_cluster::lease::TTL;
use seawall_net::clock::SystemClock;
use seawall_rig::fault::proxy::Proxy;
use seawall_rig::fault::{Stream, Toxic};
use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::Connection;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::chat_server::string;
use crate::harness::{
    CHAT_NO_SHEDDING, Site, UpProcess, assert_contains, eventually, http_get, json_of, request, seawall,
    stdout_of,
};

/// Hosts that run all three systems on one PostgreSQL server. The first leads, and reaches the server through a proxy.
struct Hosts {
    first: UpProcess,
    registry: UpProcess,
    proxy: Proxy,
    _proxy_runtime: Runtime,
    server: Cluster,
    data: Data,
}

/// Something to read and write in each system.
pub(crate) struct Data {
    /// The path of an object in the graph.
    pub(crate) object: String,
    /// `Authorization` headers.
    pub(crate) feed_user: String,
    pub(crate) chat_user: String,
    /// The path of a chat channel's messages.
    pub(crate) messages: String,
}

fn start_host(registry: SocketAddr, url: &str) -> UpProcess {
    start_systems(&Site { registry, ..Site::temporary() }, &["--set", &format!("store.url={url}")])
}

pub(crate) fn start_systems(site: &Site, args: &[&str]) -> UpProcess {
    let settings = [
        "graph.shed.steps=[{}]".to_owned(),
        "feed.shed.steps=[{}]".to_owned(),
        "graph.deadline=30s".to_owned(),
        "feed.deadline=30s".to_owned(),
        "chat.deadline=30s".to_owned(),
        "chat.rates.global.rate=1000/s".to_owned(),
        "chat.rates.messages.rate=1000/s".to_owned(),
        "feed.write_rate.rate=1000/s".to_owned(),
    ];
    let settings = settings.iter().flat_map(|setting| ["--set", setting]);
    site.start(&[&["graph", "feed"], &CHAT_NO_SHEDDING[..], &settings.collect::<Vec<_>>(), args].concat())
}

fn call(addr: SocketAddr, method: &str, path: &str, headers: &[&str], body: &Value) -> Response {
    let headers = [headers, &["Content-Type: application/json"]].concat();
    request(addr, method, path, "localhost", &headers, body.to_string().as_bytes())
}

fn state(addr: SocketAddr) -> String {
    string(&http_get(addr, "/-/ready").json()["state"])
}

fn wait_for_state(addrs: &[SocketAddr], start: &str) {
    for addr in addrs {
        eventually(&format!("{addr} is {start}"), || state(*addr).starts_with(start));
    }
}

/// Sends an inline RESP command and returns the first line of the reply.
fn resp(addr: SocketAddr, command: &str) -> String {
    use std::io::{BufRead, Write};
    let (mut stream, mut line) = (Connection::open(addr).unwrap().stream, String::new());
    stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
    stream.read_line(&mut line).unwrap();
    line
}

impl Hosts {
    fn start() -> Hosts {
        let runtime = Runtime::new().unwrap();
        let server = runtime.block_on(Cluster::start_new(&[])).unwrap();
        let url = url::Url::parse(&server.url()).unwrap();
        let direct = url.socket_addrs(|| None).unwrap()[0];
        let proxy = runtime.block_on(Proxy::start(direct, 1, Arc::new(SystemClock::new()))).unwrap();
        let registry = Site::temporary().start(&["registry"]);
        let proxied = server.url().replace(&direct.to_string(), &proxy.address().to_string());
        let first = start_host(registry.site.registry, &proxied);
        Hosts { data: Data::create(&first.site), first, registry, proxy, _proxy_runtime: runtime, server }
    }

    fn start_standby(&self) -> UpProcess {
        let second = start_host(self.registry.site.registry, &self.server.url());
        wait_for_state(&[second.site.graph], "ready");
        eventually("the feed's ranges are shared", || {
            let report = http_get(second.site.feed, "/-/ownership").json();
            report["is_settled"] == true
                && report["members"].as_array().unwrap().iter().all(|m| m["ranges"] != json!([]))
        });
        second
    }

    fn cut(&self) {
        cut(&self.proxy);
        let site = &self.first.site;
        wait_for_state(&[site.graph, site.feed, site.chat], "not ready");
    }
}

fn cut(proxy: &Proxy) {
    proxy.set(Stream::Up, Toxic::Cut);
    proxy.set(Stream::Down, Toxic::Cut);
}

impl Data {
    pub(crate) fn create(site: &Site) -> Data {
        let object = json!({"type": "user", "fields": {"name": "old"}});
        let object = call(site.graph, "POST", "/v1/objects", &[], &object).json();
        let user =
            call(site.feed, "POST", "/api/v1/users", &[], &json!({"handle": "ada", "name": "Ada"})).json();
        let addr = site.chat.to_string();
        let chat = |args: &[&str]| json_of(&seawall(&[&["chat", "--addr", &addr, "--json"], args].concat()));
        let chat_user = format!("Authorization: {}", string(&chat(&["user", "create", "ann"])["token"]));
        let channel = string(&chat(&["guild", "create", "town", "--owner", "ann"])["channels"][0]["id"]);
        Data {
            object: format!("/v1/objects/{}", string(&object["id"])),
            feed_user: format!("Authorization: Bearer {}", string(&user["token"])),
            chat_user,
            messages: format!("/api/v10/channels/{channel}/messages"),
        }
    }

    /// Writes `text` to each system, without idempotency keys.
    fn write(&self, site: &Site, text: &str) -> [Response; 3] {
        [
            call(site.graph, "PATCH", &self.object, &[], &json!({"set": {"name": text}})),
            call(site.feed, "POST", "/api/v1/posts", &[&self.feed_user], &json!({"text": text})),
            call(site.chat, "POST", &self.messages, &[&self.chat_user], &json!({"content": text})),
        ]
    }

    fn write_eventually(&self, site: &Site, text: &str) {
        eventually("all systems accept writes", || self.write(site, text).iter().all(is_success));
    }

    fn name(&self, site: &Site) -> (Value, bool) {
        let response = http_get(site.graph, &self.object);
        (response.json()["fields"]["name"].clone(), response.header("seawall-stale").is_some())
    }

    /// On an overloaded machine a lease can lapse for a moment, and reads are then marked.
    fn wait_for_unmarked(&self, site: &Site, name: &str) {
        eventually("a read is not marked as stale", || {
            let (found, is_stale) = self.name(site);
            assert!(is_stale || found == name, "{found}");
            !is_stale
        });
    }

    fn resp_get(&self, site: &Site) -> String {
        resp(site.graph_resp, &format!("OBJ.GET {}", self.object.rsplit('/').next().unwrap()))
    }
}

fn is_success(response: &Response) -> bool {
    (200..300).contains(&response.status)
}

#[test]
fn leader_that_is_cut_off_from_the_store_serves_no_unmarked_read() {
    needs!(POSTGRES);
    let hosts = Hosts::start();
    let first = &hosts.first.site;
    hosts.data.wait_for_unmarked(first, "old");
    hosts.cut();
    hosts.proxy.clear_all();
    wait_for_state(&[first.graph, first.feed, first.chat], "ready");
    assert_contains(http_get(first.graph, "/metrics").text(), &["seawall_graph_reigns_total 1\n"]);

    let second = hosts.start_standby();
    eventually("the second serves RESP", || hosts.data.resp_get(&second.site).starts_with('*'));
    hosts.data.wait_for_unmarked(&second.site, "old");
    hosts.cut();
    hosts.data.write_eventually(&second.site, "new");
    assert_eq!(hosts.data.name(first), (json!("old"), true));
    assert_contains(&hosts.data.resp_get(first), &["-LOADING"]);
    let short = "X-Seawall-Deadline-Ms: 500";
    let home = request(first.feed, "GET", "/api/v1/home", "localhost", &[&hosts.data.feed_user, short], b"");
    // If the user belonged to the second process all along, the first still forwards to it.
    assert!(home.status >= 500 || home.text().contains("\"new\""), "{home:?}");
    eventually("chat serves the history within the short deadline", || {
        let headers = [hosts.data.chat_user.as_str(), short];
        let history = request(first.chat, "GET", &hosts.data.messages, "localhost", &headers, b"");
        let is_marked = history.header("seawall-stale") == Some("true");
        assert!(is_marked || history.status >= 500, "{history:?}");
        is_marked
    });

    hosts.proxy.clear_all();
    wait_for_state(&[first.graph, first.feed], "ready");
    hosts.data.wait_for_unmarked(first, "new");
    hosts.data.write_eventually(first, "newer");
}

#[test]
fn stopped_leader_is_replaced_and_serves_no_unmarked_read_when_it_continues() {
    needs!(POSTGRES);
    let mut hosts = Hosts::start();
    let second = hosts.start_standby();
    hosts.data.wait_for_unmarked(&hosts.first.site, "old");
    let mut waiting = Connection::open(hosts.first.site.graph).unwrap();
    hosts.first.process.pause().unwrap();
    hosts.data.write_eventually(&second.site, "new");
    waiting.send("GET", &hosts.data.object, "", b"").unwrap();
    hosts.first.process.resume().unwrap();
    let response = waiting.receive().unwrap();
    let is_fresh = response.status == 200 && response.header("seawall-stale").is_none();
    assert!(!is_fresh || response.json()["fields"]["name"] == "new", "{response:?}");
}

#[test]
fn sigterm_hands_over_without_a_failed_request() {
    needs!(POSTGRES);
    let mut hosts = Hosts::start();
    let second = hosts.start_standby();
    let mut events = Connection::open(hosts.first.site.feed).unwrap();
    events
        .send("GET", "/api/v1/events", &format!("{}\r\nConnection: close\r\n", hosts.data.feed_user), b"")
        .unwrap();
    let mut start = [0; 12];
    events.stream.read_exact(&mut start).unwrap();
    assert_eq!(&start, b"HTTP/1.1 200");

    let (rounds, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let mut first = std::mem::replace(&mut hosts.first, second);
    let site = &hosts.first.site;
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                for response in hosts.data.write(site, "during") {
                    assert!(is_success(&response), "{response:?}");
                }
                rounds.fetch_add(1, Ordering::SeqCst);
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        let wait_for_rounds = || {
            let target = rounds.load(Ordering::SeqCst) + 2;
            eventually("more writes", || load.is_finished() || rounds.load(Ordering::SeqCst) >= target);
        };
        wait_for_rounds();
        first.process.terminate().unwrap();
        let code = first.wait_exit();
        wait_for_rounds();
        is_done.store(true, Ordering::SeqCst);
        assert_eq!(code, Some(0));
    });
    wait_for_state(&[site.graph, site.feed, site.chat], "ready");
    let mut rest = String::new();
    events.stream.read_to_string(&mut rest).unwrap();
    assert_contains(&rest, &["event: here", "\r\n0\r\n\r\n"]);
}

#[test]
fn feed_is_ready_only_while_it_can_use_the_graph() {
    let site = Site::temporary();
    let (_registry, _feed) = (site.start(&["registry"]), site.up(&["feed"]));
    eventually("the feed responds", || std::net::TcpStream::connect(site.feed).is_ok());
    wait_for_state(&[site.feed], "not ready: cannot use the graph: no instance");
    let mut graph = site.start(&["graph"]);
    wait_for_state(&[site.feed], "ready");
    graph.process.kill().unwrap();
    wait_for_state(&[site.feed], &format!("not ready: cannot use the graph: {}", site.graph_resp));
    let _graph = site.start(&["graph"]);
    wait_for_state(&[site.feed], "ready");
}

#[test]
fn feed_that_is_cut_off_from_the_graph_hands_over() {
    let (runtime, site) = (Runtime::new().unwrap(), Site::temporary());
    let _graph = site.start(&["graph", "--set", "graph.shed.steps=[{}]"]);
    let proxy = runtime.block_on(Proxy::start(site.graph_resp, 1, Arc::new(SystemClock::new()))).unwrap();
    let start_feed = |graph: SocketAddr| {
        let graph = format!("discovery.static={{graph-resp=[\"{graph}\"]}}");
        let site = Site { dir: site.dir.clone(), ..Site::temporary() };
        site.start(&["feed", "--set", &graph, "--set", "feed.shed.steps=[{}]", "--set", "feed.deadline=30s"])
    };
    let (first, second) = (start_feed(proxy.address()), start_feed(site.graph_resp));
    let owned =
        |up: &UpProcess| http_get(up.site.feed, "/metrics").text().contains("feed_ranges_owned 256\n");
    eventually("both have ranges", || !owned(&first));
    cut(&proxy);
    eventually("the second has all ranges", || owned(&second));
    let user = call(first.site.feed, "POST", "/api/v1/users", &[], &json!({"handle": "ada", "name": "Ada"}));
    assert_eq!(user.status, 201, "{user:?}");
}

#[test]
fn single_process_serves_reads_while_its_leases_cannot_be_written() {
    needs!(PYTHON);
    let site = Site::temporary();
    let _up = start_systems(&site, &["registry"]);
    let data = Data::create(&site);
    data.write_eventually(&site, "before");
    let alter_leases = |statement: &str| {
        for (file, table) in [("graph", "graph_leader"), ("feed", "feed_lease"), ("chat", "chat_owner")] {
            let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=60).execute(sys.argv[2])";
            let (file, sql) = (site.dir.join(format!("data/{file}-0.db")), statement.replace("TABLE", table));
            stdout_of(&needs::command("python3").args(["-c", script]).arg(file).arg(sql).output().unwrap());
        }
    };
    alter_leases("CREATE TRIGGER no_room BEFORE UPDATE ON TABLE BEGIN SELECT RAISE(ABORT, 'full'); END");
    // The fault must outlast the last renewal.
    std::thread::sleep(TTL);
    data.wait_for_unmarked(&site, "before");
    eventually("RESP serves reads", || data.resp_get(&site).starts_with('*'));
    for (addr, path, user) in [
        (site.feed, "/api/v1/users/ada/posts", &data.feed_user),
        (site.chat, &data.messages, &data.chat_user),
    ] {
        eventually(path, || {
            let response = request(addr, "GET", path, "localhost", &[user], b"");
            response.text().contains("before") && response.header("seawall-stale").is_none()
        });
    }
    alter_leases("DROP TRIGGER no_room");
    data.write_eventually(&site, "after");
}
