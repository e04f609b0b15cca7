//! Moving shards to PostgreSQL: under writes, interrupted at any step, and followed by open handles.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use seawall_policy::Clock;
use seawall_store::moving::{Move, MoveError, MoveFailpoints, Phase, Progress};
use seawall_store::{
    Batch, Epoch, Failpoints, Freshness, OpenError, Position, Shard, Sql, Value, WriteOutcome,
};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually_blocking};

use crate::postgres::{database, fast_server};
use crate::support::{
    Client, Engine, INSERT, ITEMS, NEXT, TABLES, batch, block_on, committed_at, counter_value, files_on,
    increment_with_event, insert, is_replay, items, op,
};

/// Stops the writers on drop, so that a failing test does not hang.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A server, an engine on files, and the URL of a new database to move it to.
pub(crate) fn source_and_target(shards: u32, name: &str) -> (Cluster, Engine, String) {
    let server = fast_server();
    let to = database(&server, name);
    (server, Engine::new(shards), to)
}

pub(crate) fn keep_going(_: &Progress<'_>) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

pub(crate) fn stop_after(steps: i64) -> impl FnMut(&Progress<'_>) -> ControlFlow<()> {
    let mut steps_left = 0..steps;
    move |_| steps_left.next().map_or(ControlFlow::Break(()), |_| ControlFlow::Continue(()))
}

pub(crate) fn before_switchover(mut work: impl FnMut()) -> impl FnMut(&Progress<'_>) -> ControlFlow<()> {
    move |progress| {
        if progress.phase == Phase::Switching {
            work();
        }
        ControlFlow::Continue(())
    }
}

/// A move of all of an engine's shards.
pub(crate) fn job(e: &Engine, to: &str) -> Move {
    Move {
        from: e.data().to_owned(),
        to: to.to_owned(),
        password_file: None,
        sets: vec![("test", TABLES)],
        clock: e.clock.clone(),
        seed: 11,
        plants: MoveFailpoints::default(),
    }
}

pub(crate) fn run_move(job: &Move) -> Result<u64, MoveError> {
    job.run(keep_going).map(|moved| moved.iter().map(|moved| moved.rows).sum())
}

/// Increments the counter with idempotency key `key`, retrying until it commits.
async fn increment_until_committed(e: &Engine, shard: &Shard, key: u64) {
    for _ in 0..100 {
        let outcome = shard.write(increment_with_event(key), e.deadline()).await;
        if matches!(outcome, WriteOutcome::Committed { .. }) {
            return;
        }
    }
    panic!("{key} was never written");
}

#[test]
fn move_under_writes_loses_and_duplicates_nothing() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(1, "moved");
    block_on(async {
        for id in 0..2000 {
            e.commit(insert(id)).await;
        }
    });
    let other = e.other_process();
    let (stop, progress) = (AtomicBool::new(false), [AtomicU64::new(0), AtomicU64::new(0)]);
    let counts = std::thread::scope(|scope| {
        let writers =
            [(&e.set, 0, &progress[0]), (&other, 1 << 32, &progress[1])].map(|(set, from, progress)| {
                let (e, stop) = (&e, &stop);
                scope.spawn(move || {
                    block_on(async {
                        let mut done = 0;
                        while !stop.load(Ordering::Relaxed) {
                            increment_until_committed(e, set.get(0), from + done).await;
                            done += 1;
                            progress.store(done, Ordering::Relaxed);
                            assert_eq!(items(set.get(0)).await.len(), 2000);
                        }
                        done
                    })
                })
            });
        let stop_guard = StopOnDrop(&stop);
        assert!(run_move(&job(&e, &to)).unwrap() >= 2000);
        for done in &progress {
            let before = done.load(Ordering::Relaxed);
            eventually_blocking("the writer continues on the server", || {
                done.load(Ordering::Relaxed) > before + 10
            });
        }
        drop(stop_guard);
        writers.map(|writer| writer.join().unwrap())
    });
    let all = counts.iter().sum::<u64>() as i64;
    block_on(async {
        for set in [&e.set, &other, &e.other_process()] {
            assert_eq!(counter_value(set.get(0)).await, all);
            assert_eq!(set.get(0).epoch(), Epoch(1));
        }
        // Results from before the move are still replayed, and the event stream has no gap.
        let again = e.write(increment_with_event(0)).await;
        assert!(is_replay(&again), "{again:?}");
        let mut event_count = 0;
        let mut from = Position(0);
        while let Some((last, _)) = e.shard().changes(from, 1000).await.unwrap().last() {
            event_count += e.shard().changes(from, 1000).await.unwrap().len() as i64;
            from = *last;
        }
        assert_eq!(event_count, all);
    });
    let client = Client::new(&to);
    assert_eq!(client.number("SELECT n FROM test_0.counter"), Some(all));
    assert_eq!(client.number("SELECT count(*) FROM test_0.item"), Some(2000));
}

#[test]
fn watcher_follows_shard_to_the_server() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(1, "watched");
    block_on(e.commit(insert(1)));
    let mut changed = e.shard().changed();
    run_move(&job(&e, &to)).unwrap();
    let elsewhere = e.other_process();
    block_on(async {
        let position = committed_at(&elsewhere.get(0).write(insert(2), e.deadline()).await);
        let notified = changed.wait_for(|newest| *newest >= position);
        tokio::time::timeout(HANG, notified).await.unwrap().unwrap();
        let read = e.shard().read(Freshness::AtLeast(position), &ITEMS, vec![]).await.unwrap();
        assert_eq!(read.rows.len(), 2);
    });
}

#[test]
fn all_value_types_survive_a_move() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(3, "values");
    const SAMPLE: Sql =
        Sql { name: "a sample", text: "INSERT INTO sample VALUES ($1, $2, $3, $4, $5, $6, $7)" };
    block_on(async {
        for (id, shard) in (0..).zip(e.set.iter()) {
            let hk = shard.hk_min();
            let full = vec![
                hk.into(),
                id.into(),
                i64::MIN.into(),
                (-0.1_f64).into(),
                "Grüße 🌊\u{7f}".into(),
                vec![0_u8, 255].into(),
                (id % 2 == 0).into(),
            ];
            let empty = [vec![hk.into(), (id + 10).into()], vec![Value::Null; 5]].concat();
            let batch = Batch { hk, ..batch(vec![op(&SAMPLE, full), op(&SAMPLE, empty)]) };
            committed_at(&shard.write(batch, e.deadline()).await);
        }
    });
    let dir = e.file_url();
    let before = e.verify(&dir);
    // A row changed during the move takes a different code path from a copied one.
    const TOUCH: Sql = Sql { name: "touch samples", text: "UPDATE sample SET id = id WHERE hk = $1" };
    let touch = batch(vec![op(&TOUCH, vec![e.shard().hk_min().into()])]);
    job(&e, &to).run(before_switchover(|| _ = block_on(e.commit(touch.clone())))).unwrap();
    let after = e.verify(&to);
    assert_eq!(before.tables, after.tables);
    assert_eq!(e.verify(&dir).tables, after.tables, "the file still has its rows");
    assert!(before.wrong.is_empty() && after.wrong.is_empty(), "{:?} {:?}", before.wrong, after.wrong);
    Client::new(&to).run("UPDATE test_1.sample SET flag = NOT flag WHERE flag IS NOT NULL").unwrap();
    assert_ne!(e.verify(&to).tables, after.tables, "one flag differs");
    Client::new(&to).run("UPDATE test_1.sample SET hk = 0 - hk").unwrap();
    assert_eq!(e.verify(&to).wrong.len(), 1, "rows of another shard");
}

#[test]
fn interrupted_move_resumes_and_hides_partial_copy() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(2, "broken");
    let insert_into = |shard: &Shard, id| {
        let hk = shard.hk_min();
        let batch = Batch { hk, ..batch(vec![op(&INSERT, vec![hk.into(), id, "x".into()])]) };
        block_on(shard.write(batch, e.deadline()))
    };
    const CHANGE: Sql =
        Sql { name: "change an item", text: "UPDATE item SET body = $2 WHERE hk = $1 AND id = 0" };
    const BODY: Sql = Sql { name: "its text", text: "SELECT body FROM item WHERE id = 0" };
    for id in 0..20 {
        for shard in e.set.iter() {
            committed_at(&insert_into(shard, id.into()));
        }
    }
    let job = job(&e, &to);
    let mut steps = 0;
    let mut id = 100_i64;
    loop {
        // Each attempt gets one step further.
        let result = job.run(stop_after(steps));
        for shard in e.set.iter() {
            committed_at(&insert_into(shard, id.into()));
        }
        // In most attempts this row has already been copied.
        let change = op(&CHANGE, vec![e.shard().hk_min().into(), id.to_string().into()]);
        block_on(e.commit(batch(vec![change])));
        id += 1;
        match result {
            Err(MoveError::Stopped) => {}
            result => break drop(result.unwrap()),
        }
        let early = e.open(Some(&to), TABLES);
        assert!(matches!(early, Err(OpenError::Arriving { .. })), "{early:?}");
        steps += 1;
    }
    assert!(steps >= 4, "{steps} steps");
    let moved = e.open(Some(&to), TABLES).unwrap();
    for shard in moved.iter().chain(e.set.iter()).chain(e.other_process().iter()) {
        let found = block_on(items(shard));
        assert_eq!(found, (0..20).chain(100..id).collect::<Vec<i64>>());
    }
    let body = block_on(moved.get(0).read(Freshness::Primary, &BODY, vec![])).unwrap();
    assert_eq!(body.rows[0].text(0).unwrap(), (id - 1).to_string());
    assert_eq!(run_move(&job).unwrap(), 0, "repeating the move does nothing");
}

#[test]
fn cancelled_move_leaves_nothing_behind() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(1, "back");
    block_on(e.commit(insert(1)));
    let (job, before) = (job(&e, &to), e.other_process());
    let stopped = job.run(stop_after(1));
    assert!(matches!(stopped, Err(MoveError::Stopped)));
    let other = Move { to: to.replace("back", "postgres"), ..self::job(&e, &to) };
    let elsewhere = run_move(&other);
    assert!(matches!(elsewhere, Err(MoveError::Elsewhere { .. })), "a shard moves to one target at a time");
    job.cancel().unwrap();
    job.cancel().unwrap();
    let client = Client::new(&to);
    assert_eq!(client.number("SELECT count(*) FROM pg_namespace WHERE nspname = 'test_0'"), Some(0));
    let capture_objects = "SELECT count(*) FROM sqlite_schema WHERE name LIKE 'sw\\_touch%' ESCAPE '\\'";
    assert_eq!(e.in_file(capture_objects), Some(0));
    block_on(async {
        committed_at(&before.get(0).write(insert(2), e.deadline()).await);
        assert_eq!(e.items().await, [1, 2]);
    });
    // The target is free again, and only one move may use it at a time.
    let mut is_first = true;
    let second = other.run(|_| {
        if std::mem::take(&mut is_first) {
            let another = run_move(&Move { to: other.to.clone(), ..self::job(&e, &to) });
            assert!(matches!(another, Err(MoveError::Another { .. })), "{another:?}");
        }
        ControlFlow::Continue(())
    });
    assert!(second.is_ok(), "{second:?}");
}

#[test]
fn shard_moved_by_another_process_is_not_overwritten() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(1, "meanwhile");
    let second = files_on(None, e.data(), &e.clock, Failpoints::default()).open("second", 1, TABLES).unwrap();
    committed_at(&block_on(second.get(0).write(insert(1), e.deadline())));
    let client = Client::new(&to);
    let move_of = |sets: &[&'static str]| Move {
        sets: sets.iter().map(|set| (*set, TABLES)).collect(),
        ..job(&e, &to)
    };
    let mut is_first = true;
    let result = move_of(&["test", "second"]).run(|_| {
        if std::mem::take(&mut is_first) {
            run_move(&move_of(&["second"])).unwrap();
            // Simulate a kill before the move's last step.
            client.run("ALTER TABLE second_0.sw_meta RENAME TO sw_arriving").unwrap();
            client.run("ALTER TABLE second_0.sw_shard RENAME TO moved_sw_shard").unwrap();
        }
        ControlFlow::Continue(())
    });
    assert!(matches!(result, Err(MoveError::Another { .. })), "{result:?}");
    assert_eq!(client.number("SELECT count(*) FROM second_0.item"), Some(1));
    run_move(&move_of(&["test", "second"])).unwrap();
    assert_eq!(block_on(items(second.get(0))), [1]);
}

#[test]
fn copy_finishes_despite_faster_inserts() {
    needs!(POSTGRES);
    const ROWS: i64 = 1000;
    let (_server, e, to) = source_and_target(1, "chased");
    let stop = AtomicBool::new(false);
    let row_count = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            block_on(async {
                let mut done = 0;
                while !stop.load(Ordering::Relaxed) {
                    let rows = (done..done + ROWS).flat_map(|id| insert(id).ops);
                    e.commit(batch(rows.collect())).await;
                    done += ROWS;
                }
                done
            })
        });
        let _stop_guard = StopOnDrop(&stop);
        // Only ends a copy that chases the writer forever. A correct one can take most of `HANG`.
        let end = e.clock.now() + 5 * HANG;
        let moved = job(&e, &to).run(|progress| {
            // The copy finished although rows kept arriving.
            stop.fetch_or(progress.phase == Phase::Comparing, Ordering::Relaxed);
            if e.clock.now() < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        moved.unwrap();
        writer.join().unwrap()
    });
    assert_eq!(Client::new(&to).number("SELECT count(*) FROM test_0.item"), Some(row_count));
}

#[test]
fn move_can_be_cancelled_when_database_is_down() {
    needs!(POSTGRES);
    let mut server = fast_server();
    let (e, gone, other) = (Engine::new(2), database(&server, "gone"), database(&server, "instead"));
    let job = job(&e, &gone);
    assert!(matches!(job.run(|_| ControlFlow::Break(())), Err(MoveError::Stopped)));
    block_on(server.crash()).unwrap();
    job.cancel().unwrap_err();
    block_on(server.start()).unwrap();
    run_move(&self::job(&e, &other)).unwrap();
}

#[test]
fn verify_reports_missing_file() {
    let e = Engine::new(3);
    std::fs::remove_file(e.data().join("test-1.db")).unwrap();
    assert_eq!(e.verify(&e.file_url()).wrong, ["test-1 is missing"]);
}

#[test]
fn non_empty_target_is_not_overwritten() {
    needs!(POSTGRES);
    let (server, e, to) = source_and_target(1, "taken");
    Client::new(&to).run("CREATE SCHEMA test_0; CREATE TABLE test_0.mine ()").unwrap();
    let rejected = run_move(&job(&e, &to)).unwrap_err();
    assert!(matches!(rejected, MoveError::Open(OpenError::Occupied { .. })), "{rejected}");
    // The shard can still move to another database.
    let elsewhere = job(&e, &database(&server, "free"));
    assert!(matches!(elsewhere.run(|_| ControlFlow::Break(())), Err(MoveError::Stopped)));
    elsewhere.cancel().unwrap();
    Client::new(&to).run("DROP SCHEMA test_0 CASCADE").unwrap();
    run_move(&job(&e, &to)).unwrap();
    // A database that has lost the shard must not get a new, empty one.
    Client::new(&to).run("DROP SCHEMA test_0 CASCADE").unwrap();
    let lost = e.open(None, TABLES);
    assert!(matches!(lost, Err(OpenError::Missing { .. })), "{lost:?}");
}

#[test]
fn other_set_at_forwarding_address_is_untouched() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(1, "namesake");
    run_move(&job(&e, &to)).unwrap();
    Client::new(&to).run("DROP SCHEMA test_0 CASCADE").unwrap();
    let _same_name = Engine::on(Some(to.clone()), 1);
    let result = e.open(None, NEXT);
    assert!(matches!(result, Err(OpenError::OtherSet { .. })), "{result:?}");
    let schema = "SELECT value::int8 FROM test_0.sw_meta WHERE name = 'schema'";
    assert_eq!(Client::new(&to).number(schema), Some(1));
}

#[test]
fn differing_copy_prevents_the_switchover() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(1, "changed");
    block_on(e.commit(insert(7)));
    let client = Client::new(&to);
    let rejected = job(&e, &to).run(|progress| {
        if progress.phase == Phase::Copying && progress.rows == progress.of {
            client.run("UPDATE test_0.item SET body = 'another'").unwrap();
        }
        ControlFlow::Continue(())
    });
    let rejected = rejected.unwrap_err().to_string();
    assert!(rejected.contains("was not moved: item with the key"), "{rejected}");
    assert!(rejected.contains("Int(7)"), "{rejected}");
    block_on(e.commit(insert(8)));
    run_move(&job(&e, &to)).unwrap();
    assert_eq!(block_on(e.items()), [7, 8], "the next attempt makes a new copy");
}

#[test]
fn writers_stay_on_file_if_server_dies_at_switchover() {
    needs!(POSTGRES);
    let (mut server, e, to) = source_and_target(1, "dead");
    block_on(e.commit(insert(1)));
    let result = job(&e, &to).run(before_switchover(|| block_on(server.crash()).unwrap()));
    assert!(matches!(result, Err(MoveError::Server(_) | MoveError::Open(_))), "{result:?}");
    block_on(async {
        e.commit(insert(2)).await;
        server.start().await.unwrap();
    });
    run_move(&job(&e, &to)).unwrap();
    assert_eq!(block_on(e.items()), [1, 2]);
}

#[test]
fn leave_changes_failpoint_loses_last_changes() {
    needs!(POSTGRES);
    let (_server, e, to) = source_and_target(1, "failpoint");
    block_on(e.commit(insert(1)));
    let faulty = Move { plants: MoveFailpoints { leave_changes: true }, ..job(&e, &to) };
    faulty.run(before_switchover(|| _ = block_on(e.commit(insert(2))))).unwrap();
    assert_eq!(block_on(e.items()), [1], "the failpoint loses the last change");
}
