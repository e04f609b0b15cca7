//! Tests of cursors: writes between pages cause no skipped or repeated item.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::json;
use tempfile::tempdir;

use crate::model::Engine;
use crate::resp::Client;
use crate::support::{Process, host, long_deadline};
use crate::unique::{import, spread};

/// Reads all pages, and deletes the item at each cursor before it continues.
async fn read_while_deleting(
    process: &Process,
    path: &str,
    [list, key]: [&str; 2],
    delete: &str,
) -> Vec<u64> {
    let mut ids: Vec<u64> = Vec::new();
    let mut after = String::new();
    loop {
        let (status, page) = process.request("GET", &format!("{path}&limit=17{after}"), "").await;
        assert_eq!(status, 200, "{page}");
        for item in page[list].as_array().unwrap() {
            ids.push(item[key].as_str().unwrap().parse().unwrap());
        }

        let Some(next) = page["next"].as_str() else { return ids };
        after = format!("&after={next}");
        assert_eq!(process.redis(&format!("{delete} {}", ids.last().unwrap())).await, ":1");
    }
}

async fn check_pages(engine: Engine<'_>) {
    let dir = tempdir().unwrap();
    let process = Process::try_start_on(long_deadline(3), engine, dir.path(), host()).await.unwrap();

    // Longer than a cached head, and most times are equal.
    let edge = |n: u64| json!({"association": {"id1": 1, "type": "blocks", "id2": n, "time": n / 50}});
    import(&process, (1..300).map(edge)).await;
    let path = "/v1/assocs/1/blocks?high=4&low=1";
    let id2s = read_while_deleting(&process, path, ["associations", "id2"], "ASSOC.DELETE 1 blocks").await;
    assert_eq!(id2s, Vec::from_iter((50..250_u64).rev()));

    import(&process, (1..60).map(|n| json!({"object": {"id": spread(n).get(), "type": "post"}}))).await;
    assert_eq!(process.redis("OBJ.ADD user ID 5 FIELDS name Ada").await, ":5");
    assert_eq!(process.redis(&format!("OBJ.DELETE {}", spread(1))).await, ":1");
    let mut ids =
        read_while_deleting(&process, "/v1/objects?type=post", ["objects", "id"], "OBJ.DELETE").await;
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter((2..60).map(|n| spread(n).get())));

    let mut client = Client::connect(&process).await;
    for (command, reply) in [
        ("ASSOC.SCAN 1 blocks 0 COUNT 2", "[5000000-298, [:299, :5, :298, :5]]"),
        ("ASSOC.SCAN 1 blocks 5000000-298 MICROS COUNT 1", "[5000000-297, [:297, :5000000]]"),
        ("ASSOC.SCAN 1 blocks 0-2 WITHDATA", "[0, [[:1, :0, []]]]"),
        ("ASSOC.SCAN 1 blocks 7", "ERR invalid cursor; use one from an earlier page"),
        ("ASSOC.SCAN 1 blocks 0 COUNT 0", "ERR syntax error"),
        ("OBJ.SCAN user 0 COUNT 1", "[5, [[id, 5, type, user, version, 1, name, Ada]]]"),
        ("OBJ.SCAN user 5", "[0, []]"),
        ("OBJ.SCAN user 0 COUNT 1001", "ERR a page has 1 to 1000 objects, not 1001"),
    ] {
        client.assert_reply(command, reply).await;
    }
    for path in
        ["objects", "objects?type=user&after=x", "assocs/1/blocks?after=x", "assocs/1/blocks?after=0-2&pos=1"]
    {
        let (_, body) = process.request("GET", &format!("/v1/{path}"), "").await;
        assert_eq!(body["error"]["code"], "bad_query", "{path}");
    }
}

#[tokio::test]
async fn pages_neither_skip_nor_repeat() {
    check_pages(Engine::Sqlite).await;
}

#[tokio::test]
async fn pages_neither_skip_nor_repeat_on_postgresql() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    check_pages(Engine::Postgres(&server.url())).await;
}
