//! Codes after the store has lost commits, which the tests imitate by emptying its tables.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_links::Config;
use seawall_links::service::{LinkError, Service, ShortenRequest};
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Expect, Op, Sql, WriteOutcome};
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::HANG;
use tempfile::tempdir;

use crate::support::{config, files, host};

const DAY: Duration = Duration::from_secs(24 * 3600);
const LOSE: [Sql; 2] = [
    Sql { name: "lose the links", text: "DELETE FROM links" },
    Sql { name: "lose the counters", text: "DELETE FROM links_block" },
];
const NEW_HISTORY: Sql = Sql {
    name: "a new history",
    text: "INSERT OR REPLACE INTO sw_meta (name, value) VALUES ('history', $1)",
};

async fn open(shards: u32, data: &Path, clock: &Arc<TestClock>) -> Arc<Service> {
    let host = Host { clock: clock.clone(), ..host() };
    let config = Config { shards, block_size: 20, ..config() };
    seawall_links::open(&config, &host, files(data, &host.clock, 1)).await.unwrap()
}

async fn shorten(service: &Service, alias: Option<&str>, key: Option<&str>) -> Result<String, LinkError> {
    let request = ShortenRequest { url: "https://example.org/", alias, key, ..Default::default() };
    let shortened = service.shorten(request, Deadline::after(service.clock.now(), HANG)).await?;
    Ok(shortened.link.id.code.to_string())
}

/// Takes the last shard back to its state before the first link.
async fn restore(service: Arc<Service>, history: u64) {
    let shard = service.storage.shards().iter().last().unwrap();
    let mut ops: Vec<Op> = LOSE.iter().map(|sql| Op { sql, args: Vec::new(), expect: Expect::Any }).collect();
    ops.push(Op { sql: &NEW_HISTORY, args: vec![history.to_string().into()], expect: Expect::Any });
    let batch = Batch { hk: shard.hk_min(), key: None, owned: None, ops, tell: Vec::new() };
    assert!(matches!(shard.write(batch, service.clock.now() + HANG).await, WriteOutcome::Committed { .. }));
}

#[tokio::test]
async fn lost_codes_are_not_issued_again_however_often_one_backup_is_restored() {
    for shards in [1, 3] {
        let (data, clock, mut issued) = (tempdir().unwrap(), TestClock::new(), HashSet::new());
        for (history, downtime) in (0..).zip([Duration::ZERO, Duration::ZERO, 200 * DAY, Duration::ZERO]) {
            let processes =
                [open(shards, data.path(), &clock).await, open(shards, data.path(), &clock).await];
            for n in 0..60 {
                let key = format!("{history} {n}");
                let code = shorten(&processes[n % 2], None, (n % 3 == 0).then_some(&key)).await.unwrap();
                assert_eq!(code.len(), if history == 0 { 7 } else { 8 });
                assert!(issued.insert(code), "a code was issued again in history {history}");
            }
            let [process, _] = processes;
            restore(process, history + 1).await;
            clock.advance_wall(downtime);
        }
    }
}

#[tokio::test]
async fn codes_are_generated_and_stay_distinct_after_a_clock_was_ahead() {
    for shards in [1, 3] {
        let data = tempdir().unwrap();
        let clock = TestClock::new();
        restore(open(shards, data.path(), &clock).await, 1).await;
        let mut issued = HashSet::new();
        // Several blocks each time.
        let mut create = async |service: &Service| {
            for _ in 0..70 {
                let code = shorten(service, None, None).await.unwrap();
                assert!(code.len() == 8 && issued.insert(code));
            }
        };

        clock.advance_wall(40 * DAY);
        let started_ahead = open(shards, data.path(), &clock).await;
        create(&started_ahead).await;
        clock.rewind_wall(40 * DAY);
        create(&started_ahead).await;

        let restarted = open(shards, data.path(), &clock).await;
        create(&restarted).await;
        assert_eq!(shorten(&restarted, Some("launch"), None).await.unwrap(), "launch");
        clock.advance_wall(40 * DAY);
        create(&restarted).await;
        clock.rewind_wall(40 * DAY);

        restore(restarted, 2).await;
        create(&*open(shards, data.path(), &clock).await).await;
    }
}
