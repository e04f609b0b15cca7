//! The same systems with their data on PostgreSQL, in one database or several: one key of the configuration, and nothing
//! else changes.

use std::path::Path;

use seawall_policy::placement::ranges::Ranges;
use seawall_store::hk;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::chat_server::Chat;
use crate::feed::Town;
use crate::fleet::{Site, eventually, request, seawall};

/// A server, and the setting that uses it.
fn server() -> (Cluster, String) {
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let setting = format!("store.url={}", server.url());
    (server, setting)
}

/// Two servers, and the settings that give each system a shard on either.
fn two_servers() -> ([Cluster; 2], Vec<String>) {
    let servers = [server().0, server().0];
    let urls = servers.each_ref().map(Cluster::url);
    let shards = ["links", "chat", "graph", "feed"].map(|system| format!("{system}.shards=2"));
    let settings = [format!("store.url={}", json!(urls))].into_iter().chain(shards);
    (servers, settings.flat_map(|setting| ["--set".to_owned(), setting]).collect())
}

/// Systems, and settings as somebody made them.
fn with<'a>(systems: &[&'a str], settings: &'a [String]) -> Vec<&'a str> {
    systems.iter().copied().chain(settings.iter().map(String::as_str)).collect()
}

fn databases(folder: &Path) -> Vec<String> {
    let files = std::fs::read_dir(folder.join("data")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".db")).collect()
}

#[test]
fn a_link_on_postgresql_outlives_a_kill_and_the_data_folder() {
    let (_server, setting) = server();
    let mut links = Vec::new();
    for round in 0..3 {
        // A new folder each time: another machine would have one too.
        let folder = tempfile::tempdir().unwrap();
        let site = Site::new(folder.path());
        let mut up = site.up(&["links", "--set", &setting]);
        up.ready(&[site.links]);
        let url = format!("https://example.com/{round}");
        let body = json!({ "url": url }).to_string();
        let json = ["Content-Type: application/json"];
        let made = request(site.links, "POST", "/api/v1/links", "localhost", &json, body.as_bytes());
        assert_eq!(made.status, 201, "{}", made.text());
        links.push((made.json()["code"].as_str().unwrap().to_owned(), url));
        for (code, url) in &links {
            let answer = request(site.links, "GET", &format!("/{code}"), "localhost", &[], b"");
            assert_eq!((answer.status, answer.header("location")), (302, Some(url.as_str())));
        }
        up.process.kill().unwrap();
        assert_eq!(databases(folder.path()), [""; 0]);
    }
}

#[test]
fn graph_and_feed_run_on_two_databases() {
    let (_servers, settings) = two_servers();
    let folder = tempfile::tempdir().unwrap();
    let town = Town::start(folder.path(), &with(&[], &settings));
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    town.follow(&bob, &ada);
    town.post(&ada, "hello");
    eventually("the post is brought to bob's feed", || town.home(&bob) == ["hello"]);
    let notices = || town.does(&ada, "GET", "/notices", &Value::Null)["items"].as_array().unwrap().len();
    eventually("ada is told who follows her", || notices() == 1);

    // Beyond the cached head of a list, a range of times is read from the database.
    let graph = |method, path: &str, body: &str| {
        request(town.site.graph, method, path, "localhost", &[], body.as_bytes()).json()
    };
    let edge =
        |n| json!({"association": {"id1": 1, "type": "mutes", "id2": 200 - n, "time": n / 3, "micros": n}});
    let lines: String = (0..150).map(|n| format!("{}\n", edge(n))).collect();
    assert_eq!(graph("POST", "/v1/import", &lines)["associations"], 150);
    let oldest = graph("GET", "/v1/assocs/1/mutes?high=0&consistency=critical", "");
    assert_eq!([0, 1, 2].map(|n| &oldest["associations"][n]["id2"]), ["198", "199", "200"]);
    assert_eq!(graph("GET", "/v1/schema/usage", "")["objects"], json!([1, 2]));
    assert_eq!(databases(folder.path()), [""; 0]);
}

#[test]
fn chat_runs_on_two_databases() {
    let (_servers, settings) = two_servers();
    let folder = tempfile::tempdir().unwrap();
    let chat = Chat::start_with(folder.path(), &with(&["registry"], &settings));
    let ann = chat.user("ann");
    let (_, channel) = chat.guild("town", "ann");
    for text in ["one", "two"] {
        chat.json(Some(&ann), &["send", &channel, text]);
    }
    let (path, token) = (format!("/api/v10/channels/{channel}/messages"), format!("Authorization: {ann}"));
    let history = request(chat.addr, "GET", &path, "localhost", &[&token], b"").json();
    let said: Vec<&str> =
        history.as_array().unwrap().iter().map(|message| message["content"].as_str().unwrap()).collect();
    assert_eq!(said, ["two", "one"]);
    assert_eq!(databases(folder.path()), [""; 0]);
}

/// A link with this alias; the answer's status.
fn shorten(site: &Site, alias: &str) -> u16 {
    let body = json!({ "url": "https://example.com/", "alias": alias }).to_string();
    request(
        site.links,
        "POST",
        "/api/v1/links",
        "localhost",
        &["Content-Type: application/json"],
        body.as_bytes(),
    )
    .status
}

/// What the store says of a link, and not a memory of it.
fn is_kept(site: &Site, alias: &str) -> bool {
    request(site.links, "GET", &format!("/api/v1/links/{alias}"), "localhost", &[], b"").status == 200
}

#[test]
fn when_one_of_two_databases_is_killed_the_keys_of_the_other_go_on() {
    let ([_first, mut second], settings) = two_servers();
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    let mut up = site.up(&with(&["registry", "links", "graph"], &settings));
    up.ready(&[site.registry, site.links, site.graph]);
    let shard_of = |key: &[u8]| Ranges::even(2).shard_of(hk(key));

    let aliases: Vec<String> = (0..20).map(|n| format!("alias-{n}")).collect();
    let (here, there): (Vec<&String>, Vec<&String>) =
        aliases.iter().partition(|alias| shard_of(alias.as_bytes()) == 0);
    assert!(aliases[..10].iter().all(|alias| shorten(&site, alias) == 201));
    let graph = |args: &[&str]| {
        let told = seawall(&[&["graph", "--server", &site.graph.to_string()], args].concat());
        told.status.success().then(|| String::from_utf8(told.stdout).unwrap().trim().to_owned())
    };
    let users = (0..12).map(|n| graph(&["obj", "add", "user", &format!("name=u{n}")]).unwrap());
    let (near, far): (Vec<_>, Vec<_>) =
        users.partition(|id| shard_of(&((id.parse::<u64>().unwrap() >> 47) as u16).to_be_bytes()) == 0);

    seawall_drill::block_on(second.crash()).unwrap().unwrap();
    let (old, new): (Vec<&String>, Vec<&String>) =
        here.into_iter().partition(|alias| aliases[..10].contains(alias));
    assert!(!old.is_empty() && old.iter().all(|alias| is_kept(&site, alias)));
    assert!(!new.is_empty() && new.iter().all(|alias| shorten(&site, alias) == 201));
    assert!(!near.is_empty() && near.iter().all(|id| graph(&["obj", "update", id, "name=v"]).is_some()));
    // What is lost is lost to whoever asks for it, once each: more, and it would be left alone for a minute.
    assert!(!is_kept(&site, there[0]) && graph(&["obj", "update", &far[0], "name=v"]).is_none());

    seawall_drill::block_on(second.start()).unwrap().unwrap();
    eventually("the link is found again", || is_kept(&site, there[0]));
    eventually("the object is changed", || graph(&["obj", "update", &far[0], "name=v"]).is_some());
}

#[test]
fn where_shards_are_is_remembered_and_no_other_database_is_taken_for_theirs() {
    let ([_first, second], settings) = two_servers();
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    let mut up = site.up(&with(&["registry", "links"], &settings));
    up.ready(&[site.links]);
    assert_eq!(shorten(&site, "kept"), 201);
    let map = request(site.registry, "GET", "/v1/kv/seawall/shards/links?raw", "x", &[], b"").json();
    let epochs: Vec<_> = map["shards"].as_array().unwrap().iter().map(|shard| &shard["epoch"]).collect();
    assert_eq!(epochs, [1, 1], "{map}");
    drop(up);

    // No registry now: the data folder remembers.
    let mut up = site.up(&with(&["links"], &settings));
    up.ready(&[site.links]);
    assert!(is_kept(&site, "kept"));
    drop(up);
    let only = [settings.clone(), vec!["--set".to_owned(), format!("store.url={}", second.url())]].concat();
    let mut up = site.up(&with(&["links"], &only));
    assert_eq!(up.ended(), Some(1));
    assert!(up.log().contains("links_0 belongs to "), "{}", up.log());
}

#[test]
fn a_server_that_cannot_be_used_is_one_clear_line() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    let output = site.run(&["config", "check", "--set", "store.url=postgres://x@db.example/x"]);
    assert_eq!(output.status.code(), Some(78));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        said.contains("store.url: db.example is another machine and nothing would be encrypted"),
        "{said}"
    );
    let mut up = site.up(&["links", "--set", "store.url=postgres://x@127.0.0.1:1/x"]);
    assert_eq!(up.ended(), Some(1));
    assert!(up.log().contains("cannot use PostgreSQL at 127.0.0.1:1/x: no answer"), "{}", up.log());
}
