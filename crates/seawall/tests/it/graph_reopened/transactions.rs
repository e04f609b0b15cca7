//! Cross-shard transactions that stop at each step and then meet a crash, a split or a restore.

use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use super::{id_in_half, start, wait_for_shards};
use crate::harness::{Site, UpProcess, http_get, request};
use crate::reopened_store::{Backup, execute, split};

const SHARDS: [&str; 2] = ["graph-0", "graph-1"];
const TWO_SHARDS: [&str; 2] = ["--set", "graph.shards=2"];

/// The statement at which each transfer stops, and whether it has committed by then.
const STEPS: [(&str, bool); 4] = [
    ("INSERT ON graph_locks", false),
    ("UPDATE ON graph_transactions", false),
    ("DELETE ON graph_locks", true),
    ("DELETE ON graph_transactions", true),
];

/// Transfer `n` has accounts of its own, one on each shard.
fn accounts(n: usize) -> [u64; 2] {
    [false, true].map(|is_upper| id_in_half(is_upper, n as u64 + 1))
}

fn transact(site: &Site, key: &str, operations: &Value) -> u16 {
    let body = json!({"operations": operations}).to_string();
    let key = format!("Idempotency-Key: {key}");
    request(site.graph, "POST", "/v1/transactions", "localhost", &[&key], body.as_bytes()).status
}

fn transfer(site: &Site, n: usize) -> u16 {
    let [from, to] = accounts(n);
    let operations = json!([
        {"op": "increment", "id": from, "field": "created", "by": -1},
        {"op": "increment", "id": to, "field": "created", "by": 1},
        {"op": "add_assoc", "id1": from, "type": "friend", "id2": to},
    ]);
    transact(site, &format!("transfer-{n}"), &operations)
}

/// Each account's balance and number of friends, through the caches. Such reads settle no transaction.
fn state(site: &Site, n: usize) -> Value {
    Value::from_iter(accounts(n).map(|id| {
        let object = http_get(site.graph, &format!("/v1/objects/{id}")).json();
        let friends = http_get(site.graph, &format!("/v1/assocs/{id}/friend/count")).json();
        json!([object["fields"]["created"], friends["count"]])
    }))
}

fn expected(is_committed: bool) -> Value {
    if is_committed { json!([[-1, 1], [1, 1]]) } else { json!([[0, 0], [0, 0]]) }
}

fn execute_on_both(site: &Site, sql: &str) {
    for shard in SHARDS {
        execute(site, shard, sql);
    }
}

/// A trigger that fails a statement, by an integer overflow.
fn failing(name: &str, statement: &str) -> String {
    format!("CREATE TRIGGER {name} BEFORE {statement} BEGIN SELECT abs(-9223372036854775807 - 1); END")
}

async fn start_with_accounts(site: &Site) -> UpProcess {
    let up = start(site, &TWO_SHARDS);
    let add = |id: u64| json!({"op": "add_object", "type": "post", "id": id, "fields": {"created": 0}});
    let operations = Value::from_iter((0..STEPS.len()).flat_map(accounts).map(add));
    eventually("the accounts exist", async || transact(site, "accounts", &operations) == 200).await;
    up
}

/// Leaves one transfer at each step, and kills the process.
fn interrupt(site: &Site, mut up: UpProcess) {
    execute_on_both(site, &failing("no_abort", "DELETE ON graph_transactions"));
    for (n, (statement, _)) in STEPS.into_iter().enumerate() {
        execute_on_both(site, &failing("stop", statement));
        assert_ne!(transfer(site, n), 200, "{statement}");
        execute_on_both(site, "DROP TRIGGER stop");
    }
    up.process.kill().unwrap();
    execute_on_both(site, "DROP TRIGGER no_abort");
}

/// The leader settles each transfer by itself, and a retry makes it happen once.
async fn check_settled(site: &Site) {
    for (n, (statement, is_committed)) in STEPS.into_iter().enumerate() {
        eventually(statement, async || state(site, n) == expected(is_committed)).await;
        eventually("the retry succeeds", async || transfer(site, n) == 200).await;
        assert_eq!(state(site, n), expected(true), "{statement}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_transactions_are_settled_after_a_crash_a_restore_and_a_split() {
    needs!(PYTHON);
    let site = Site::temporary();
    interrupt(&site, start_with_accounts(&site).await);
    let backups = SHARDS.map(|shard| Backup::of(&site, shard));

    for history in [11, 12] {
        let mut up = start(&site, &TWO_SHARDS);
        check_settled(&site).await;
        up.process.kill().unwrap();
        backups.iter().for_each(|backup| backup.restore(history, ""));
    }

    for shard in ["0", "1"] {
        split(&site, "graph", &["--shard", shard]);
        split(&site, "graph", &["--complete"]);
    }
    let _up = start(&site, &TWO_SHARDS);
    wait_for_shards(&site, 4).await;
    check_settled(&site).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_stay_writable_when_one_shard_loses_its_part_of_a_transaction() {
    needs!(PYTHON);
    for shard in SHARDS {
        let site = Site::temporary();
        let up = start_with_accounts(&site).await;
        let backup = Backup::of(&site, shard);
        interrupt(&site, up);
        backup.restore(11, "");

        let _up = start(&site, &TWO_SHARDS);
        for n in 0..STEPS.len() {
            let reset = |id: u64| json!({"op": "update_object", "id": id, "set": {"created": 0}});
            let operations = Value::from_iter(accounts(n).map(reset));
            eventually("a write", async || transact(&site, &format!("reset-{n}"), &operations) == 200).await;
            eventually("the inverses match", async || {
                let found = state(&site, n);
                found[0][0] == 0 && found[0] == found[1]
            })
            .await;
        }
    }
}
