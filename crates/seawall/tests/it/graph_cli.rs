//! Tests each `seawall graph` subcommand, including an audit that must detect an injected fault.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use crate::harness::{
    Site, UpProcess, assert_exit, binary, eventually, http_get, json_lines_of, json_of, piped, request,
    trimmed_stdout,
};

/// A running `seawall up graph`.
struct GraphServer {
    addr: SocketAddr,
    up: UpProcess,
}

impl GraphServer {
    /// Uses two shards, so that some writes cross shards.
    fn start(args: &[&str]) -> GraphServer {
        GraphServer::start_in(&Site::temporary(), args)
    }

    fn start_in(site: &Site, args: &[&str]) -> GraphServer {
        let defaults = ["graph", "--set", "graph.shards=2", "--set", "graph.shed.steps=[{}]"];
        let up = site.start(&[&defaults, args].concat());
        GraphServer { addr: site.graph, up }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(["graph", "--addr", &self.addr.to_string()]).args(args).stdin(Stdio::null());
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    #[track_caller]
    fn run_ok(&self, args: &[&str]) -> String {
        trimmed_stdout(&self.run(args))
    }

    /// Runs a command with `--json` and parses each output line.
    fn json(&self, args: &[&str]) -> Vec<Value> {
        json_lines_of(&self.run(&[&["--json"], args].concat()))
    }

    fn user(&self, name: &str) -> String {
        self.run_ok(&["obj", "add", "user", &format!("name={name}")])
    }

    /// Sums all series whose lines start with `prefix`.
    fn metric(&self, prefix: &str) -> u64 {
        let page = http_get(self.addr, "/metrics").into_text();
        let values =
            page.lines().filter(|line| line.starts_with(prefix)).filter_map(|line| line.rsplit_once(' '));
        values.filter_map(|(_, value)| value.parse::<u64>().ok()).sum()
    }

    fn get(&self, path: &str) -> Value {
        let response = http_get(self.addr, path);
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        response.json()
    }
}

#[test]
fn objects_are_created_read_updated_and_deleted() {
    let graph = GraphServer::start(&[]);
    let add = ["obj", "add", "user", "name=Ada\u{1b}[2J", "created=1766102400", "--key", "k1"];
    let ada = graph.run_ok(&add);
    assert_eq!(graph.run_ok(&add), ada, "the same key creates one object");
    assert_exit(&graph.run(&["obj", "add", "user", "name=Bob", "--key", "k1"]), 1, &[]);
    let near = graph.run_ok(&["obj", "add", "post", "--near", &ada, "text=The gate is closed"]);
    let shard = |id: &str| id.parse::<u64>().unwrap() >> 47;
    assert_eq!(shard(&near), shard(&ada));

    assert_eq!(
        graph.run_ok(&["obj", "get", &ada]),
        format!("{ada}  user v1  created=1766102400  name=Ada\\u{{1b}}[2J")
    );
    assert_eq!(graph.run_ok(&["obj", "update", &ada, "name=Ada", "private=true", "--if-version", "1"]), "2");
    assert_exit(&graph.run(&["obj", "update", &ada, "name=Eve", "--if-version", "1"]), 1, &["has version 2"]);
    assert_eq!(graph.run_ok(&["obj", "update", &ada, "--unset", "created"]), "3");
    let both = graph.json(&["obj", "get", &near, &ada]);
    assert_eq!(both[0]["fields"], json!({"text": "The gate is closed"}));
    assert_eq!(
        both[1],
        json!({"id": ada, "type": "user", "version": 3, "fields": {"name": "Ada", "private": true}})
    );

    assert_eq!(graph.run_ok(&["obj", "delete", &ada]), "deleted");
    assert_eq!(graph.run_ok(&["obj", "delete", &ada]), "not found");
    let gone = assert_exit(&graph.run(&["obj", "get", &ada]), 1, &[]);
    assert_eq!(gone, format!("seawall: object {ada} not found"));
    for (args, code, expected) in [
        (&["obj", "add", "usr"][..], 1, "there is no object type `usr`"),
        (&["obj", "add", "user"], 1, "the field `name` is required"),
        (&["obj", "add", "user", "name=A", "created=soon"], 2, "`created` takes a whole number"),
        (&["obj", "add", "user", "nam=A"], 2, "there is no field `nam`"),
        (&["obj", "add", "user", "name"], 2, "NAME=VALUE"),
        (&["obj", "get", "x"], 2, "an id is a whole number"),
        (&["obj", "update", &ada, "name=A"], 1, "there is no object"),
        (&["obj", "add", "user", "name=A", "--id", &ada], 1, "was used before"),
    ] {
        assert_exit(&graph.run(args), code, &[expected]);
    }
}

#[test]
fn associations_have_inverses_and_list_newest_first() {
    let graph = GraphServer::start(&[]);
    let users: Vec<String> = (0..6).map(|n| graph.user(&format!("u{n}"))).collect();
    let me = &users[0];
    let follow = |other: &str, time: usize, field: &str| {
        graph.run_ok(&["assoc", "add", me, "follows", other, "--time", &time.to_string(), field])
    };
    for (n, other) in users[1..].iter().enumerate() {
        assert_eq!(follow(other, 100 + n, "notify=true"), "added");
    }
    let last = &users[5];
    assert_eq!(follow(last, 104, "notify=false"), "overwritten");
    assert_eq!(graph.run_ok(&["assoc", "count", me, "follows"]), "5");
    assert_eq!(graph.run_ok(&["assoc", "count", last, "followed_by"]), "1");
    let newest = graph.run_ok(&["assoc", "range", me, "follows", "--limit", "2", "--data"]);
    assert_eq!(newest, format!("{last}  104  notify=false\n{}  103  notify=true", users[4]));
    let paged = graph.run_ok(&["assoc", "range", me, "follows", "--limit", "2", "--all"]);
    assert_eq!(paged, graph.run_ok(&["assoc", "range", me, "follows"]));
    let rest = graph.run_ok(&["assoc", "range", me, "follows", "--pos", "4"]);
    assert_eq!(rest, format!("{}  100", users[1]));
    let between = graph.run_ok(&["assoc", "time-range", me, "follows", "--high", "102", "--low", "101"]);
    assert_eq!(between, format!("{}  102\n{}  101", users[3], users[2]));
    let points = graph.json(&["assoc", "get", me, "follows", &users[1], me, last, "--low", "101"]);
    assert_eq!(points, [json!({"id2": last, "time": 104, "fields": {"notify": false}})]);

    assert_eq!(graph.run_ok(&["assoc", "add", me, "friend_requested", last]), "added");
    assert_eq!(graph.run_ok(&["assoc", "retype", me, "friend_requested", last, "friend"]), "changed");
    assert_eq!(graph.run_ok(&["assoc", "retype", me, "friend_requested", last, "friend"]), "not found");
    for (id, atype, count) in [
        (me, "friend", "1"),
        (last, "friend", "1"),
        (me, "friend_requested", "0"),
        (last, "friend_requested_by", "0"),
    ] {
        assert_eq!(graph.run_ok(&["assoc", "count", id, atype]), count, "{id} {atype}");
    }
    assert_eq!(graph.run_ok(&["assoc", "delete", last, "followed_by", me]), "deleted");
    assert_eq!(graph.run_ok(&["assoc", "delete", me, "follows", last]), "not found");
    assert_eq!(graph.run_ok(&["assoc", "count", me, "follows"]), "4");
    for (args, code, expected) in [
        (&["assoc", "count", me, "likes2"][..], 1, "there is no association type `likes2`"),
        (&["assoc", "range", me, "follows", "--limit", "6001"], 1, "use 1 to 6000"),
        (&["assoc", "retype", me, "follows", &users[1], "friend"], 1, "has no field `notify`"),
        (&["assoc", "add", me, "follows", last, "--time", "4294967296"], 2, "--time"),
    ] {
        assert_exit(&graph.run(args), code, &[expected]);
    }
}

#[test]
fn schema_is_shown_checked_and_applied_unless_destructive() {
    let graph = GraphServer::start(&[]);
    let file = graph.up.site.dir.join("graph.toml");
    let path = file.to_str().unwrap();
    let shown = graph.run_ok(&["schema", "show"]);
    assert!(shown.contains("[association.follows]"), "{shown}");
    let recipe = "[object.recipe]\nnumber = 40\nfields.title = { number = 1, type = \"text\" }\n";
    fs::write(&file, format!("{shown}\n{recipe}")).unwrap();
    assert_eq!(graph.run_ok(&["schema", "check", path]), "good");
    assert_eq!(graph.run_ok(&["schema", "apply", path]), "applied");
    assert!(graph.run_ok(&["obj", "add", "recipe", "title=Soup"]).parse::<u64>().is_ok());

    // The original schema lacks `recipe`, so applying it would lose data.
    fs::write(&file, &shown).unwrap();
    for verb in ["check", "apply"] {
        let output = graph.run(&["schema", verb, path]);
        assert_exit(&output, 1, &["object.recipe: removed without being retired"]);
    }
    assert_eq!(graph.run_ok(&["schema", "check", path, "--alone"]), "good");
    fs::write(&file, "[object.a]\nnumber = 0\n[object.B]\nnumber = 1\n").unwrap();
    let problems = assert_exit(&graph.run(&["schema", "check", path]), 1, &["line 2: object.a.number"]);
    assert_eq!(problems.lines().count(), 2, "{problems}");
    let output = graph.run(&["schema", "check", path, "--json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["good"], report["problems"].as_array().unwrap().len()), (&json!(false), 2));
}

#[test]
fn custom_schema_replaces_built_in_on_empty_graph() {
    let graph = GraphServer::start(&[]);
    let file = graph.up.site.dir.join("books.toml");
    let path = file.to_str().unwrap();
    let books = "[object.book]\nnumber = 1\nfields.title = { number = 1, type = \"text\", max = 200 }\n";
    fs::write(&file, books).unwrap();

    // Only a type that has objects blocks the change, and only until they are deleted.
    let ada = graph.user("Ada");
    for verb in ["check", "apply"] {
        let problems = assert_exit(&graph.run(&["schema", verb, path]), 1, &["`user`"]);
        assert_eq!(problems.lines().count(), 1, "{problems}");
    }
    graph.run_ok(&["obj", "delete", &ada]);
    assert_eq!(graph.run_ok(&["schema", "check", path]), "good");
    assert_eq!(graph.run_ok(&["schema", "apply", path]), "applied");
    let book = graph.run_ok(&["obj", "add", "book", "title=Emma"]);
    assert_eq!(graph.json(&["obj", "get", &book])[0]["type"], "book");
}

#[test]
fn ids_in_fields_are_printed_as_strings_on_request() {
    let graph = GraphServer::start(&[]);
    let author = "9007199254740993";
    let field = format!("author={author}");
    graph.run_ok(&["obj", "add", "post", "--id", "5", &field]);
    graph.run_ok(&["assoc", "add", "4", "hides", "5", &field]);
    for read in
        ["obj get 5", "assoc get 4 hides 5", "assoc range 4 hides --data", "assoc time-range 4 hides --data"]
    {
        let mut args: Vec<&str> = read.split(' ').collect();
        assert_eq!(graph.json(&args)[0]["fields"]["author"], 9_007_199_254_740_993_u64, "{read}");
        args.push("--string-ids");
        assert_eq!(graph.json(&args)[0]["fields"]["author"], author, "{read}");
    }
}

#[test]
fn export_round_trips_and_import_is_idempotent() {
    let (from, to) = (GraphServer::start(&[]), GraphServer::start(&[]));
    let users: Vec<String> = (0..30).map(|n| from.user(&format!("u{n}"))).collect();
    for n in 0..29 {
        let time = n.to_string();
        from.run_ok(&["assoc", "add", &users[n], "follows", &users[n + 1], "--time", &time, "notify=true"]);
    }
    from.run_ok(&["assoc", "add", &users[3], "friend", &users[2], "--time", "7"]);
    from.run_ok(&["assoc", "add", &users[3], "friend", &users[3], "--time", "8"]);
    from.run_ok(&["obj", "delete", &users[29]]);
    let file = from.up.site.dir.join("graph.ndjson");
    let path = file.to_str().unwrap();
    let export = from.run(&["export", path]);
    assert_eq!(assert_exit(&export, 0, &[]), "exported 29 objects, 31 associations");
    let text = fs::read_to_string(&file).unwrap();
    assert_eq!(text.lines().count(), 61);
    assert_eq!(text.lines().last(), Some(r#"{"end":{"objects":29,"associations":31}}"#));
    assert_eq!(from.run_ok(&["export"]), text.trim(), "a file or standard output");

    let summary = json!({"objects": 29, "present": 0, "associations": 31, "overwritten": 0, "rejected": 0});
    assert_eq!(to.json(&["import", path])[0], summary);
    // Import again, from standard input.
    let again = piped(&["graph", "--addr", &to.addr.to_string(), "import", "-", "--json"], &text);
    let summary = json!({"objects": 0, "present": 29, "associations": 0, "overwritten": 31, "rejected": 0});
    assert_eq!(json_of(&again), summary);
    assert_eq!(to.run_ok(&["export"]), text.trim(), "the copy equals the original");
    assert_eq!(
        to.run_ok(&["assoc", "range", &users[3], "friend"]),
        format!("{}  8\n{}  7", users[3], users[2])
    );

    // A deleted object is not restored, and each error names its line.
    to.run_ok(&["obj", "delete", &users[0]]);
    let lines: Vec<&str> =
        text.lines().filter(|line| line.contains(&users[0]) && line.contains("object")).collect();
    fs::write(&file, format!("\n{}\n{{\"object\":5}}\nnonsense\n", lines[0])).unwrap();
    let errors = ["line 2: the id", "(id_used)", "line 3: ", "(bad_body)", "line 4: not JSON", "(bad_json)"];
    assert_exit(&to.run(&["import", path]), 1, &errors);
}

/// The import is first rejected whole, while no permit is free, then line by line, while the shards are
/// read-only.
#[test]
fn import_retries_temporary_rejections_and_loses_nothing() {
    let graph = GraphServer::start(&["--set", "graph.in_flight_max=1", "--set", "graph.deadline=60s"]);
    let id = |n: u64| (n << 47) + 1;
    let user = |n| json!({"object": {"id": id(n).to_string(), "type": "user", "fields": {"name": "x"}}});
    let mut text: String = (1..=40).map(|n| format!("{}\n", user(n))).collect();
    for n in 1..40 {
        let (id1, id2) = (id(n).to_string(), id(n + 1).to_string());
        let line = json!({"association": {"id1": id1, "type": "follows", "id2": id2, "time": n}});
        text.push_str(&format!("{line}\n"));
    }
    let file = graph.up.site.dir.join("graph.ndjson");
    fs::write(&file, &text).unwrap();
    let pin_level = |level: &str| {
        for shard in 0..2 {
            let (path, body) = (format!("/v1/shards/{shard}/ladder"), format!(r#"{{"level":{level}}}"#));
            eventually("the only permit is free", || {
                request(graph.addr, "PUT", &path, "x", &["Content-Type: application/json"], body.as_bytes())
                    .status
                    == 200
            });
        }
    };
    pin_level("3");

    // The interim response shows that this request holds the permit. Polling before it could take the permit first.
    let head = b"POST /v1/import HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n";
    let mut other = None;
    eventually("another import is admitted", || {
        let stream = other.insert(TcpStream::connect(graph.addr).unwrap());
        stream.write_all(head).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        &status == b"HTTP/1.1 100"
    });
    eventually("the only permit is taken", || http_get(graph.addr, "/v1/schema").status == 503);
    let rejected_before = graph.metric("seawall_graph_requests_refused_total{");
    let mut import = graph.command(&["import", file.to_str().unwrap(), "--json"]);
    let import = import.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the whole request is rejected", || {
        graph.metric("seawall_graph_requests_refused_total{") > rejected_before
    });
    drop(other);
    let unavailable_writes = "seawall_graph_writes_total{outcome=\"unavailable\"}";
    eventually("all lines are rejected", || graph.metric(unavailable_writes) >= 79);
    pin_level("null");

    let summary = json!({"objects": 40, "present": 0, "associations": 39, "overwritten": 0, "rejected": 0});
    assert_eq!(json_of(&import.wait_with_output().unwrap()), summary);
    let mut export: Vec<String> = graph.run_ok(&["export"]).lines().map(str::to_owned).collect();
    assert_eq!(export.pop().unwrap(), r#"{"end":{"objects":40,"associations":39}}"#);
    let mut expected: Vec<&str> = text.lines().collect();
    export.sort_unstable();
    expected.sort_unstable();
    let read = |line: &str| serde_json::from_str::<Value>(line).unwrap();
    assert!(export.iter().map(|line| read(line)).eq(expected.into_iter().map(read)), "{export:#?}");
}

/// The IPv4-mapped form of 127.0.0.1 is not classified as loopback, so the graph counts as exposed.
#[test]
fn exposed_graph_requires_token_for_writes() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let tokens = file("tokens", "an-old-token\na-new-token\n");
    let mut site = Site::new(dir.path());
    site.graph = SocketAddr::from((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), site.graph.port()));
    let exposure = format!("exposure.token_file={tokens}");
    let graph = GraphServer::start_in(&site, &["--set", "exposure.insecure=true", "--set", &exposure]);

    let add = ["obj", "add", "user", "name=Ada"];
    let add_with_token = |token: &str| graph.run(&[&["--token-file", token], &add[..]].concat());
    for rejected in [graph.run(&add), add_with_token(&file("wrong", "a-new-toke\n"))] {
        assert_exit(&rejected, 1, &["(401)"]);
    }
    let valid = file("ours", "\n  a-new-token  \n");
    let ada = trimmed_stdout(&add_with_token(&valid));
    assert!(graph.run_ok(&["--token-file", &valid, "obj", "get", &ada]).contains("name=Ada"));
    assert_exit(&add_with_token(&file("empty", "\n")), 1, &["contains no valid token"]);
    assert_exit(&add_with_token("/nowhere"), 1, &["cannot read /nowhere"]);
}

/// Updates objects and lists, and reads them to keep them cached, until `stop` is set.
fn keep_busy(graph: &GraphServer, stop: &AtomicBool) {
    let call = |method: &str, path: &str, body: &str| {
        let response =
            request(graph.addr, method, path, "x", &["Content-Type: application/json"], body.as_bytes());
        assert!((200..300).contains(&response.status), "{method} {path}: {}", response.text());
        response.json()
    };
    let create = || call("POST", "/v1/objects", r#"{"type":"user","fields":{"name":"x"}}"#);
    let ids: Vec<String> = (0..24).map(|_| create()["id"].as_str().unwrap().to_owned()).collect();
    let mut round = 0;
    while !stop.load(Ordering::Acquire) {
        round += 1;
        for (n, id) in ids.iter().enumerate() {
            let other = &ids[(n + round) % ids.len()];
            call("GET", &format!("/v1/objects/{id}"), "");
            call("GET", &format!("/v1/assocs/{id}/likes"), "");
            call("PATCH", &format!("/v1/objects/{id}"), &format!(r#"{{"set":{{"created":{round}}}}}"#));
            call("PUT", &format!("/v1/assocs/{id}/likes/{other}"), "");
        }
    }
}

fn audit(graph: &GraphServer) -> (Option<i32>, Value) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| keep_busy(graph, &stop));
        eventually("something changes", || graph.get("/v1/changes?shard=0&after=0")["changes"] != json!([]));
        let output = graph.run(&["audit", "--seconds", "3", "--sample", "200", "--json"]);
        stop.store(true, Ordering::Release);
        let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        (output.status.code(), report)
    })
}

#[test]
fn audit_passes_when_caches_get_every_invalidation() {
    let graph = GraphServer::start(&[]);
    let (code, report) = audit(&graph);
    assert_eq!(code, Some(0), "{report:#}");
    assert!(report["changes"].as_u64() > Some(20) && report["sampled"].as_u64() > Some(20), "{report:#}");
    let verdict = &report["verdicts"][1];
    assert_eq!((&verdict["after_seconds"], &verdict["inconsistent"]), (&json!(10), &json!(0)), "{report:#}");
    assert!(verdict["checked"].as_u64() > Some(20) && verdict["nines"].as_f64() > Some(0.5), "{report:#}");
    // An audit of an idle graph reports that it had nothing to check.
    let idle = graph.run_ok(&["audit", "--seconds", "1"]);
    assert!(idle.contains("no changes occurred") && idle.contains("too few samples"), "{idle}");
}

#[test]
fn audit_detects_injected_dropped_invalidations() {
    let graph = GraphServer::start(&["--failpoint", "drop-invalidation"]);
    let (code, report) = audit(&graph);
    assert_eq!(code, Some(3), "{report:#}");
    let inconsistent_in = |tier: &str| {
        let checks = report["looks"].as_array().unwrap().iter().filter(|check| check["place"] == tier);
        checks.map(|check| check["inconsistent"].as_u64().unwrap()).sum::<u64>()
    };
    assert!(
        inconsistent_in("follower") > 0 && inconsistent_in("leader") == 0 && inconsistent_in("source") == 0,
        "{report:#}"
    );
    let found = report["found"][0].as_str().unwrap();
    assert!(found.starts_with("follower has version ") && found.contains(" was committed "), "{found}");
}
