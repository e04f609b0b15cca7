//! Damage, coverage and the isolation of a copy.

use std::fs::{self, File};
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use super::fixture::{DAY_MINUTES, Fixture, assert_refused, text_of};
use super::items::{FEED_USER, Kind, call, field, ok};
use crate::compat::log_in;
use crate::harness::{Site, assert_contains, binary, eventually, http_get, json_of, seawall, stdout_of};

#[test]
fn fixture_fills_every_table_and_restores_whole() {
    let mut fixture = Fixture::new();
    fixture.wait_until_archived();
    fixture.stop();
    assert_eq!(fixture.unfilled_tables(), [""; 0], "add rows in `Fixture::fill`");

    fixture.rename("data", "old");
    stdout_of(&fixture.run_on_data(&["restore"]));
    let diff = Command::new("diff")
        .args(["-rq", "-x", "lock", "old/balancer", "data/balancer"])
        .current_dir(&fixture.site.dir)
        .output();
    stdout_of(&diff.unwrap());
    fixture.start(&[]);
    eventually("the search index is rebuilt", || {
        !fixture.sample.differences().iter().any(|difference| difference.contains("/search"))
    });
    assert_eq!(fixture.sample.differences(), [""; 0]);

    // The negative control: the comparison with the model notices the loss of each kind of item.
    fixture.assert_equals_model();
    for item in &fixture.items {
        ok(item.delete(&fixture.site, ""));
    }
    assert_eq!(fixture.observe(&fixture.site, ""), [].into());
}

#[test]
fn deleted_shard_is_reported_and_a_refused_start_takes_no_backup() {
    let site = Site::temporary();
    let url = format!("--set=backup.url={}", site.dir.join("backups").display());
    let count_series = || fs::read_dir(site.dir.join("backups/data/archive")).map_or(0, Iterator::count);
    let up = site.start(&["links", &url]);
    eventually("it archives", || count_series() > 0);

    fs::remove_file(site.dir.join("data/links-0.db")).unwrap();
    eventually("the loss is logged", || up.log().contains("links-0.db is missing"));
    drop(up);

    let claim = || fs::read(site.dir.join("backups/data/claim.json")).unwrap();
    let before = claim();
    let mut refused = site.up(&["links", &url]);
    assert_eq!(refused.wait_exit(), Some(1));
    assert_contains(&refused.log(), &["links-0.db is missing"]);
    assert_eq!(claim(), before);
}

#[test]
fn opened_copy_keeps_expired_messages_and_contacts_nothing() {
    needs!(FAKETIME, REDIS);
    let mut fixture = Fixture::new();

    // The policy is set shortly before the messages expire. After a longer gap, any process would wait before deleting.
    fixture.stop();
    fixture.clock_minutes = DAY_MINUTES - 40;
    fixture.start(&[]);
    let retention = format!("/api/admin/guilds/{}/retention", fixture.author.guild);
    ok(call(fixture.site.chat, "PUT", &retention, "", &json!({"days": 1})));
    let service =
        json!({"Name": "shop", "Check": {"HTTP": fixture.receiver.url("/health"), "Interval": "1s"}});
    ok(call(fixture.site.registry, "PUT", "/v1/agent/service/register", "", &service));
    fixture.wait_until_archived();
    fixture.stop();

    // The copy gets the original's configuration, with these addresses.
    let Site { registry, links, chat, graph, graph_resp, feed, feed_ranker, .. } = fixture.site;
    let original = [registry, links, chat, graph, graph_resp, feed, feed_ranker];
    let listeners = original.map(|addr| TcpListener::bind(addr).unwrap());
    let backups = fixture.path("backups");
    let list = || stdout_of(&Command::new("find").args([&backups, "-printf", "%p %T@\n"]).output().unwrap());
    let stored = list();
    let requests = fixture.receiver.requests().len();

    fixture.clock_minutes = DAY_MINUTES + 40;
    let mut copy = fixture.open(&[
        &format!("--set=links.redis.url=redis://{links}"),
        &format!("--set=store.url=postgres://seawall@{links}/live"),
        &format!("--set=tracing.endpoint=http://{links}"),
        &format!("--set=chat.files.url={backups}/files"),
    ]);
    copy.up.process.hang_up().unwrap();
    let site = &copy.up.site;

    for (addr, name) in [(site.chat, "quillon"), (site.feed, "zephyrine")] {
        assert_eq!(log_in(addr, name, "seven herons at low tide").as_deref(), Some(name));
        assert_eq!(log_in(addr, name, "not the password"), None);
    }
    for (addr, path) in [
        (site.registry, "/v1/kv/app/limit"),
        (site.links, "/api/v1/links/counted/stats"),
        (site.chat, "/api/admin/users"),
        (site.graph, "/v1/schema"),
    ] {
        assert!(matches!(http_get(addr, path).status, 401 | 403), "{path}");
        ok(call(addr, "GET", path, &copy.operator, &Value::Null));
    }
    let table: Value = serde_json::from_str(copy.up.output().lines().nth(1).unwrap()).unwrap();
    for row in table["ready"].as_array().unwrap() {
        let hint = field(row, "try");
        if hint.starts_with("open ") {
            assert!(http_get(field(row, "address").parse().unwrap(), "/").status < 400, "{hint}");
        } else {
            let script = format!("seawall() {{ \"$0\" \"$@\"; }}; {hint}");
            let output = stdout_of(&Command::new("sh").args(["-c", &script]).arg(binary()).output().unwrap());
            assert!(!hint.ends_with("PING") || output.trim() == "PONG", "{hint}: {output}");
        }
    }
    let private = "/api/v10/channels/1587591984606875649/messages";
    assert_eq!(call(site.chat, "GET", private, &fixture.author.token, &Value::Null).status, 404);
    assert_contains(call(site.feed, "GET", "/api/v1/home", FEED_USER, &Value::Null).text(), &["item00"]);

    let token = copy.operator.trim_start_matches("Bearer ");
    assert_contains(
        &resp(site.graph_resp, &format!("AUTH {token}\r\nOBJ.DELETE 1\r\nQUIT\r\n")),
        &["-READONLY"],
    );
    assert_eq!(fixture.observe(site, &copy.operator), fixture.model);
    copy.close();

    assert_eq!(fixture.receiver.requests().len(), requests);
    assert_eq!(list(), stored);
    for listener in listeners {
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "the copy has connected to {listener:?}");
    }

    // The negative control: an ordinary start does both.
    fixture.start(&[]);
    eventually("the service is checked", || fixture.receiver.requests().len() > requests);
    let messages = format!("/api/v10/channels/{}/messages", fixture.author.channel);
    eventually("the message expires", || {
        ok(call(chat, "GET", &messages, &fixture.author.token, &Value::Null)) == json!([])
    });
}

fn resp(addr: SocketAddr, commands: &str) -> String {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.write_all(commands.as_bytes()).unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn corrupt_shard_fails_every_check_and_blocks_no_other_system() {
    let mut fixture = Fixture::new();
    let sound = field(&json_of(&fixture.run_on_data(&["backup", "run", "--json"])), "id");
    fixture.write(Kind::Link);
    fixture.stop();

    // Opening the shard empties its write-ahead log.
    fixture.tables("data");
    let shard = File::options().write(true).open(fixture.path("data/chat-0.db")).unwrap();
    shard.write_all_at(&[0; 4096], 20 * 4096).unwrap();
    assert_refused(&fixture.run_on_data(&["backup", "run"]), "chat-0.db is corrupt");
    assert_refused(&fixture.run(&["backup", "verify"]), "chat-0.db is corrupt");
    let args = ["up", "registry", "--data", &fixture.path("data"), "--set=backup.verify_every=1h"];
    let up = fixture.spawn(&fixture.site, &args);
    fixture.wait_for_status("the last test restore failed");
    drop(up);

    fixture.rename("data", "old");
    let output = fixture.run_on_data(&["restore"]);
    assert_refused(&output, "--only chat");
    assert!(!text_of(&output).contains("from a backup"), "{output:?}");
    assert_refused(&fixture.run_on_data(&["up"]), "chat was not restored");
    assert_refused(&fixture.run_on_data(&["restore", "--only", "chat"]), "chat-0.db is corrupt");

    stdout_of(&fixture.run_on_data(&["restore", "--only", "chat", "--snapshot", &sound]));
    fixture.start(&[]);
    fixture.assert_equals_model();
    fixture.wait_until_archived();
    stdout_of(&fixture.run(&["backup", "verify"]));
}

#[test]
fn systems_that_are_left_out_or_lost_are_never_taken_for_empty() {
    let mut fixture = Fixture::new();
    fixture.wait_until_archived();
    fixture.stop();

    let foreign = Site::temporary();
    drop(foreign.start(&["links"]));
    let foreign = foreign.dir.join("data").display().to_string();
    assert_refused(&fixture.run(&["restore", "--only", "links", "--data", &foreign]), "another installation");

    fixture.rename("data", "old");
    stdout_of(&fixture.run_on_data(&["restore", "--only", "links"]));
    assert!(!Path::new(&fixture.path("data/chat-0.db")).exists());
    assert_refused(&fixture.run_on_data(&["up", "registry"]), "registry was not restored");

    fs::remove_file(fixture.path("data/links-0.db")).unwrap();
    assert_refused(&fixture.run_on_data(&["backup", "run"]), "links: its shards are missing");
    let verified = fixture.run(&["backup", "verify"]);
    assert_refused(&verified, "links cannot be restored: its shards are missing");
    assert_refused(&verified, "chat cannot be restored: an earlier restore left it out");
}

#[test]
fn backup_after_a_move_restores_and_says_what_it_lacks() {
    needs!(POSTGRES);
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let mut fixture = Fixture::new();
    let from = format!("sqlite://{}", fixture.path("data"));
    for step in [None, Some("--complete")] {
        stdout_of(&seawall(
            &[&["store", "move", "--from", &from, "--to", &server.url()], step.as_slice()].concat(),
        ));
        assert_refused(&fixture.run_on_data(&["backup", "run"]), "PostgreSQL is not included");
        fixture.wait_until_archived();
        assert_refused(&fixture.run(&["backup", "verify"]), "PostgreSQL is not included");
        stdout_of(&fixture.run(&["backup", "verify", "--only", "data"]));
        fixture.wait_for_status("in no backup");

        let copy = fixture.open(&[]);
        assert_eq!(Vec::from_iter(&copy.systems), ["registry"]);
        copy.close();
    }

    fixture.stop();
    fixture.rename("data", "old");
    assert_refused(&fixture.run_on_data(&["restore", "--only", "chat"]), "--pgdata");
    assert_contains(&stdout_of(&fixture.run_on_data(&["restore"])), &["does not include PostgreSQL"]);
    fixture.start(&[&format!("--set=store.url={}", server.url())]);
    fixture.assert_equals_model();
}

#[test]
fn restore_takes_over_from_a_running_original_only_when_told() {
    let fixture = Fixture::new();
    fixture.wait_until_archived();

    let waiting = fixture.path("waiting");
    stdout_of(&fixture.run(&["restore", "--data", &waiting]));
    assert_refused(&fixture.run(&["backup", "run", "--data", &waiting]), "take-over");

    let successor = fixture.path("successor");
    stdout_of(&fixture.run(&["restore", "--data", &successor, "--take-over"]));
    stdout_of(&fixture.run(&["backup", "run", "--data", &successor]));
    assert_refused(&fixture.run_on_data(&["backup", "run"]), "later generation");
}
