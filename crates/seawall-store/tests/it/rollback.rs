//! What follows a switchover: soaking, rolling back to the file, and completing the move.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seawall_policy::Clock;
use seawall_policy::placement::hash::hk;
use seawall_store::moving::{Move, MoveError, MoveFailpoints, Phase, Progress};
use seawall_store::{
    Epoch, Failpoints, Migration, OpenError, Position, Scope, ShardSet, WriteOutcome, limits,
};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually_blocking};
use tempfile::TempDir;

use crate::moving::{
    StopOnDrop, before_switchover, job, keep_going, run_move, source_and_target, stop_after,
};
use crate::support::{
    Client, Engine, HK, TABLES, block_on, committed_at, counter_value, files, increment_with_event, insert,
    is_replay, items, write_and_wait,
};

/// A moved shard, with item 1 written to its file and item 2 to the server.
struct MovedShard {
    e: Engine,
    job: Move,
    client: Client,
    server: Cluster,
}

impl MovedShard {
    fn new() -> MovedShard {
        let (server, e, to) = source_and_target(1, "moved");
        let moved = MovedShard { job: job(&e, &to), client: Client::new(&to), e, server };
        moved.insert(1);
        run_move(&moved.job).unwrap();
        moved.insert(2);
        moved
    }

    fn insert(&self, id: i64) -> Position {
        block_on(self.e.commit(insert(id)))
    }

    fn items(&self) -> Vec<i64> {
        block_on(self.e.items())
    }

    fn copy_of_file(&self) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        self.e.file().execute("VACUUM INTO $1", [copy.path().join("test-0.db").to_str()]).unwrap();
        copy
    }

    fn open_copy(&self, copy: &TempDir) -> Result<ShardSet, OpenError> {
        files(copy.path(), &self.e.clock, Failpoints::default()).open("test", 1, TABLES)
    }

    /// Runs statements on the server.
    fn run(&self, text: &str) {
        self.client.run(text).unwrap();
    }

    fn roll_back(&self) {
        self.job.roll_back(keep_going).unwrap();
    }

    fn sides_match(&self) -> bool {
        self.e.verify(&self.e.file_url()).tables == self.e.verify(&self.job.to).tables
    }

    /// A rollback that fails after deactivating the server's copy and before activating the file.
    fn roll_back_halfway(&self) {
        let refuse = "CREATE TRIGGER refuse BEFORE DELETE ON sw_meta BEGIN SELECT raise(FAIL, 'killed'); END";
        self.e.file().execute_batch(refuse).unwrap();
        let halfway = self.job.roll_back(keep_going);
        assert!(matches!(halfway, Err(MoveError::Unfinished { .. })), "{halfway:?}");
        self.e.file().execute_batch("DROP TRIGGER refuse").unwrap();
    }
}

const ITEMS: &str = "SELECT count(*) FROM item";

#[test]
fn repeated_moves_and_rollbacks_lose_no_calls() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let (e, other) = (&m.e, m.e.other_process());
    let (stop, committed) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for (set, from) in [(&e.set, 0), (&other, 1 << 32)] {
            let (stop, committed) = (&stop, &committed);
            scope.spawn(move || {
                block_on(async {
                    for key in (from..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                        committed_at(&set.get(0).write(increment_with_event(key), e.deadline()).await);
                        let acknowledged = committed.fetch_add(1, Ordering::SeqCst) + 1;
                        assert!(counter_value(set.get(0)).await >= acknowledged as i64, "a stale read");
                    }
                });
            });
        }
        let _stop_guard = StopOnDrop(&stop);
        for _ in 0..3 {
            run_move(&m.job).unwrap();
            m.job.soak(Duration::from_millis(200), keep_going).unwrap();
            m.roll_back();
            let before = committed.load(Ordering::SeqCst);
            eventually_blocking("writes continue in the file", || {
                committed.load(Ordering::SeqCst) > before + 10
            });
        }
    });
    let all = committed.into_inner() as i64;
    assert_eq!(m.e.in_file("SELECT n FROM counter"), Some(all));
    assert_eq!(m.e.in_file("SELECT count(*) FROM sw_log"), Some(all));
    let again = block_on(e.write(increment_with_event(0)));
    assert!(is_replay(&again), "{again:?}");
}

#[test]
fn soak_streams_every_kind_of_change() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let mut changes = [
        format!("INSERT INTO test_0.sample VALUES ({HK}, 1, -1, -0.1, 'Grüße 🌊', '\\x00ff', true)"),
        format!("INSERT INTO test_0.sample (hk, id) VALUES ({HK}, 0)"),
        "UPDATE test_0.sample SET flag = NOT flag".to_owned(),
        "UPDATE test_0.item SET id = 0 WHERE id = 2".to_owned(),
        "DELETE FROM test_0.item WHERE id = 1".to_owned(),
    ]
    .into_iter();
    let soaked = m.job.soak(Duration::from_secs(60), |progress| {
        if progress.phase == Phase::Streaming {
            assert!(m.sides_match());
            let Some(change) = changes.next() else { return ControlFlow::Break(()) };
            m.run(&change);
            assert!(!m.sides_match(), "{change}");
        }
        ControlFlow::Continue(())
    });
    assert!(matches!(soaked, Err(MoveError::Stopped)), "{soaked:?}");
    assert_eq!(m.client.number("SELECT count(*) FROM test_0.sw_touched_item"), Some(0));
    let nothing_is_copied = |progress: &Progress<'_>| {
        assert!(progress.phase != Phase::Copying || progress.rows == 0, "{progress:?}");
        ControlFlow::Continue(())
    };
    m.job.roll_back(nothing_is_copied).unwrap();
    assert_eq!(m.items(), [0]);
}

#[test]
fn interrupted_rollback_resumes() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let rows = limits::MOVE_ROWS_MAX as i64 + 10;
    m.run(&format!("INSERT INTO test_0.item SELECT {HK}, i, 'x' FROM generate_series(3, {rows}) AS i"));
    let mut steps = 0;
    loop {
        m.insert(-steps);
        steps += 1;
        match m.job.roll_back(stop_after(steps)) {
            Err(MoveError::Stopped) => assert_eq!(m.e.in_file(ITEMS), None),
            result => break drop(result.unwrap()),
        }
    }
    assert!(steps > 10, "{steps}");
    assert_eq!(m.e.in_file(ITEMS), Some(rows + steps));
    assert_eq!(m.job.roll_back(keep_going).unwrap()[0].rows, 0, "repeating the rollback does nothing");
}

#[test]
fn any_access_finishes_a_killed_rollback() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let write = || assert!(m.insert(3) > Position(2));
    let accessors: [&dyn Fn(); 4] =
        [&|| assert_eq!(m.items(), [1, 2]), &|| drop(m.e.other_process()), &|| m.roll_back(), &write];
    for access in accessors {
        run_move(&m.job).unwrap();
        m.roll_back_halfway();
        assert_eq!(m.e.in_file(ITEMS), None);
        access();
        assert!(m.e.in_file(ITEMS) >= Some(2));
    }
}

#[test]
fn writer_finishes_a_killed_move() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.run("ALTER TABLE test_0.sw_meta RENAME TO sw_arriving");
    m.run("ALTER TABLE test_0.sw_shard RENAME TO moved_sw_shard");
    m.insert(3);
    assert_eq!(m.items(), [1, 2, 3]);
}

#[test]
fn file_stays_inactive_until_standby_has_the_rollback() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.roll_back_halfway();
    let wait_for = |standby: &str| {
        m.run(&format!("ALTER SYSTEM SET synchronous_standby_names = '{standby}'"));
        m.run("SELECT pg_reload_conf()");
    };
    let is_commit_blocked =
        || m.client.number("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'") > Some(0);
    let probe = Client::new(&m.server.url());

    wait_for("away");
    eventually_blocking("commits wait for the standby", || {
        drop(probe.start("SELECT pg_logical_emit_message(true, '', '')"));
        is_commit_blocked()
    });
    let rejected = block_on(write_and_wait(m.e.shard(), insert(3), m.e.clock.now() + Duration::from_secs(1)));
    assert!(matches!(rejected, WriteOutcome::Rejected(_)), "{rejected:?}");
    assert_eq!(m.e.in_file(ITEMS), None);

    wait_for("");
    eventually_blocking("no commit waits", || !is_commit_blocked());
    m.insert(3);
    assert_eq!(m.e.in_file(ITEMS), Some(3));
}

#[test]
fn stale_file_copy_cannot_activate_either_side() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let copy = m.copy_of_file();
    m.roll_back();
    let old = m.open_copy(&copy);
    assert!(matches!(old, Err(OpenError::OtherFile { .. })), "{old:?}");
    m.job.prepare(keep_going).unwrap();
    let old = m.open_copy(&copy);
    assert!(matches!(old, Err(OpenError::Arriving { .. })), "{old:?}");
}

#[test]
fn writer_that_missed_rollback_skips_the_next_copy() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.roll_back();
    assert_eq!(m.job.prepare(keep_going).unwrap()[0].rows, 2);
    m.insert(3);
    assert_eq!(m.e.in_file(ITEMS), Some(3));
    assert_eq!(m.client.number("SELECT count(*) FROM test_0.item"), Some(2));
}

#[test]
fn server_is_not_needed_after_rollback() {
    needs!(POSTGRES);
    let mut m = MovedShard::new();
    let mut changed = m.e.shard().changed();
    assert_eq!((m.items(), m.items()), (vec![1, 2], vec![1, 2]));
    m.roll_back();
    block_on(m.server.crash()).unwrap();
    let other = m.e.other_process();
    block_on(async {
        let position = committed_at(&other.get(0).write(insert(3), m.e.deadline()).await);
        let notified = changed.wait_for(|newest| *newest >= position);
        tokio::time::timeout(HANG, notified).await.unwrap().unwrap();
    });
    m.insert(4);
    assert_eq!(m.items(), [1, 2, 3, 4]);
}

#[test]
fn fence_survives_rollback() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    committed_at(&block_on(m.e.shard().fence(Scope::Shard, Epoch(5))));
    m.roll_back();
    assert_eq!(m.e.other_process().get(0).epoch(), Epoch(5));
    assert!(matches!(block_on(m.e.write(insert(3))), WriteOutcome::Rejected(_)));
}

#[test]
fn direct_connection_blocks_rollback_and_fails_after_it() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let open_directly = || m.e.open(Some(&m.job.to), TABLES);
    let (busy, idle) = (open_directly().unwrap(), open_directly().unwrap());
    let connect = || assert_eq!(block_on(items(busy.get(0))), [1, 2]);
    for rejected in [m.job.roll_back(before_switchover(connect)), m.job.roll_back(|_| ControlFlow::Break(()))]
    {
        assert!(matches!(rejected, Err(MoveError::Named { .. })), "{rejected:?}");
    }
    drop(busy);
    while m.client.number("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") != Some(0) {
        std::thread::sleep(Duration::from_millis(10));
    }
    m.roll_back();
    let deadline = m.e.clock.now() + Duration::from_millis(300);
    let outcome = block_on(write_and_wait(idle.get(0), insert(3), deadline));
    assert!(matches!(outcome, WriteOutcome::Rejected(_)), "{outcome:?}");
    assert!(open_directly().unwrap_err().to_string().contains("has moved back to"));
    m.job.cancel().unwrap();
    assert_eq!(m.client.number("SELECT count(*) FROM pg_namespace WHERE nspname = 'test_0'"), Some(0));
    assert_eq!(m.items(), [1, 2]);
}

#[test]
fn change_log_overflow_makes_rollback_copy_again() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.run(&format!("SELECT setval('test_0.sw_touched_item_n', {})", limits::MOVE_CHANGES_MAX));
    m.insert(0);
    let logged = m.client.number("SELECT count(*) FROM test_0.sw_touched_item");
    assert_eq!(logged, Some(1), "only item 2 was logged");
    m.job.roll_back(before_switchover(|| assert!(m.insert(-1) > Position(0)))).unwrap();
    assert_eq!(m.e.in_file(ITEMS), Some(4));
}

#[test]
fn rollback_keeps_migrations_applied_on_server() {
    needs!(POSTGRES);
    const NEWER: &[Migration] = &[
        TABLES[0],
        Migration {
            version: 2,
            sql: "ALTER TABLE item RENAME COLUMN id TO number;
                  CREATE TABLE extra (hk BIGINT PRIMARY KEY); INSERT INTO extra VALUES (1)",
        },
    ];
    let m = MovedShard::new();
    let start = || m.e.open(None, NEWER).unwrap();
    start();
    m.run("UPDATE test_0.item SET number = 10 * number; UPDATE test_0.extra SET hk = 2");
    let older = m.job.roll_back(keep_going);
    assert!(matches!(older, Err(MoveError::Open(OpenError::TooNew { .. }))), "{older:?}");
    Move { sets: vec![("test", NEWER)], ..job(&m.e, &m.job.to) }.roll_back(keep_going).unwrap();
    start();
    assert_eq!(m.e.in_file("SELECT sum(number) FROM item"), Some(30));
    assert_eq!(m.e.in_file("SELECT sum(hk) FROM extra"), Some(2));
}

#[test]
fn differing_row_in_file_prevents_rollback() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.e.file().execute_batch("UPDATE moved_item SET body = 'another'").unwrap();
    let rejected = m.job.roll_back(keep_going);
    assert!(matches!(rejected, Err(MoveError::Differs { .. })), "{rejected:?}");
    m.insert(3);
    m.roll_back();
    assert!(m.sides_match());
}

#[test]
fn writers_stay_on_server_if_backup_blocks_switchover() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.run("BEGIN; SELECT * FROM test_0.sw_shard");
    let rejected = m.job.roll_back(keep_going);
    assert!(matches!(rejected, Err(MoveError::Server(_))), "{rejected:?}");
    m.insert(0);
    drop(m.e.other_process());
    assert_eq!(m.e.in_file(ITEMS), None);
    let copy = m.copy_of_file();
    m.run("COMMIT");
    m.roll_back();
    assert_eq!(m.e.in_file(ITEMS), Some(3));
    let old = m.open_copy(&copy);
    assert!(matches!(old, Err(OpenError::OtherFile { .. })), "copied during the failed attempt: {old:?}");
}

#[test]
fn writers_stay_on_file_if_backup_blocks_switchover() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.roll_back();
    m.job.prepare(keep_going).unwrap();
    m.run("BEGIN; SELECT * FROM test_0.moved_sw_shard");
    let rejected = run_move(&m.job);
    assert!(matches!(rejected, Err(MoveError::Slow { .. })), "{rejected:?}");
    m.insert(3);
    assert_eq!(m.e.in_file(ITEMS), Some(3));
}

const KILL_CONNECTIONS: &str = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity
     WHERE datname = current_database() AND pid <> pg_backend_pid()";

#[test]
fn disconnected_rollback_still_excludes_other_moves() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let result = m.job.roll_back(before_switchover(|| {
        m.run(KILL_CONNECTIONS);
        assert!(matches!(m.job.roll_back(keep_going), Err(MoveError::Another { .. })));
    }));
    assert!(matches!(result, Err(MoveError::Server(_))), "{result:?}");
    m.roll_back();
    let cancel = || assert!(matches!(m.job.cancel(), Err(MoveError::Another { .. })));
    m.job.run(before_switchover(cancel)).unwrap();
    assert_eq!(m.items(), [1, 2]);
}

#[test]
fn forwarded_open_waits_for_long_migration() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    m.run(&format!("BEGIN; SELECT pg_advisory_xact_lock({})", hk(b"test_0")));
    std::thread::scope(|scope| {
        let opening = scope.spawn(|| m.e.open(None, TABLES));
        std::thread::sleep(limits::STATEMENT_TIME_MAX + Duration::from_secs(1));
        let has_waited = !opening.is_finished();
        m.run("COMMIT");
        opening.join().unwrap().unwrap();
        assert!(has_waited);
    });
}

#[test]
fn server_that_lost_the_rollback_is_not_used() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    assert_eq!((m.items(), m.items()), (vec![1, 2], vec![1, 2]));
    m.roll_back();
    m.run("ALTER TABLE test_0.moved_sw_shard RENAME TO sw_shard");
    m.run(KILL_CONNECTIONS);
    m.insert(3);
    assert_eq!((m.e.in_file(ITEMS), m.items()), (Some(3), vec![1, 2, 3]));
}

#[test]
fn leave_changes_failpoint_is_detected_on_rollback() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let faulty = Move { plants: MoveFailpoints { leave_changes: true }, ..job(&m.e, &m.job.to) };
    faulty.roll_back(before_switchover(|| assert!(m.insert(3) > Position(0)))).unwrap();
    assert!(!m.sides_match());
}

#[test]
fn completed_move_keeps_only_the_forwarding_address() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let fill = format!(
        "INSERT INTO test_0.sample (hk, id, text) SELECT {HK}, i, repeat('x', 100000) FROM generate_series(1, 50) AS i"
    );
    m.run(&fill);
    m.roll_back();
    assert!(matches!(m.job.complete(), Err(MoveError::NotMoved { .. })));
    assert_eq!(m.e.in_file("SELECT count(*) FROM sample"), Some(50));
    run_move(&m.job).unwrap();
    m.job.complete().unwrap();
    m.job.complete().unwrap();
    let files = std::fs::read_dir(m.e.data()).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < 200_000, "{bytes}");
    for (catalog, name) in [("pg_class", "relname"), ("pg_proc", "proname"), ("pg_trigger", "tgname")] {
        let capture_objects = format!("SELECT count(*) FROM {catalog} WHERE {name} LIKE 'sw_touch%'");
        assert_eq!(m.client.number(&capture_objects), Some(0));
    }
    assert!(matches!(m.job.roll_back(keep_going), Err(MoveError::Completed { .. })));
    m.insert(3);
    assert_eq!(block_on(items(m.e.other_process().get(0))), [1, 2, 3]);
}

#[test]
fn file_keeps_rows_if_server_is_stale_empty_or_foreign() {
    needs!(POSTGRES);
    let m = MovedShard::new();
    let assert_rejected = |expected: &str| {
        for error in [m.job.complete().unwrap_err(), m.job.roll_back(keep_going).unwrap_err()] {
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert_eq!(m.e.in_file("SELECT count(*) FROM moved_item"), Some(1));
    };
    m.run("UPDATE test_0.sw_shard SET seq = 0");
    assert_rejected("is older in the database");
    m.run("DROP SCHEMA test_0 CASCADE");
    assert_rejected("restore a backup");
    drop(Engine::on(Some(m.job.to.clone()), 1));
    assert_rejected("another set");
}
