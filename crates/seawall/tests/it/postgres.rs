//! Runs the systems on PostgreSQL, with one database or several. Only `store.url` and the shard counts differ
//! from SQLite.

use std::path::Path;
use std::time::Duration;

use seawall_policy::placement::ranges::Ranges;
use seawall_store::hk;
use seawall_testkit::needs;
use seawall_testkit::servers::pgbouncer::PgBouncer;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::json;

use crate::chat_server::ChatServer;
use crate::feed::FeedFixture;
use crate::harness::{
    Site, assert_contains, assert_exit, create_link, eventually, http_get, request, seawall,
};

/// Starts a server and returns it with the setting that selects it.
fn server() -> (Cluster, String) {
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let setting = format!("store.url={}", server.url());
    (server, setting)
}

/// Starts two servers and returns them with settings that give each system one shard on each.
fn two_servers() -> ([Cluster; 2], Vec<String>) {
    let servers = [server().0, server().0];
    let urls = servers.each_ref().map(Cluster::url);
    let shards = ["links", "chat", "graph", "feed"].map(|system| format!("{system}.shards=2"));
    let settings = [format!("store.url={}", json!(urls))].into_iter().chain(shards);
    (servers, settings.flat_map(|setting| ["--set".to_owned(), setting]).collect())
}

/// Joins system names and settings into arguments for `seawall up`.
fn up_args<'a>(systems: &[&'a str], settings: &'a [String]) -> Vec<&'a str> {
    systems.iter().copied().chain(settings.iter().map(String::as_str)).collect()
}

fn sqlite_files(dir: &Path) -> Vec<String> {
    let files = std::fs::read_dir(dir.join("data")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".db")).collect()
}

#[test]
fn links_survive_kill_and_loss_of_data_directory() {
    needs!(POSTGRES);
    let (_server, setting) = server();
    let mut links = Vec::new();
    for round in 0..3 {
        // Use a new directory each round, as another machine would.
        let site = Site::temporary();
        let mut up = site.start(&["links", "--set", &setting]);
        let url = format!("https://example.com/{round}");
        let created = create_link(site.links, "localhost", &json!({ "url": url }));
        assert_eq!(created.status, 201, "{}", created.text());
        links.push((created.json()["code"].as_str().unwrap().to_owned(), url));
        for (code, url) in &links {
            let response = http_get(site.links, &format!("/{code}"));
            assert_eq!((response.status, response.header("location")), (302, Some(url.as_str())));
        }
        up.process.kill().unwrap();
        assert_eq!(sqlite_files(&site.dir), [""; 0]);
    }
}

#[test]
fn graph_and_feed_run_on_two_databases() {
    needs!(POSTGRES);
    let (_servers, settings) = two_servers();
    let fixture = FeedFixture::start(&up_args(&[], &settings));
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    fixture.post(&ada, "hello");
    eventually("the post is delivered to bob", || fixture.home(&bob) == ["hello"]);
    let notification_count = || fixture.get(&ada, "/notices")["items"].as_array().unwrap().len();
    eventually("ada is notified of the follow", || notification_count() == 1);

    // Beyond the cached head of a list, a time range is read from the database.
    let graph = |method, path: &str, body: &str| {
        request(fixture.site.graph, method, path, "localhost", &[], body.as_bytes()).json()
    };
    let edge =
        |n| json!({"association": {"id1": 1, "type": "mutes", "id2": 200 - n, "time": n / 3, "micros": n}});
    let lines: String = (0..150).map(|n| format!("{}\n", edge(n))).collect();
    assert_eq!(graph("POST", "/v1/import", &lines)["associations"], 150);
    let oldest = graph("GET", "/v1/assocs/1/mutes?high=0&consistency=critical", "");
    assert_eq!([0, 1, 2].map(|n| &oldest["associations"][n]["id2"]), ["198", "199", "200"]);
    assert_eq!(graph("GET", "/v1/schema/usage", "")["objects"], json!([1, 2]));
    assert_eq!(sqlite_files(&fixture.site.dir), [""; 0]);
}

#[test]
fn chat_runs_on_two_databases() {
    needs!(POSTGRES);
    let (_servers, settings) = two_servers();
    let chat = ChatServer::start(&up_args(&["registry"], &settings));
    let ann = chat.user("ann");
    let (_, channel) = chat.guild("town", "ann");
    for text in ["one", "two"] {
        chat.json(Some(&ann), &["send", &channel, text]);
    }
    let (path, token) = (format!("/api/v10/channels/{channel}/messages"), format!("Authorization: {ann}"));
    let history = request(chat.addr, "GET", &path, "localhost", &[&token], b"").json();
    let contents: Vec<&str> =
        history.as_array().unwrap().iter().map(|message| message["content"].as_str().unwrap()).collect();
    assert_eq!(contents, ["two", "one"]);
    assert_eq!(sqlite_files(&chat.up.site.dir), [""; 0]);
}

/// Creates a link with this alias and returns the response status.
fn shorten(site: &Site, alias: &str) -> u16 {
    create_link(site.links, "localhost", &json!({ "url": "https://example.com/", "alias": alias })).status
}

/// Whether the store has the link. This endpoint bypasses the caches.
fn is_stored(site: &Site, alias: &str) -> bool {
    http_get(site.links, &format!("/api/v1/links/{alias}")).status == 200
}

#[test]
fn killing_one_database_leaves_other_shard_available() {
    needs!(POSTGRES);
    let ([_first, mut second], settings) = two_servers();
    let site = Site::temporary();
    let _up = site.start(&up_args(&["registry", "links", "graph"], &settings));
    let shard_of = |key: &[u8]| Ranges::even(2).shard_of(hk(key));

    let aliases: Vec<String> = (0..20).map(|n| format!("alias-{n}")).collect();
    let (live_aliases, dead_aliases): (Vec<&String>, Vec<&String>) =
        aliases.iter().partition(|alias| shard_of(alias.as_bytes()) == 0);
    assert!(aliases[..10].iter().all(|alias| shorten(&site, alias) == 201));
    let graph = |args: &[&str]| {
        let output = seawall(&[&["graph", "--addr", &site.graph.to_string()], args].concat());
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap().trim().to_owned())
    };
    // Each gets a random shard, and both shards need one.
    let users = (0..24).map(|n| graph(&["obj", "add", "user", &format!("name=u{n}")]).unwrap());
    let (live_users, dead_users): (Vec<_>, Vec<_>) =
        users.partition(|id| shard_of(&((id.parse::<u64>().unwrap() >> 47) as u16).to_be_bytes()) == 0);

    seawall_drill::block_on(second.crash()).unwrap().unwrap();
    let (old, new): (Vec<&String>, Vec<&String>) =
        live_aliases.into_iter().partition(|alias| aliases[..10].contains(alias));
    assert!(!old.is_empty() && old.iter().all(|alias| is_stored(&site, alias)));
    assert!(!new.is_empty() && new.iter().all(|alias| shorten(&site, alias) == 201));
    let update = |id: &str| graph(&["obj", "update", id, "name=v"]).is_some();
    assert!(!live_users.is_empty() && live_users.iter().all(|id| update(id)));
    // Keys on the dead shard fail.
    assert!(!is_stored(&site, dead_aliases[0]) && !update(&dead_users[0]));

    seawall_drill::block_on(second.start()).unwrap().unwrap();
    eventually("the link is found again", || is_stored(&site, dead_aliases[0]));
    eventually("the object is updated", || update(&dead_users[0]));
}

#[test]
fn shard_locations_persist_and_wrong_database_is_rejected() {
    needs!(POSTGRES);
    let ([_first, second], settings) = two_servers();
    let site = Site::temporary();
    let up = site.start(&up_args(&["registry", "links"], &settings));
    assert_eq!(shorten(&site, "kept"), 201);
    let map = http_get(site.registry, "/v1/kv/seawall/shards/links?raw").json();
    let epochs: Vec<_> = map["shards"].as_array().unwrap().iter().map(|shard| &shard["epoch"]).collect();
    assert_eq!(epochs, [1, 1], "{map}");
    drop(up);

    // Without a registry, the shard map comes from the data directory.
    let up = site.start(&up_args(&["links"], &settings));
    assert!(is_stored(&site, "kept"));
    drop(up);
    let second_only =
        [settings.clone(), vec!["--set".to_owned(), format!("store.url={}", second.url())]].concat();
    let mut up = site.up(&up_args(&["links"], &second_only));
    assert_eq!(up.wait_exit(), Some(1));
    assert!(up.log().contains("links_0 belongs to "), "{}", up.log());
}

#[test]
fn unusable_server_is_reported_in_one_line() {
    needs!(POSTGRES);
    let site = Site::temporary();
    let output = site.run(&["config", "check", "--set", "store.url=postgres://x@db.example/x?service=a"]);
    assert_exit(&output, 78, &["store.url: service: not supported"]);
    let output = site.run(&["config", "check", "--set", "store.connections_max=3"]);
    assert_exit(&output, 78, &["store.connections_max: use 4 or more"]);
    let (_server, setting) = server();
    let mut up = site.up(&["links", "--set", &setting.replace("bench@", "unknown@")]);
    assert_eq!(up.wait_exit(), Some(1));
    assert_contains(
        &up.log(),
        &["cannot use PostgreSQL at 127.0.0.1:", "it rejected the user or the password"],
    );
}

/// Waits until the system at `addr` reports that it is not ready because of `cause`.
fn wait_for_cause(addr: std::net::SocketAddr, cause: &str) {
    eventually("the port is bound", || std::net::TcpStream::connect(addr).is_ok());
    eventually(cause, || {
        let ready = http_get(addr, "/-/ready");
        ready.status == 503 && ready.text().contains(cause)
    });
}

#[test]
fn systems_wait_for_an_absent_database() {
    needs!(POSTGRES);
    let (mut server, setting) = server();
    seawall_drill::block_on(server.crash()).unwrap().unwrap();
    let site = Site::temporary();
    for is_stopped in [true, false] {
        let mut up = site.up(&["--set", &setting]);
        up.wait_ready(&[site.registry, site.admin]);
        for addr in [site.links, site.chat, site.graph, site.feed] {
            wait_for_cause(
                addr,
                &format!("cannot use PostgreSQL at {}/postgres: no response", server.address()),
            );
            assert_eq!(http_get(addr, "/-/healthy").status, 200);
        }
        assert_eq!(shorten(&site, "early"), 503);
        eventually("start-up is reported as complete", || up.output().contains("waiting for its store"));
        if is_stopped {
            up.process.terminate().unwrap();
            assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
            continue;
        }
        seawall_drill::block_on(server.start()).unwrap().unwrap();
        up.wait_ready(&[site.links, site.chat, site.graph, site.feed]);
        assert_eq!(shorten(&site, "early"), 201);
    }
}

#[test]
fn start_is_retried_after_a_query_fails() {
    needs!(POSTGRES);
    let (server, setting) = server();
    let site = Site::temporary();
    drop(site.start(&["links", "--set", &setting]));
    let schema = server.psql(b"SELECT schemaname FROM pg_tables WHERE tablename = 'links'").unwrap();
    let rename =
        |from, to| server.psql(format!("ALTER TABLE {}.{from} RENAME TO {to}", schema.trim()).as_bytes());
    rename("links_secret", "hidden").unwrap();
    let mut up = site.up(&["links", "--set", &setting]);
    eventually("the first start has failed", || up.log().contains("retrying the start"));
    rename("hidden", "links_secret").unwrap();
    up.wait_ready(&[site.links]);
}

#[test]
fn sigterm_stops_a_process_that_waits_for_the_registry() {
    needs!(POSTGRES);
    let (_servers, settings) = two_servers();
    let site = Site::temporary();
    let mut up = site.up(&up_args(&["links"], &settings));
    wait_for_cause(site.links, "starting: ");
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
}

#[test]
fn breakers_close_after_a_database_restart() {
    needs!(POSTGRES);
    let (mut server, setting) = server();
    let site = Site::temporary();
    let _up = site.start(&["links", "graph", "--set", &setting]);
    let graph =
        |method, path: &str, body: &str| request(site.graph, method, path, "localhost", &[], body.as_bytes());
    seawall_drill::block_on(server.crash()).unwrap().unwrap();
    eventually("the links breaker opens", || {
        http_get(site.links, "/unknown").text().contains("store_unavailable")
    });
    eventually("the graph's breaker opens", || {
        graph("GET", "/v1/objects/77", "");
        graph("GET", "/v1/shards", "").json()["shards"][0]["reads"] != "closed"
    });
    seawall_drill::block_on(server.start()).unwrap().unwrap();
    // A breaker that stays open says for how long.
    let is_back = |response: seawall_testkit::http::Response, status| {
        let seconds: u32 = response.header("retry-after").map_or(0, |seconds| seconds.parse().unwrap());
        assert!(seconds <= 5, "{response:?}");
        response.status == status
    };
    eventually("links reads again", || is_back(http_get(site.links, "/unknown"), 404));
    eventually("the graph reads again", || is_back(graph("GET", "/v1/objects/78", ""), 404));
}

#[test]
fn links_without_its_database_is_not_ready_and_marks_cached_redirects() {
    needs!(POSTGRES);
    let (mut server, setting) = server();
    let site = Site::temporary();
    let _up = site.start(&["registry", "balancer", "links", "--set", &setting]);
    site.wait_until_routed();
    let path = format!("/{}", site.shorten("https://example.org/"));
    let follow = |path: &str| request(site.balancer, "GET", path, "links.localhost", &[], b"");
    assert_eq!(follow(&path).header("seawall-stale"), None);
    seawall_drill::block_on(server.crash()).unwrap().unwrap();
    assert_eq!(http_get(site.links, "/uncached").status, 503);
    wait_for_cause(site.links, "cannot reach the store");
    eventually("the balancer has seen it", || {
        http_get(site.admin, "/backends").text().contains("returned 503")
    });
    let stale = follow(&path);
    assert_eq!((stale.status, stale.header("seawall-stale")), (302, Some("true")));
    seawall_drill::block_on(server.start()).unwrap().unwrap();
    eventually("links is ready again", || http_get(site.links, "/-/ready").status == 200);
}

#[test]
fn all_systems_run_through_pgbouncer() {
    needs!(PGBOUNCER);
    let (server, _) = server();
    let pooler = seawall_drill::block_on(PgBouncer::start(&server, &[])).unwrap().unwrap();
    let fixture = FeedFixture::start(&["--set", &format!("store.url={}", pooler.url("postgres"))]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    fixture.post(&ada, "hello");
    eventually("the post is delivered to bob", || fixture.home(&bob) == ["hello"]);
}

#[test]
fn idle_process_holds_few_connections_and_runs_few_transactions() {
    needs!(POSTGRES);
    let (server, _) = server();
    assert_becomes_quiet(&server, &server.url().replace("/postgres", "/idle"));
}

#[test]
fn idle_process_is_as_quiet_through_pgbouncer() {
    needs!(PGBOUNCER);
    let (server, _) = server();
    // By default the pooler keeps the connections of the start-up for ten minutes, and round robin keeps them in use.
    let settings = ["server_round_robin = 0", "server_idle_timeout = 2"];
    let pooler = seawall_drill::block_on(PgBouncer::start(&server, &settings)).unwrap().unwrap();
    assert_becomes_quiet(&server, &pooler.url("idle"));
}

/// Runs all systems on the new database `idle` at `url`, with so many shards that polling each would show.
fn assert_becomes_quiet(server: &Cluster, url: &str) {
    const WINDOW: Duration = Duration::from_secs(5);
    const WINDOWS_MAX: usize = 36;
    // Counted from another database.
    server.psql(b"CREATE DATABASE idle").unwrap();
    let shards = ["links", "chat", "graph", "feed"].map(|system| format!("{system}.shards=8"));
    let settings = shards.into_iter().chain([format!("store.url={url}")]);
    let settings: Vec<String> = settings.flat_map(|setting| ["--set".to_owned(), setting]).collect();
    let _up = Site::temporary().up_all(&up_args(&[], &settings));
    let sample = || -> [f64; 3] {
        let query = b"SELECT extract(epoch FROM now()), xact_commit + xact_rollback, numbackends
                      FROM pg_stat_database WHERE datname = 'idle'";
        let row = server.psql(query).unwrap();
        row.trim().split('|').map(|n| n.parse().unwrap()).collect::<Vec<f64>>().try_into().unwrap()
    };

    // Backends report late, so the first windows still count the start. Jobs that run every 10, 30 or 60 s raise many
    // of the others.
    let mut windows = Vec::new();
    let is_quiet = (0..WINDOWS_MAX).any(|_| {
        let [started, before, _] = sample();
        std::thread::sleep(WINDOW);
        let [ended, after, connections] = sample();
        let rate = (after - before) / (ended - started);
        windows.push((connections, rate));
        connections <= 8.0 && rate <= 10.0
    });
    assert!(is_quiet, "connections and transactions per second: {windows:.1?}");

    // A backend loads this library for its first JIT compilation.
    for pid in server.psql(b"SELECT pid FROM pg_stat_activity WHERE datname = 'idle'").unwrap().lines() {
        let libraries = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        assert!(!libraries.contains("llvmjit"), "the poll of all shards was compiled");
    }
}
