//! Tests of unique fields and of the `id` field type.

use futures_util::future::join_all;
use seawall_graph::id::{Id, LogicalShard};
use seawall_store::Sql;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::model::Engine;
use crate::resp::Client;
use crate::support::{Process, eventually, host, long_deadline, open_shard, sabotage};

const UNIQUE: &str = r#"
[object.user]
number = 1
fields.email = { number = 1, type = "text", unique = true }
fields.balance = { number = 2, type = "int" }
fields.parent = { number = 3, type = "id" }
"#;

/// Ids in different logical shards.
pub(crate) fn spread(n: u16) -> Id {
    Id::new(LogicalShard(n), 1)
}

pub(crate) async fn import(process: &Process, lines: impl Iterator<Item = Value>) {
    let lines: Vec<String> = lines.map(|line| line.to_string()).collect();
    // A request's lines share commits, each of which has 2 s.
    for chunk in lines.chunks(32) {
        let (_, summary) = process.request("POST", "/v1/import", &chunk.join("\n")).await;
        assert_eq!(summary["rejected"], 0, "{summary}");
    }
}

fn user_line(n: u16, email: &str) -> Value {
    json!({"object": {"id": spread(n).to_string(), "type": "user", "fields": {"email": email, "parent": null}}})
}

async fn apply(process: &Process, schema: &str) {
    let (status, body) = process.request("PUT", "/v1/schema", schema).await;
    assert_eq!(status, 204, "{body}");
}

/// The holder's id, or the error code.
async fn find(process: &Process, email: &str) -> String {
    let request = json!({"type": "user", "field": "email", "value": email});
    let (_, body) = process.request("POST", "/v1/objects/find", &request.to_string()).await;
    body["id"].as_str().or(body["error"]["code"].as_str()).unwrap().to_owned()
}

async fn wait_for_index(process: &Process, state: &str) -> Value {
    let index = async || process.request("GET", "/v1/schema/indexes", "").await.1["indexes"][0].clone();
    eventually(state, async || index().await["state"] == state).await;
    index().await
}

#[tokio::test]
async fn value_has_one_holder_through_every_kind_of_write() {
    let dir = tempdir().unwrap();
    let process = Process::start(long_deadline(3), dir.path()).await;
    apply(&process, UNIQUE).await;

    let mut client = Client::connect(&process).await;
    for (command, start) in [
        ("OBJ.FIND user email a", "null"),
        ("OBJ.ADD user ID 1 KEY k FIELDS email a", ":1"),
        ("OBJ.ADD user ID 1 KEY k FIELDS email a", ":1"),
        ("OBJ.FIND user email a", "[id, 1, type, user, version, 1, email, a]"),
        ("OBJ.ADD user ID 2 FIELDS email a", "TAKEN object 1 already has this `user.email`"),
        ("OBJ.ADD user ID 2", ":2"),
        ("OBJ.ADD user ID 3", ":3"),
        ("OBJ.UPDATE 2 FIELDS email a balance 5", "TAKEN"),
        ("OBJ.GET 2 CRITICAL", "[type, user, version, 1]"),
        ("OBJ.UPDATE 1 FIELDS email a", ":2"),
        ("OBJ.UPDATE 1 FIELDS email b", ":3"),
        ("OBJ.UPDATE 2 FIELDS email a", ":2"),
        ("OBJ.UPDATE 2 UNSET 1 email", ":3"),
        ("OBJ.UPDATE 3 FIELDS email a", ":2"),
        ("OBJ.DELETE 1", ":1"),
        ("OBJ.FIND user email b", "null"),
        ("OBJ.ADD user ID 4 FIELDS email b", ":4"),
        ("OBJ.DELETE 4 CASCADE", ":1"),
        ("OBJ.ADD user ID 5 FIELDS email b", ":5"),
        ("OBJ.FIND user balance 5", "ERR this field of `user` cannot be looked up"),
        ("OBJ.FIND user mail a", "ERR there is no field `mail`"),
    ] {
        let reply = client.request(command).await;
        assert!(reply.starts_with(start), "{command}: {reply}");
    }

    import(&process, [user_line(7, "c"), user_line(7, "c")].into_iter()).await;
    let (_, summary) = process.request("POST", "/v1/import", &user_line(8, "c").to_string()).await;
    assert_eq!(summary["problems"][0]["code"], "taken", "{summary}");
}

#[tokio::test]
async fn one_of_concurrent_writers_wins() {
    let dir = tempdir().unwrap();
    let processes = [
        Process::start(long_deadline(3), dir.path()).await,
        Process::start(long_deadline(3), dir.path()).await,
    ];
    apply(&processes[0], UNIQUE).await;
    // The first process announces it only to the members that it has seen join.
    eventually("both have the schema", async || find(&processes[1], "a").await == "no_object").await;

    let racing = (0..12).map(|n| processes[n % 2].redis("OBJ.ADD user FIELDS email a"));
    let mut replies = join_all(racing).await;
    replies.retain(|reply| !reply.starts_with("-TAKEN"));
    assert_eq!(replies, [format!(":{}", find(&processes[1], "a").await)]);
}

async fn check_existing_objects(engine: Engine<'_>) {
    let dir = tempdir().unwrap();
    let process = Process::try_start_on(long_deadline(2), engine, dir.path(), host()).await.unwrap();
    let plain = UNIQUE.replace(", unique = true", "");
    apply(&process, &plain).await;
    // The first and the last share a value.
    import(&process, (1..=121).map(|n| user_line(n, &(n % 120).to_string()))).await;

    apply(&process, UNIQUE).await;
    let index = wait_for_index(&process, "duplicates").await;
    let [[duplicate, holder]]: [[String; 2]; 1] =
        serde_json::from_value(index["duplicates"].clone()).unwrap();
    assert_eq!(find(&process, "1").await, holder);
    assert_eq!(find(&process, "free").await, "index_incomplete");

    assert_eq!(process.redis(&format!("OBJ.DELETE {duplicate}")).await, ":1");
    wait_for_index(&process, "ready").await;
    assert_eq!(find(&process, "1").await, holder);
    assert_eq!(find(&process, "free").await, "no_object");
    for n in 2..120 {
        assert_eq!(find(&process, &n.to_string()).await, spread(n).to_string());
    }

    apply(&process, &plain).await;
    assert_eq!(process.redis(&format!("OBJ.UPDATE {holder} FIELDS email moved")).await, ":2");
    apply(&process, UNIQUE).await;
    wait_for_index(&process, "ready").await;
    assert_eq!(find(&process, "moved").await, holder);
    assert_eq!(process.redis("OBJ.ADD user ID 9 FIELDS email 1").await, ":9");
}

#[tokio::test]
async fn existing_objects_are_indexed() {
    check_existing_objects(Engine::Sqlite).await;
}

#[tokio::test]
async fn existing_objects_are_indexed_on_postgresql() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    check_existing_objects(Engine::Postgres(&server.url())).await;
}

#[tokio::test]
async fn duplicates_beyond_those_listed_are_found_after_a_restart() {
    let dir = tempdir().unwrap();
    let process = Process::start(long_deadline(2), dir.path()).await;
    apply(&process, &UNIQUE.replace(", unique = true", "")).await;
    import(&process, (1..=103).map(|n| user_line(n, "same"))).await;
    apply(&process, UNIQUE).await;
    process.stop().await;

    let process = Process::start(long_deadline(2), dir.path()).await;
    eventually("the index is ready", async || {
        let index = process.request("GET", "/v1/schema/indexes", "").await.1["indexes"][0].clone();
        for pair in index["duplicates"].as_array().unwrap() {
            process.redis(&format!("OBJ.DELETE {}", pair[0].as_str().unwrap())).await;
        }
        index["state"] == "ready"
    })
    .await;
    let (_, page) = process.request("GET", "/v1/objects?type=user", "").await;
    assert_eq!(page["objects"].as_array().unwrap().len(), 1);
    assert_eq!(page["objects"][0]["id"], find(&process, "same").await);
}

#[tokio::test]
async fn index_is_repaired_after_lost_commits() {
    static LOSSES: [Sql; 3] = [
        Sql { name: "lose an object", text: "DELETE FROM graph_objects WHERE id = 1" },
        Sql { name: "lose an entry", text: "DELETE FROM graph_unique WHERE id = 2" },
        Sql {
            name: "change the history",
            text: r#"UPDATE graph_indexes SET state = replace(state, '"history":0', '"history":7')"#,
        },
    ];
    let dir = tempdir().unwrap();
    let process = Process::start(long_deadline(1), dir.path()).await;
    apply(&process, UNIQUE).await;
    assert_eq!(process.redis("OBJ.ADD user ID 1 FIELDS email a").await, ":1");
    assert_eq!(process.redis("OBJ.ADD user ID 2 FIELDS email b").await, ":2");
    process.stop().await;

    let shard = open_shard(dir.path(), 1, 0);
    for loss in &LOSSES {
        sabotage(&shard, loss).await;
    }

    let process = Process::start(long_deadline(1), dir.path()).await;
    wait_for_index(&process, "ready").await;
    assert_eq!(process.redis("OBJ.ADD user ID 3 FIELDS email a").await, ":3");
    assert_eq!(find(&process, "b").await, "2");
}

#[tokio::test]
async fn id_fields_are_strings_where_numbers_would_be_rounded() {
    let dir = tempdir().unwrap();
    let process = Process::start(long_deadline(1), dir.path()).await;
    apply(&process, &UNIQUE.replace("\"id\"", "\"int\"")).await;
    assert_eq!(process.redis("OBJ.ADD user ID 1 FIELDS balance 5 parent 7").await, ":1");
    apply(&process, UNIQUE).await;

    let (_, object) = process.request("GET", "/v1/objects/1", "").await;
    assert_eq!(object["fields"], json!({"balance": 5, "parent": "7"}));
    let mut client = Client::connect(&process).await;
    client.request("HELLO 3").await;
    client.assert_reply("CLIENT SETINFO LIB-NAME node-redis", "OK").await;
    client.assert_reply("OBJ.GET 1", "{type, user, version, :1, balance, :5, parent, 7}").await;

    for (parent, status) in [(json!(0), 400), (json!("-1"), 400), (json!(1.5), 400), (json!("8"), 200)] {
        let update = json!({"set": {"parent": parent}}).to_string();
        assert_eq!(process.request("PATCH", "/v1/objects/1", &update).await.0, status, "{update}");
    }
}

#[test]
fn unique_is_refused_where_it_is_not_supported() {
    for (from, to) in [("object", "association"), ("text", "real"), ("text", "bool")] {
        let problems = seawall_graph::schema::Schema::parse(&UNIQUE.replace(from, to)).unwrap_err();
        assert!(problems[0].contains("can be unique"), "{problems:?}");
    }
}
