//! Runs the systems on PostgreSQL, with one database or several. Only `store.url` and the shard counts differ
//! from SQLite.

use std::path::Path;

use seawall_policy::placement::ranges::Ranges;
use seawall_store::hk;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::json;

use crate::chat_server::ChatServer;
use crate::feed::FeedFixture;
use crate::harness::{Site, assert_exit, create_link, eventually, http_get, request, seawall};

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
    let users = (0..12).map(|n| graph(&["obj", "add", "user", &format!("name=u{n}")]).unwrap());
    let (live_users, dead_users): (Vec<_>, Vec<_>) =
        users.partition(|id| shard_of(&((id.parse::<u64>().unwrap() >> 47) as u16).to_be_bytes()) == 0);

    seawall_drill::block_on(second.crash()).unwrap().unwrap();
    let (old, new): (Vec<&String>, Vec<&String>) =
        live_aliases.into_iter().partition(|alias| aliases[..10].contains(alias));
    assert!(!old.is_empty() && old.iter().all(|alias| is_stored(&site, alias)));
    assert!(!new.is_empty() && new.iter().all(|alias| shorten(&site, alias) == 201));
    let update = |id: &str| graph(&["obj", "update", id, "name=v"]).is_some();
    assert!(!live_users.is_empty() && live_users.iter().all(|id| update(id)));
    // Keys on the dead shard fail. Request each only once: more failures would open the breaker for a minute.
    assert!(!is_stored(&site, dead_aliases[0]) && !update(&dead_users[0]));

    seawall_drill::block_on(second.start()).unwrap().unwrap();
    eventually("the link is found again", || is_stored(&site, dead_aliases[0]));
    eventually("the object is updated", || update(&dead_users[0]));
}

#[test]
fn shard_locations_persist_and_wrong_database_is_rejected() {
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
    let site = Site::temporary();
    let output = site.run(&["config", "check", "--set", "store.url=postgres://x@db.example/x?service=a"]);
    assert_exit(&output, 78, &["store.url: service: not supported"]);
    let mut up = site.up(&["links", "--set", "store.url=postgres://x@127.0.0.1:1/x"]);
    assert_eq!(up.wait_exit(), Some(1));
    assert!(up.log().contains("cannot use PostgreSQL at 127.0.0.1:1/x: no response"), "{}", up.log());
}
