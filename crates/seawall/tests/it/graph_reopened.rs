//! The graph after a shard split, its rollback, a restore, and a promotion that lost commits.

mod transactions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_drill::graph::audit;
use seawall_drill::graph::client::GraphClient;
use seawall_drill::graph::ledger::Ledger;
use seawall_drill::graph::resp::Reply;
use seawall_drill::graph::worker::{Shared, Worker};
use seawall_graph::id::{Id, LogicalShard};
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::Value;
use tokio::task::{JoinSet, block_in_place};

use crate::chat_server::string;
use crate::harness::{Site, UpProcess, http_get, request};
use crate::reopened_store::{Backup, Databases, metric, sharing_data_with, split};

fn start(site: &Site, args: &[&str]) -> UpProcess {
    let settings = ["graph", "--set", "graph.shed.steps=[{}]", "--set", "graph.deadline=30s"];
    block_in_place(|| site.start(&[&settings, args].concat()))
}

/// Sends a command, whose words are separated by spaces, until it is not refused as retryable.
async fn run(client: &mut GraphClient, command: &str) -> Reply {
    let reply = client.send_with_retry(&command.split(' ').collect::<Vec<_>>()).await.unwrap();
    assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    reply
}

async fn number(client: &mut GraphClient, command: &str) -> u64 {
    run(client, command).await.number().unwrap()
}

async fn name(client: &mut GraphClient, id: u64) -> Option<String> {
    Some(run(client, &format!("OBJ.GET {id}")).await.field("name")?.text()?.to_owned())
}

/// An id in the lower or the upper half of the hash range, which are the first two shards.
fn id_in_half(is_upper: bool, number: u64) -> u64 {
    let shard = (1..).map(LogicalShard).find(|shard| (shard.hk() >= 0) == is_upper).unwrap();
    Id::new(shard, number).get()
}

async fn wait_for_shards(site: &Site, count: usize) {
    eventually("all shards are served", async || {
        let response = http_get(site.graph, "/v1/shards");
        response.status == 200 && response.json()["shards"].as_array().unwrap().len() == count
    })
    .await;
}

/// The lines of an export response, and its cursor.
fn export(site: &Site, query: &str) -> (Vec<Value>, Option<String>) {
    let mut connection = seawall_testkit::http::blocking::Connection::open(site.graph).unwrap();
    let response = connection.get(&format!("/v1/export?{query}")).unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    let mut lines: Vec<Value> =
        response.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let next = lines.pop().unwrap().get("next").map(string);
    (lines, next)
}

/// The path that continues the change stream of shard 0 from now.
fn changes_from_now(site: &Site) -> String {
    let head = http_get(site.graph, "/v1/changes").json();
    let path = format!("/v1/changes?after={}&topology={}", head["next"], string(&head["topology"]));
    assert_eq!(http_get(site.graph, &path).status, 200);
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_apply_once_and_are_read_back_across_splits_and_a_rollback() {
    let site = Site::temporary();
    let _leader = start(&site, &[]);
    let standby_site = sharing_data_with(&site);
    let _standby = start(&standby_site, &[]);
    let mut client = GraphClient::new(site.graph_resp);
    let hub = number(&mut client, "OBJ.ADD user FIELDS name hub").await;
    let (shared, clock) = (Arc::new(Shared::default()), Arc::new(SystemClock::new()));
    let (mut workers, mut progress) = (JoinSet::new(), Vec::new());
    for n in 0..4 {
        let worker = Worker::new(site.graph_resp, n, true, hub, n as u64, clock.clone(), shared.clone());
        progress.push(worker.last_success());
        workers.spawn(worker.with_pause(20).run());
    }
    let let_all_write = async || {
        for _ in 0..10 {
            let now = clock.now();
            eventually("every client is served", async || progress.iter().all(|last| last.get() > now)).await;
        }
    };
    let steps: [(&[&str], usize); 4] =
        [(&["--shard", "0"], 2), (&["--complete"], 2), (&["--shard", "0"], 3), (&["--rollback"], 2)];
    for (args, shards) in steps {
        let_all_write().await;
        split(&site, "graph", args);
        wait_for_shards(&standby_site, shards).await;
    }
    let_all_write().await;
    shared.stop.store(true, Ordering::Relaxed);
    let mut ledger = Ledger::default();
    for report in workers.join_all().await {
        let faults = (report.abandoned, report.unexpected_replies, report.read_violations);
        assert_eq!(faults, (0, 0, 0), "{:?}", report.examples);
        ledger.merge(report.ledger);
    }
    let found = audit::compare(&ledger, &mut client).await;
    let faults = [found.lost, found.duplicated, found.miscounted, found.unpaired, found.unreadable];
    assert!(faults == [0; 5] && found.edges > 0, "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotency_keys_tickets_and_export_cursors_outlast_a_split_and_its_rollback() {
    let site = Site::temporary();
    let _up = start(&site, &[]);
    let mut client = GraphClient::new(site.graph_resp);
    // More keys than a ticket holds, so that it falls back to positions.
    let mut users = Vec::new();
    for n in 0..70 {
        users.push(number(&mut client, &format!("OBJ.ADD user FIELDS name u{n}")).await);
    }
    for (round, args, shards) in [(1, &["--shard", "0"][..], 2), (2, &["--rollback"], 1)] {
        // Each write is undone afterwards, so applying it again would show. Both ends take a turn as `id1`.
        let (a, b) = (id_in_half(false, round), id_in_half(true, round));
        let mut keyed = Vec::new();
        for (id1, id2) in [(a, b), (b, a)] {
            keyed.push(format!("ASSOC.ADD {id1} friend_requested {id2} KEY add-{id1}"));
            keyed.push(format!("ASSOC.CHANGETYPE {id1} friend_requested {id2} friend KEY retype-{id1}"));
            keyed.push(format!("ASSOC.DELETE {id1} friend {id2} KEY delete-{id1}"));
        }
        for command in &keyed {
            assert_eq!(number(&mut client, command).await, 1, "{command}");
        }
        let versions = async |client: &mut GraphClient| {
            let mut all = Vec::new();
            for list in
                [a, b].iter().flat_map(|id| ["friend_requested", "friend"].map(|t| format!("{id} {t}")))
            {
                all.push(number(client, &format!("GRAPH.VERSION SOURCE LIST {list}")).await);
            }
            all
        };
        let (versions_before, changes) = (versions(&mut client).await, changes_from_now(&site));
        let (all, _) = export(&site, "");
        let pages = [5, 60].map(|limit| export(&site, &format!("limit={limit}")));

        split(&site, "graph", args);
        wait_for_shards(&site, shards).await;
        for (n, id) in users.iter().enumerate() {
            assert_eq!(name(&mut client, *id).await, Some(format!("u{n}")));
        }
        for command in &keyed {
            assert_eq!(number(&mut client, command).await, 1, "{command} again");
        }
        assert_eq!(versions(&mut client).await, versions_before, "a write was applied twice");
        for (first, next) in pages {
            assert_eq!([first, export(&site, &format!("after={}", next.unwrap())).0].concat(), all);
        }
        assert_eq!(http_get(site.graph, &changes).error_code(), "changes_gone");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inverses_are_repaired_from_the_shard_that_lost_nothing() {
    needs!(PYTHON);
    let (site, two_shards) = (Site::temporary(), ["--set", "graph.shards=2"]);
    let mut up = start(&site, &two_shards);
    let mut client = GraphClient::new(site.graph_resp);
    let (intact, [added, deleted, changed]) = (id_in_half(false, 1), [1, 2, 3].map(|n| id_in_half(true, n)));
    for id in [deleted, changed] {
        run(&mut client, &format!("ASSOC.ADD {intact} follows {id} TIME 9")).await;
    }
    let backup = Backup::of(&site, "graph-1");
    run(&mut client, &format!("ASSOC.ADD {intact} follows {added} TIME 7")).await;
    run(&mut client, &format!("ASSOC.DELETE {intact} follows {deleted}")).await;
    run(&mut client, &format!("ASSOC.ADD {intact} follows {changed} TIME 5")).await;

    let mut issued = BTreeSet::new();
    for history in [11, 12] {
        up.process.kill().unwrap();
        backup.restore(history, "");
        up = start(&site, &two_shards);
        let repaired = async || metric(site.graph, "seawall_graph_inverses_repaired_total") == Some(3);
        eventually("three inverses are repaired", repaired).await;
        for (id, time) in [(added, Some(7)), (deleted, None), (changed, Some(5))] {
            let inverse = run(&mut client, &format!("ASSOC.RANGE {id} followed_by 0 9")).await;
            assert_eq!(inverse.items().get(1).and_then(Reply::number), time);
            let count = number(&mut client, &format!("ASSOC.COUNT {id} followed_by")).await;
            assert_eq!(count, u64::from(time.is_some()));
        }
        assert_eq!(number(&mut client, &format!("ASSOC.COUNT {intact} follows")).await, 2);
        let new = number(&mut client, &format!("OBJ.ADD user NEAR {added} FIELDS name new")).await;
        assert!(issued.insert(new), "an id was issued again");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_tickets_read_the_current_state_after_a_promotion_that_lost_commits() {
    needs!(POSTGRES);
    let mut databases = Databases::start().await;
    let site = Site::temporary();
    let _up = start(&site, &["--set", &databases.setting()]);
    let mut client = GraphClient::new(site.graph_resp);
    let ann = number(&mut client, "OBJ.ADD user FIELDS name kept").await;
    databases.stop_replication();
    let mut lost = Vec::new();
    for _ in 0..70 {
        lost.push(number(&mut client, "OBJ.ADD user FIELDS name lost").await);
    }
    run(&mut client, &format!("OBJ.UPDATE {ann} FIELDS name lost")).await;
    assert_eq!(name(&mut client, ann).await.as_deref(), Some("lost"));
    let ticket = format!("Seawall-Ticket: {}", run(&mut client, "TICKET").await.text().unwrap());
    let changes = changes_from_now(&site);

    databases.promote_standby().await;
    let new = number(&mut client, "OBJ.ADD user KEY new FIELDS name new").await;
    assert!(!lost.contains(&new), "an id was issued again");
    assert_eq!(name(&mut client, ann).await.as_deref(), Some("kept"));
    assert_eq!(name(&mut client, lost[69]).await, None);
    // The version that the ticket names is used again.
    assert_eq!(number(&mut client, &format!("OBJ.UPDATE {ann} KEY again FIELDS name again")).await, 2);
    eventually("a read with the old ticket succeeds", async || {
        let response =
            request(site.graph, "GET", &format!("/v1/objects/{ann}"), "localhost", &[&ticket], b"");
        response.status == 200 && {
            assert_eq!(response.json()["fields"]["name"], "again");
            true
        }
    })
    .await;
    for path in [changes.as_str(), changes.split('&').next().unwrap()] {
        eventually("the old position is refused", async || http_get(site.graph, path).status == 410).await;
    }
}
