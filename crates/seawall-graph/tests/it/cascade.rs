//! Tests of deleting an object with its associations.

use seawall_store::Sql;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::json;
use tempfile::tempdir;

use crate::model::Engine;
use crate::support::{Process, eventually, host, long_deadline, open_shard, sabotage};
use crate::unique::{import, spread};

/// More than one transaction deletes.
const FOLLOWERS: u16 = 130;

/// The same users follow 1 and 2.
async fn populate(process: &Process) {
    assert_eq!(process.redis("OBJ.ADD user ID 1 FIELDS name Ada").await, ":1");
    for id2 in [1, 2] {
        let edge =
            |n| json!({"association": {"id1": spread(n).get(), "type": "follows", "id2": id2, "time": 9}});
        import(process, (1..=FOLLOWERS).map(edge)).await;
    }
    for edge in ["1 friend 1", "1 follows 1", "2 friend 1", "1 blocks 2"] {
        assert_eq!(process.redis(&format!("ASSOC.ADD {edge}")).await, ":1");
    }
}

async fn wait_until_purged(process: &Process) {
    for list in ["1 followed_by", "1 follows", "1 friend", "2 friend", "1 blocks"] {
        eventually(list, async || process.redis(&format!("ASSOC.COUNT {list}")).await == ":0").await;
    }

    let ids = Vec::from_iter((1..=FOLLOWERS).map(|n| spread(n).get()));
    let request = json!({"type": "follows", "ids": ids}).to_string();
    let expected = json!({"counts": vec![1; ids.len()]});
    let counts = async || process.request("POST", "/v1/assocs/counts", &request).await.1;
    eventually("the inverses are deleted", async || counts().await == expected).await;
    assert_eq!(process.redis("ASSOC.COUNT 2 followed_by CRITICAL").await, format!(":{FOLLOWERS}"));
}

#[tokio::test]
async fn cascade_deletes_both_directions_on_postgresql() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let dir = tempdir().unwrap();
    let process =
        Process::try_start_on(long_deadline(2), Engine::Postgres(&server.url()), dir.path(), host())
            .await
            .unwrap();
    populate(&process).await;

    assert_eq!(process.request("DELETE", "/v1/objects/1?cascade=yes", "").await.0, 400);
    assert_eq!(process.request("DELETE", "/v1/objects/1?cascade=true", "").await.1, json!({"deleted": true}));
    wait_until_purged(&process).await;

    check_new_associations(&process).await;
}

#[tokio::test]
async fn deleted_id_gets_no_new_associations() {
    let dir = tempdir().unwrap();
    check_new_associations(&Process::start(long_deadline(2), dir.path()).await).await;
}

/// The other ends have lower and higher ids, on both shards.
async fn check_new_associations(process: &Process) {
    let gone = spread(1006);
    assert_eq!(process.redis(&format!("OBJ.DELETE {gone} CASCADE")).await, ":0");
    assert!(process.redis(&format!("OBJ.ADD post ID {gone}")).await.starts_with("-USED"));

    for other in (1000..=1012).map(spread) {
        let keyed = format!("{other} follows {gone} KEY {other}");
        for edge in
            [keyed.clone(), keyed, format!("{gone} friend {other}"), format!("{other} friend {gone} NX")]
        {
            let reply = process.redis(&format!("ASSOC.ADD {edge}")).await;
            assert!(reply.starts_with("-NOTFOUND") && reply.contains(&gone.to_string()), "{edge}: {reply}");
        }
        for list in ["follows", "followed_by", "friend"] {
            assert_eq!(process.redis(&format!("ASSOC.COUNT {other} {list} CRITICAL")).await, ":0");
        }
        assert_eq!(process.redis(&format!("ASSOC.DELETE {other} follows {gone}")).await, ":0");
    }
}

#[tokio::test]
async fn next_leader_continues_a_cascade() {
    const BREAK: Sql = Sql { name: "lose the lists", text: "ALTER TABLE graph_lists RENAME TO lost" };
    const RESTORE: Sql = Sql { name: "have lists again", text: "ALTER TABLE lost RENAME TO graph_lists" };
    let dir = tempdir().unwrap();
    let process = Process::start(long_deadline(1), dir.path()).await;
    populate(&process).await;

    // So that the first leader cannot finish the job.
    let shard = open_shard(dir.path(), 1, 0);
    sabotage(&shard, &BREAK).await;
    assert_eq!(process.redis("OBJ.DELETE 1 CASCADE").await, ":1");
    process.kill();
    sabotage(&shard, &RESTORE).await;

    wait_until_purged(&Process::start(long_deadline(1), dir.path()).await).await;
}
