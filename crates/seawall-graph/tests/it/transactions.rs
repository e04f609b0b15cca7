//! Transactions over RESP and HTTP, on both engines and between processes.

use futures_util::future::join_all;
use seawall_graph::id::{Id, LogicalShard};
use seawall_testkit::http::request;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::cluster::{settle, start};
use crate::model::Engine;
use crate::resp::Client;
use crate::support::{eventually, host};

/// Ids with the lowest and the highest hash, which are on different shards.
fn distant_ids() -> [Id; 2] {
    let ids = || (1..1000).map(|shard| Id::new(LogicalShard(shard), 1));
    [ids().min_by_key(|id| id.hk()).unwrap(), ids().max_by_key(|id| id.hk()).unwrap()]
}

/// Runs commands, separated by semicolons, as a transaction. `@a` and `@b` are the distant ids.
async fn exec(client: &mut Client, commands: &str) -> String {
    let [a, b] = distant_ids().map(|id| id.to_string());
    client.assert_reply("MULTI", "OK").await;
    for command in commands.replace("@a", &a).replace("@b", &b).split_terminator(';') {
        client.assert_reply(command, "QUEUED").await;
    }
    client.request("EXEC").await.replace(&a, "@a").replace(&b, "@b")
}

/// Sends a transaction until it has a final reply.
async fn retried(client: &mut Client, commands: &str) -> String {
    let mut reply = String::new();
    eventually(commands, async || {
        reply = exec(client, commands).await;
        !["LOADING", "TRYAGAIN", "UNKNOWN", "LATE"].iter().any(|code| reply.starts_with(code))
    })
    .await;
    reply
}

const ACCOUNTS: &str =
    "OBJ.ADD post ID @a KEY accounts FIELDS created 100; OBJ.ADD post ID @b FIELDS created 0";

/// Each transaction and the start of its reply.
const SCRIPT: &[(&str, &str)] = &[
    ("", "[]"),
    (ACCOUNTS, "[:@a, :@b]"),
    (ACCOUNTS, "[:@a, :@b]"),
    ("OBJ.DELETE @a KEY accounts", "KEYREUSED"),
    ("OBJ.INCRBY @a created -30 MIN 0 KEY t; PING; OBJ.INCRBY @b created 30", "[:70, PONG, :30]"),
    ("OBJ.INCRBY @a created -30 MIN 0 KEY t; PING; OBJ.INCRBY @b created 30", "[:70, PONG, :30]"),
    ("OBJ.DELETE @b; OBJ.INCRBY @a created -71 MIN 0", "RANGE"),
    ("OBJ.DELETE @b; OBJ.INCRBY @a created 9223372036854775807", "RANGE"),
    ("OBJ.DELETE @b; OBJ.INCRBY @a text 1", "ERR `post` has no int field `text`"),
    ("OBJ.DELETE @b; OBJ.UPDATE @a IFVERSION 1 FIELDS text x", "CHANGED"),
    ("OBJ.DELETE @b; OBJ.UPDATE @b FIELDS text x", "NOTFOUND"),
    ("OBJ.DELETE @b; OBJ.ADD post ID @a", "USED"),
    ("OBJ.DELETE @b; OBJ.ADD user", "ERR the field `name` is required"),
    ("OBJ.DELETE @b; ASSOC.ADD @a follows $1", "ERR expected an id"),
    ("OBJ.DELETE @b; WATCH @a", "ERR Command not allowed"),
    ("OBJ.MGET @a @b", "[[[type, post, version, 2, created, 70], [type, post, version, 2, created, 30]]]"),
    (
        "OBJ.ADD post ID 7; OBJ.GET $1; OBJ.UPDATE $1 FIELDS text $1 author $1; OBJ.GET 7; OBJ.DELETE 7",
        "[:7, [type, post, version, 1], :2, [type, post, version, 2, text, $1, author, 7], :1]",
    ),
    (
        "ASSOC.COUNT @b friend; ASSOC.ADD @a friend @b TIME 5 NX; ASSOC.ADD @b friend @a NX; ASSOC.RANGE @b friend 0 9",
        "[:0, :1, :0, [:@a, :5]]",
    ),
    ("ASSOC.ADD @a friend 1; ASSOC.COUNT @a friend; ASSOC.ADD @a friend 2", "ERR this read must come before"),
    (
        "ASSOC.ADD @a friend_requested @b TIME 6; ASSOC.CHANGETYPE @a friend_requested @b friend; ASSOC.RANGE @b friend 0 9",
        "[:1, :1, [:@a, :6]]",
    ),
    ("ASSOC.DELETE @b friend @a; ASSOC.DELETE @a friend @b; ASSOC.MCOUNT friend @a @b", "[:1, :0, [:0, :0]]"),
];

async fn run_script(engine: Engine<'_>) {
    let dir = tempdir().unwrap();
    let process = start(false, engine, dir.path(), host()).await;
    let mut client = Client::connect(&process).await;
    for (commands, expected) in SCRIPT {
        let reply = exec(&mut client, commands).await;
        assert!(reply.starts_with(expected), "{commands}: {reply}");
    }

    let create =
        "OBJ.ADD post; ASSOC.ADD @a likes $1 KEY create; ASSOC.ADD @b likes $1; ASSOC.COUNT @a likes";
    let first = exec(&mut client, create).await;
    assert!(first.ends_with(", :1, :1, :1]"), "{first}");
    assert_eq!(exec(&mut client, create).await, first);

    // More rows than fit one batch.
    let many: String = (1..=200).map(|id| format!("ASSOC.ADD {id} follows 999 KEY many;")).collect();
    assert!(retried(&mut client, &many).await.starts_with("[:1, :1"));
    client.assert_reply("ASSOC.COUNT 999 followed_by", ":200").await;
    let too_many = exec(&mut client, &format!("OBJ.MGET{}", " 1".repeat(1001))).await;
    assert!(too_many.contains("at most 1000 operations"), "{too_many}");
}

#[tokio::test]
async fn commands_take_effect_together_or_not_at_all() {
    run_script(Engine::Sqlite).await;
}

#[tokio::test]
async fn commands_take_effect_together_or_not_at_all_on_postgres() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    run_script(Engine::Postgres(&postgres.url())).await;
}

#[tokio::test]
async fn transaction_that_is_too_large_writes_nothing() {
    let dir = tempdir().unwrap();
    let process = start(false, Engine::Sqlite, dir.path(), host()).await;
    let schema = "[object.page]\nnumber = 1\ndata_max = '512KiB'\n\
                  fields = { body = { number = 1, type = 'text' }, views = { number = 2, type = 'int' } }";
    assert_eq!(process.request("PUT", "/v1/schema", schema).await.0, 204);
    for id in 1..=3 {
        let page = json!({"type": "page", "id": id, "fields": {"body": "x".repeat(400_000)}});
        assert_eq!(process.request("POST", "/v1/objects", &page.to_string()).await.1["version"], 1);
    }

    let mut client = Client::connect(&process).await;
    let two = "OBJ.INCRBY 1 views 1; OBJ.INCRBY 2 views 1";
    // The pages are in the deciding batch once, and locked once.
    for home in ["@a", "@b"] {
        let reply = exec(&mut client, &format!("OBJ.DELETE {home}; {two}; OBJ.INCRBY 3 views 1")).await;
        assert!(reply.contains("too large"), "{reply}");
    }
    assert_eq!(exec(&mut client, two).await, "[:1, :1]");
}

#[tokio::test]
async fn watch_guards_the_next_transaction_only() {
    let dir = tempdir().unwrap();
    let process = start(false, Engine::Sqlite, dir.path(), host()).await;
    let mut client = Client::connect(&process).await;
    client.assert_reply("OBJ.ADD post ID 1", ":1").await;

    for (before, expected) in [
        ("WATCH 1 2", "[:1]"),
        ("WATCH 1;OBJ.INCRBY 1 created 10;WATCH 1", "null"),
        ("PING", "[:12]"),
        ("WATCH 2;OBJ.ADD post ID 2", "null"),
        ("WATCH 2;OBJ.DELETE 2;UNWATCH", "[:13]"),
        ("WATCH 3;OBJ.ADD post ID 3;MULTI;DISCARD", "[:14]"),
        ("WATCH x", "EXECABORT Transaction discarded because a WATCH failed."),
    ] {
        for command in before.split(';') {
            client.request(command).await;
        }
        assert_eq!(exec(&mut client, "OBJ.INCRBY 1 created 1").await, expected, "{before}");
    }
}

#[tokio::test]
async fn concurrent_transfers_between_processes_keep_the_sum() {
    let dir = tempdir().unwrap();
    let first = start(false, Engine::Sqlite, dir.path(), host()).await;
    let second = start(false, Engine::Sqlite, dir.path(), host()).await;
    let processes = [&first, &second];
    settle(&processes, 2).await;
    let mut client = Client::connect(&first).await;
    retried(&mut client, ACCOUNTS).await;

    let transfer = async |worker: u16| {
        let mut client = Client::connect(processes[usize::from(worker % 2)]).await;
        for round in 0..10 {
            // The first write chooses the coordinator.
            let home = Id::new(LogicalShard(worker * 10 + round), 2);
            let transfer = format!(
                "OBJ.ADD post ID {home} KEY {home}; OBJ.INCRBY @a created -1; OBJ.INCRBY @b created 1"
            );
            retried(&mut client, &transfer).await;

            let snapshot = retried(&mut client, "OBJ.MGET @a @b").await;
            let balances = snapshot.split("created, ").skip(1).map(|rest| rest.split(']').next().unwrap());
            assert_eq!(balances.map(|text| text.parse::<i64>().unwrap()).sum::<i64>(), 100, "{snapshot}");
        }
    };
    join_all((0..4).map(|worker| transfer(worker + 1))).await;
    assert_eq!(retried(&mut client, "OBJ.GET @b").await, "[[type, post, version, 41, created, 40]]");
}

#[tokio::test]
async fn http_transaction_is_atomic_and_applied_once() {
    let dir = tempdir().unwrap();
    let process = start(false, Engine::Sqlite, dir.path(), host()).await;
    let body = json!({"operations": [
        {"op": "add_object", "type": "post", "id": 5},
        {"op": "update_object", "id": "$1", "set": {"text": "$1"}},
        {"op": "increment", "id": "$1", "field": "created", "by": 3},
        {"op": "check_object", "id": 5, "version": 3},
        {"op": "add_assoc", "id1": "6", "type": "friend_requested", "id2": "$1", "if_absent": true},
        {"op": "retype_assoc", "id1": 6, "type": "friend_requested", "id2": 5, "to": "friend"},
        {"op": "delete_assoc", "id1": 5, "type": "friend", "id2": 6},
        {"op": "get_object", "id": "5"},
    ]});
    let object = json!({"id": "5", "type": "post", "version": 3, "fields": {"text": "$1", "created": 3}});
    let expected = json!({"results": [
        {"id": "5", "version": 1}, {"version": 2}, {"value": 3}, {"checked": true},
        {"added": true}, {"changed": true}, {"deleted": true}, {"object": object},
    ]});
    for _ in 0..2 {
        let headers = "Content-Type: application/json\r\nIdempotency-Key: once\r\n";
        let response =
            request(process.http, "POST", "/v1/transactions", headers, body.to_string().as_bytes()).await;
        assert_eq!(serde_json::from_slice::<Value>(&response.body).unwrap(), expected);
    }

    for (operation, code) in [
        (json!({"op": "increment", "id": 5, "field": "created", "by": 1, "max": 3}), "out_of_range"),
        (json!({"op": "increment", "id": 5, "field": "created", "by": "1.5"}), "invalid"),
        (json!({"op": "check_object", "id": 5, "version": 1}), "changed"),
        (json!({"op": "delete_object", "id": "$1"}), "invalid"),
        (json!({"op": "delete_object", "id": 5, "if_version": 1}), "bad_body"),
    ] {
        let body = json!({"operations": [{"op": "update_object", "id": 5, "unset": ["text"]}, operation]});
        let (_, response) = process.request("POST", "/v1/transactions", &body.to_string()).await;
        assert_eq!(response["error"]["code"], code, "{body}");
    }
    assert_eq!(process.request("GET", "/v1/objects/5?consistency=critical", "").await.1, object);

    let body =
        json!({"operations": [{"op": "increment", "id": 5, "field": "created", "by": "9007199254740992"}]});
    let (_, response) = process.request("POST", "/v1/transactions?ids=string", &body.to_string()).await;
    assert_eq!(response["results"][0]["value"], "9007199254740995");
}
