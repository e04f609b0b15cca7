//! Tests of the HTTP API over a socket: responses, errors, and that invalid requests write nothing.

use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

use seawall_graph::Config;
use seawall_testkit::http::request;
use serde_json::{Value, json};
use tempfile::tempdir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{Process, TIMEOUT, config};

struct TestResponse {
    status: u16,
    head: String,
    text: String,
}

impl TestResponse {
    fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| {
            let (found, value) = line.split_once(": ")?;
            found.eq_ignore_ascii_case(name).then_some(value)
        })
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("{}\n{}", self.head, self.text))
    }

    fn code(&self) -> (u16, String) {
        (self.status, self.json()["error"]["code"].as_str().unwrap_or_default().to_owned())
    }
}

/// Sends one HTTP/1.0 request, so the response is not chunked.
async fn call(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> TestResponse {
    let mut request = format!("{method} {path} HTTP/1.0\r\nHost: x\r\nContent-Length: {}\r\n", body.len());
    for (name, value) in headers {
        write!(request, "{name}: {value}\r\n").unwrap();
    }
    write!(request, "\r\n{body}").unwrap();
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        // A server that rejects the request early may close before reading all of it.
        let _ = stream.write_all(request.as_bytes()).await;
        let mut bytes = Vec::new();
        let _ = stream.read_to_end(&mut bytes).await;
        String::from_utf8(bytes).unwrap()
    };
    let raw = tokio::time::timeout(TIMEOUT, exchange).await.expect("the server hangs");
    let (head, text) = raw.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {raw:?}"));
    let status = head.split(' ').nth(1).and_then(|s| s.parse().ok()).unwrap_or(0);
    TestResponse { status, head: head.to_owned(), text: text.to_owned() }
}

async fn add(p: &Process, body: Value) -> String {
    let (status, created) = p.request("POST", "/v1/objects", &body.to_string()).await;
    assert_eq!(status, 201, "{created}");
    created["id"].as_str().unwrap().to_owned()
}

async fn user(p: &Process, name: &str) -> String {
    add(p, json!({"type": "user", "fields": {"name": name}})).await
}

#[tokio::test]
async fn invalid_requests_are_rejected_and_write_nothing() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(2), dir.path()).await;
    let ann = user(&p, "ann").await;
    let before = [
        p.request("GET", "/v1/changes?shard=0", "").await.1,
        p.request("GET", "/v1/changes?shard=1", "").await.1,
    ];
    let object = format!("/v1/objects/{ann}");
    let list = format!("/v1/assocs/{ann}/follows");
    let edge = format!("{list}/77");
    let long = format!(r#"{{"type":"user","fields":{{"name":"{}"}}}}"#, "x".repeat(101));
    let large = format!(r#"{{"type":"post","fields":{{"text":"{}"}}}}"#, "x".repeat(2 << 20));
    let full = format!(r#"{{"fields":{{"text":"{}"}}}}"#, "x".repeat(2001));
    let many = format!(r#"{{"ids":[{}]}}"#, vec!["5"; 10_001].join(","));
    let lists = many.replace("{", r#"{"type":"likes","#);
    let misspelled = r#"{"type":"liks","ids":[5]}"#;
    let set_and_unset = r#"{"set":{"about":"a"},"unset":["about"]}"#;
    let many_id2s = format!("{list}/{}", vec!["5"; 1001].join(","));
    for (method, path, body, status, code, expected) in [
        ("POST", "/v1/objects", "nonsense", 400, "bad_json", "not JSON"),
        ("POST", "/v1/objects", r#"{"type":"user","color":1}"#, 400, "bad_body", "`color`"),
        ("POST", "/v1/objects", r#"{"type":"usr"}"#, 400, "invalid", "known types: user, post"),
        ("POST", "/v1/objects", r#"{"type":"user"}"#, 400, "invalid", "`name` is required"),
        ("POST", "/v1/objects", r#"{"type":"user","fields":{"name":5}}"#, 400, "invalid", "takes text"),
        ("POST", "/v1/objects", r#"{"type":"user","fields":{"name":null}}"#, 400, "invalid", "takes text"),
        ("POST", "/v1/objects", &long, 400, "invalid", "at most 100 characters, not 101"),
        ("POST", "/v1/objects", &large, 413, "body_too_large", "1048576"),
        ("POST", "/v1/objects", r#"{"type":"page","id":0}"#, 400, "bad_body", "an id is"),
        ("POST", "/v1/objects", r#"{"type":"post","id":5,"near":6}"#, 400, "invalid", "send only one"),
        ("POST", "/v1/objects/get", &many, 400, "invalid", "at most 10000, not 10001"),
        ("POST", "/v1/assocs/counts", &many, 400, "bad_body", "`type`"),
        ("POST", "/v1/assocs/counts", misspelled, 400, "invalid", "no association type `liks`"),
        ("POST", "/v1/assocs/counts", &lists, 400, "invalid", "at most 10000, not 10001"),
        ("GET", "/v1/objects/07", "", 400, "bad_id", "\"07\""),
        ("GET", "/v1/objects/7", "", 404, "no_object", "no object 7"),
        ("GET", &format!("{object}?consistency=some"), "", 400, "bad_query", "critical"),
        ("GET", &format!("{object}?fresh=1"), "", 400, "bad_query", "fresh"),
        ("PATCH", "/v1/objects/7", "{}", 404, "no_object", "no object 7"),
        ("PATCH", &object, r#"{"unset":["name"]}"#, 400, "invalid", "required"),
        ("PATCH", &object, set_and_unset, 400, "invalid", "both set and unset"),
        ("PATCH", &object, r#"{"set":{"about":"a"},"if_version":9}"#, 409, "changed", "has version 1"),
        ("GET", &format!("{list}?limit=0"), "", 400, "invalid", "1 to 6000"),
        ("GET", &format!("{list}?limit=6001"), "", 400, "invalid", "1 to 6000"),
        ("GET", &format!("{list}?pos=1&high=5"), "", 400, "bad_query", "by position or by time"),
        ("GET", &format!("{list}?high=1&low=2"), "", 400, "bad_query", "less than low"),
        ("GET", &format!("{list}?high=4294967296"), "", 400, "bad_query", "high"),
        ("GET", &many_id2s, "", 400, "invalid", "at most 1000 ids, not 1001"),
        ("GET", &format!("{list}/5,,6"), "", 400, "bad_id", "\"\""),
        ("GET", &format!("/v1/assocs/{ann}/liks"), "", 400, "invalid", "no association type `liks`"),
        ("PUT", &edge, r#"{"time":-1}"#, 400, "bad_body", "-1"),
        ("PUT", &edge, r#"{"fields":{"note":"x"}}"#, 400, "invalid", "known fields: notify"),
        ("PUT", &format!("/v1/assocs/{ann}/shares/77"), &full, 400, "invalid", "at most 2000 characters"),
        ("POST", &format!("{edge}/retype"), r#"{"to":"friend"}"#, 400, "invalid", "no field `notify`"),
        ("PUT", "/v1/schema", "[object.x]\n", 400, "bad_schema", "line 1: object.x: the number is missing"),
        ("PUT", "/v1/schema", "", 400, "bad_schema", "object.user: removed without being retired"),
        ("GET", "/v1/changes?shard=2", "", 400, "bad_query", "use 0 to 1, not 2"),
        ("GET", "/v1/export?after=x", "", 400, "bad_query", "`next`"),
        ("GET", &format!("/v1/versions/objects/{ann}?at=moon"), "", 400, "bad_query", "follower"),
        ("GET", "/v1/nothing", "", 404, "not_found", "openapi.json"),
        ("POST", &object, "{}", 405, "method_not_allowed", "method"),
    ] {
        let response = call(p.http, method, path, &[], body).await;
        assert_eq!(response.code(), (status, code.to_owned()), "{method} {path}: {}", response.text);
        let message = response.json()["error"]["message"].as_str().unwrap().to_owned();
        assert!(message.contains(expected), "{method} {path}: {message}");
    }
    for headers in [[("Idempotency-Key", "")], [("Seawall-Ticket", "%%")]] {
        let response = call(p.http, "DELETE", &object, &headers, "").await;
        assert_eq!(response.status, 400, "{headers:?} {}", response.text);
    }
    for (shard, before) in before.iter().enumerate() {
        let after = before["next"].as_u64().unwrap();
        let (_, changes) = p.request("GET", &format!("/v1/changes?shard={shard}&after={after}"), "").await;
        assert_eq!(changes["changes"], json!([]), "something was written");
    }
    p.stop().await;
}

#[tokio::test]
async fn retried_write_applies_once_and_returns_a_ticket() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(2), dir.path()).await;
    let key = [("Idempotency-Key", "k1")];
    let body = r#"{"type":"user","fields":{"name":"ann"}}"#;
    let first = call(p.http, "POST", "/v1/objects", &key, body).await;
    let retry = call(p.http, "POST", "/v1/objects", &key, body).await;
    assert_eq!((first.status, retry.status, first.json()), (201, 201, retry.json()));
    let replayed = |response: &TestResponse| response.header("Idempotent-Replayed").map(str::to_owned);
    assert_eq!((replayed(&first), replayed(&retry)), (None, Some("true".to_owned())));
    let other = call(p.http, "POST", "/v1/objects", &key, &body.replace("ann", "ben")).await;
    assert_eq!(other.code(), (422, "idempotency_key_reused".to_owned()));

    // The retry gets a later default time, but is still the same request.
    let ann = first.json()["id"].as_str().unwrap().to_owned();
    let path = format!("/v1/assocs/{ann}/follows/77");
    let key = [("Idempotency-Key", "k2")];
    assert_eq!(call(p.http, "PUT", &path, &key, "").await.status, 201);
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let retry = call(p.http, "PUT", &path, &key, "").await;
    assert_eq!((retry.status, replayed(&retry)), (201, Some("true".to_owned())));

    let object = format!("/v1/objects/{ann}");
    let written = call(p.http, "PATCH", &object, &[], r#"{"set":{"about":"a"}}"#).await;
    let ticket = written.header("Seawall-Ticket").unwrap().to_owned();
    for path in [object.clone(), format!("{object}?consistency=critical")] {
        let read = call(p.http, "GET", &path, &[("Seawall-Ticket", &ticket)], "").await;
        assert_eq!((read.json()["version"].clone(), read.header("Seawall-Stale")), (json!(2), None));
    }
    let ids = format!(r#"{{"ids":["{ann}",5,{ann}]}}"#);
    let many = call(p.http, "POST", "/v1/objects/get", &[("Seawall-Ticket", &ticket)], &ids).await.json();
    assert_eq!((&many["objects"][0]["version"], &many["objects"][1]), (&json!(2), &json!(null)));
    assert_eq!(many["objects"][2], many["objects"][0]);
    for at in ["follower", "leader", "source"] {
        let (_, body) = p.request("GET", &format!("/v1/versions/objects/{ann}?at={at}"), "").await;
        assert!(body["version"] == 2 || body["version"].is_null(), "{at}: {body}");
    }
    assert_eq!(p.request("GET", "/v1/versions/objects/5?at=source", "").await.1["version"], 0);
    p.stop().await;
}

#[tokio::test]
async fn export_resumes_and_import_reports_each_line() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(2), dir.path()).await;
    let mut users = Vec::new();
    for n in 0..25 {
        users.push(user(&p, &format!("u{n}")).await);
    }
    for n in 1..25 {
        let path = format!("/v1/assocs/{}/friend/{}", users[0], users[n]);
        assert_eq!(p.request("PUT", &path, r#"{"time":5}"#).await.0, 201);
    }
    let whole = call(p.http, "GET", "/v1/export", &[], "").await;
    assert_eq!(whole.header("Content-Type"), Some("application/x-ndjson"));
    assert!(whole.text.ends_with("{\"end\":{\"objects\":25,\"associations\":24}}\n"), "{}", whole.text);
    let (mut pages, mut after) = (String::new(), String::new());
    for _ in 0..100 {
        let page = call(p.http, "GET", &format!("/v1/export?limit=7{after}"), &[], "").await.text;
        let last = page.lines().last().unwrap();
        pages += page.strip_suffix(&format!("{last}\n")).unwrap();
        match serde_json::from_str::<Value>(last).unwrap()["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => break,
        }
    }
    let lines = whole.text.rsplit_once("{\"end\"").unwrap().0;
    assert_eq!(pages, lines);

    let fresh = format!("{}", i64::MAX);
    let input_lines = [
        r#"{"object":{"id":"7","type":"usr"}}"#.to_owned(),
        format!(r#"{{"object":{{"id":"{fresh}","type":"user","fields":{{"name":"new"}}}}}}"#),
        String::new(),
        format!(r#"{{"object":{{"id":"{}","type":"user","fields":{{"name":"u0"}}}}}}"#, users[0]),
        format!(r#"{{"association":{{"id1":"{fresh}","type":"blocks","id2":7,"time":1}}}}"#),
        format!(r#"{{"association":{{"id1":"{fresh}","type":"blocks","id2":7,"time":2}}}}"#),
        "[]".to_owned(),
    ];
    let summary = call(p.http, "POST", "/v1/import", &[], &input_lines.join("\n")).await.json();
    let counts = ["objects", "present", "associations", "overwritten", "rejected"]
        .map(|field| summary[field].as_u64());
    assert_eq!(counts, [1, 1, 1, 1, 2].map(Some), "{summary}");
    let problems = summary["problems"].as_array().unwrap();
    assert_eq!((&problems[0]["line"], &problems[0]["code"]), (&json!(1), &json!("invalid")));
    assert_eq!((&problems[1]["line"], &problems[1]["again"]), (&json!(7), &json!(false)));
    // Two lines for one pair are applied in order.
    let (_, list) = p.request("GET", &format!("/v1/assocs/{fresh}/blocks"), "").await;
    assert_eq!(list["associations"], json!([{"id2": "7", "time": 2}]));
    p.stop().await;
}

#[tokio::test]
async fn import_reports_every_line_that_it_does_not_store() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(1), dir.path()).await;
    let object = |id: u64, kind: &str, name: &str| json!({"object": {"id": id, "type": kind, "fields": {"name": name}}});
    let lines = [
        object(1, "user", "Ada"),
        object(1, "page", "Ada"),
        object(1, "user", "Bob"),
        object(2, "user", &"x".repeat(3 << 20)),
        object(1, "user", "Ada"),
        object(3, "user", "Cy"),
    ];

    let (_, summary) = p.request("POST", "/v1/import", &lines.map(|line| line.to_string()).join("\n")).await;

    assert_eq!([&summary["objects"], &summary["present"], &summary["rejected"]], [2, 1, 3], "{summary}");
    let problems = summary["problems"].as_array().unwrap().iter();
    let problems: Value = problems.map(|problem| json!([problem["line"], problem["code"]])).collect();
    assert_eq!(problems, json!([[2, "other_type"], [3, "id_used"], [4, "line_too_long"]]));
    assert_eq!(p.request("GET", "/v1/objects/1", "").await.1["fields"]["name"], "Ada");
    p.stop().await;
}

/// Reading the change stream, from any position, leaves the caches unchanged.
#[tokio::test]
async fn reading_changes_does_not_evict_cache_entries() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(1), dir.path()).await;
    let ann = user(&p, "Ann").await;
    assert_eq!(p.request("GET", &format!("/v1/objects/{ann}"), "").await.0, 200);
    let leader_version = format!("/v1/versions/objects/{ann}?at=leader");
    assert_eq!(p.request("GET", &leader_version, "").await.1, json!({"version": 1}));
    for after in ["0", "1000000", "18446744073709551615"] {
        let (status, changes) = p.request("GET", &format!("/v1/changes?after={after}"), "").await;
        assert_eq!(status, 200, "{changes}");
        assert_eq!(p.request("GET", &leader_version, "").await.1, json!({"version": 1}), "after {after}");
    }
    let lag = || async { p.request("GET", "/v1/shards", "").await.1["shards"][0]["lag"].clone() };
    assert_eq!(lag().await, json!(0));
    p.stop().await;
}

#[tokio::test]
async fn operator_can_pin_and_unpin_a_level() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(1), dir.path()).await;
    let ann = user(&p, "Ann").await;
    let (object, path) = (format!("/v1/objects/{ann}"), "/v1/shards/0/ladder");
    let (status, shards) = p.request("PUT", path, r#"{"level":3}"#).await;
    assert_eq!((status, &shards["shards"][0]["pinned"]), (200, &json!(3)), "{shards}");
    let (status, rejected) = p.request("PATCH", &object, r#"{"set":{"name":"Bea"}}"#).await;
    assert_eq!((status, &rejected["error"]["code"]), (503, &json!("read_only")), "{rejected}");
    assert_eq!(p.request("GET", &object, "").await.1["fields"]["name"], "Ann", "reads are still served");
    assert_eq!(p.request("PUT", path, r#"{"level":null}"#).await.1["shards"][0]["pinned"], json!(null));
    assert_eq!(p.request("PUT", path, r#"{"level":0}"#).await.0, 200);
    assert_eq!(p.request("PATCH", &object, r#"{"set":{"name":"Bea"}}"#).await.0, 200);
    for (path, body, code) in [
        (path, r#"{"level":2}"#, "invalid"),
        (path, r#"{"level":300}"#, "bad_body"),
        (path, "{}", "bad_body"),
        (path, "", "bad_json"),
        ("/v1/shards/1/ladder", r#"{"level":0}"#, "bad_id"),
        ("/v1/shards/x/ladder", r#"{"level":0}"#, "bad_id"),
    ] {
        let (status, error) = p.request("PUT", path, body).await;
        assert_eq!((status, &error["error"]["code"]), (400, &json!(code)), "{path} {body}: {error}");
    }
    p.stop().await;
}

#[tokio::test]
async fn degradation_endpoint_pins_one_shard_for_operators_only() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(2), dir.path()).await;
    let path = "/-/degradation";
    let (status, pinned) = p.request("PUT", path, r#"{"level":3,"shard":1}"#).await;
    assert_eq!((status, &pinned["level"], &pinned["levels"][0]["active"]), (200, &json!(3), &json!(true)));
    assert_eq!((&pinned["shards"][0]["level"], &pinned["shards"][1]["pinned"]), (&json!(0), &json!(3)));
    assert_eq!(p.request("GET", "/v1/shards", "").await.1["shards"][1]["level"], 3);
    for body in [r#"{"level":0}"#, r#"{"level":0,"shard":2}"#, r#"{"level":2,"shard":1}"#] {
        let (status, error) = p.request("PUT", path, body).await;
        assert_eq!((status, &error["error"]["code"]), (400, &json!("bad_request")), "{body}: {error}");
    }
    for method in ["GET", "PUT"] {
        let proxied =
            request(p.http, method, path, "X-Forwarded-For: 127.0.0.1\r\n", br#"{"level":0,"shard":1}"#);
        assert_eq!(proxied.await.status, 403, "{method}");
    }
    assert_eq!(p.request("GET", path, "").await, (200, pinned));
    assert_eq!(p.request("PUT", path, r#"{"level":null,"shard":1}"#).await.1["pinned"], json!(null));
    p.stop().await;
}

#[tokio::test]
async fn stale_responses_are_marked_with_a_header() {
    let dir = tempdir().unwrap();
    // With a near-zero TTL, every cache entry expires immediately.
    let ttl = Duration::from_millis(1);
    let p = Process::start(Config { follower_ttl: ttl, leader_ttl: ttl, ..config(1) }, dir.path()).await;
    let (ann, bob) = (user(&p, "Ann").await, user(&p, "Bob").await);
    assert_eq!(p.request("PUT", &format!("/v1/assocs/{ann}/follows/{bob}"), "").await.0, 201);
    let list = format!("/v1/assocs/{ann}/follows");
    let reads = [
        ("GET", format!("/v1/objects/{ann}"), String::new()),
        ("POST", "/v1/objects/get".to_owned(), json!({"ids": [ann, bob]}).to_string()),
        ("GET", list.clone(), String::new()),
        ("GET", format!("{list}?high=4294967295"), String::new()),
        ("GET", format!("{list}/{bob}"), String::new()),
        ("GET", format!("{list}/count"), String::new()),
        ("POST", "/v1/assocs/counts".to_owned(), json!({"type": "follows", "ids": [ann]}).to_string()),
    ];
    let content_type = [("Content-Type", "application/json")];
    let mut bodies = Vec::new();
    for (level, stale) in [("0", None), ("3", Some("true")), ("0", None)] {
        assert_eq!(p.request("PUT", "/v1/shards/0/ladder", &format!(r#"{{"level":{level}}}"#)).await.0, 200);
        for (method, path, body) in &reads {
            let response = call(p.http, method, path, &content_type, body).await;
            assert_eq!((response.status, response.header("seawall-stale")), (200, stale), "{level} {path}");
            bodies.push(response.text);
        }

        let absent = call(p.http, "GET", "/v1/objects/5", &content_type, "").await;
        assert_eq!((absent.status, absent.header("seawall-stale")), (404, stale), "{level}");
    }
    assert_eq!(
        bodies[..reads.len()],
        bodies[reads.len()..2 * reads.len()],
        "stale responses have the same bodies"
    );
    p.stop().await;
}

#[tokio::test]
async fn int_fields_are_strings_when_requested() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(1), dir.path()).await;
    let fields = json!({"author": "9007199254740993"});
    add(&p, json!({"type": "post", "id": "5", "fields": fields})).await;
    assert_eq!(p.request("PUT", "/v1/assocs/4/hides/5", &json!({"fields": fields}).to_string()).await.0, 201);
    for (method, path, body, count) in [
        ("GET", "/v1/objects/5?", "", 1),
        ("POST", "/v1/objects/get?", r#"{"ids":["5"]}"#, 1),
        ("GET", "/v1/assocs/4/hides?data=true&", "", 1),
        ("GET", "/v1/assocs/4/hides/5?", "", 1),
        ("GET", "/v1/export?", "", 2),
    ] {
        for (query, field) in
            [("", r#""author":9007199254740993"#), ("ids=string", r#""author":"9007199254740993""#)]
        {
            let text = call(p.http, method, &format!("{path}{query}"), &[], body).await.text;
            assert_eq!(text.matches(field).count(), count, "{path}{query}: {text}");
        }
    }
    assert_eq!(
        call(p.http, "GET", "/v1/objects/5?ids=text", &[], "").await.code(),
        (400, "bad_query".to_owned())
    );
    p.stop().await;
}

#[tokio::test]
async fn export_and_import_preserve_subsecond_order() {
    let (one, two) = (tempdir().unwrap(), tempdir().unwrap());
    let from = Process::start(config(1), one.path()).await;
    let to = Process::start(config(1), two.path()).await;
    for id2 in [9, 7, 8, 5, 6] {
        assert_eq!(from.request("PUT", &format!("/v1/assocs/1/follows/{id2}"), "").await.0, 201);
    }
    let export = call(from.http, "GET", "/v1/export", &[], "").await.text;
    assert_eq!(to.request("POST", "/v1/import", &export).await.1["associations"], 5);
    let (_, list) = to.request("GET", "/v1/assocs/1/follows?high=4294967295", "").await;
    let id2s: Vec<&Value> =
        list["associations"].as_array().unwrap().iter().map(|edge| &edge["id2"]).collect();
    assert_eq!(id2s, ["6", "5", "8", "7", "9"]);
    let line = r#"{"association":{"id1":"1","type":"follows","id2":"2","time":1,"micros":1000000}}"#;
    assert_eq!(to.request("POST", "/v1/import", line).await.1["rejected"], 1);
    from.stop().await;
    to.stop().await;
}
