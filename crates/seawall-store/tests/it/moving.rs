//! Moving shards to a server: while they are written to, broken off anywhere, and followed by whoever has them open.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::moving::{Move, MoveError, MovePlants, Phase, verify};
use seawall_store::{Epoch, Freshness, Migration, OpenError, Plants, Position, Shard, Sql, Written};
use seawall_testkit::servers::postgres::Cluster;

use crate::postgres::{database, quick, runtime};
use crate::support::{
    Client, Engine, TABLES, at, batch, count, counted, files_on, insert, items, keyed, op, rows, telling,
};

/// Ends writers, also when the test fails: they would go on for ever, and it would hang.
pub(crate) struct Over<'a>(pub(crate) &'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A move of everything an engine has.
pub(crate) fn job(e: &Engine, to: &str) -> Move {
    Move {
        from: e.data().to_owned(),
        to: to.to_owned(),
        password_file: None,
        sets: vec![("test", TABLES)],
        clock: e.clock.clone(),
        seed: 11,
        plants: MovePlants::default(),
    }
}

pub(crate) fn go(job: &Move) -> Result<u64, MoveError> {
    job.run(|_| ControlFlow::Continue(())).map(|moved| moved.iter().map(|moved| moved.rows).sum())
}

/// Counts up under a key of its own, again and again until it is known to be done.
async fn count_for_sure(e: &Engine, shard: &Shard, key: u64) {
    for _ in 0..100 {
        let written =
            shard.write(keyed(telling(batch(vec![count()]), &["counted"]), key, key), e.later()).await;
        if matches!(written, Written::Committed { .. }) {
            return;
        }
    }
    panic!("{key} was never written");
}

#[test]
fn a_shard_moves_while_it_is_written_and_nothing_is_lost_or_done_twice() {
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "moved"));
    runtime().block_on(async {
        for id in 0..2000 {
            at(&e.write(insert(id)).await);
        }
    });
    let other = e.elsewhere();
    let is_over = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writers = [(&e.set, 0), (&other, 1 << 32)].map(|(set, from)| {
            let (e, is_over) = (&e, &is_over);
            scope.spawn(move || {
                runtime().block_on(async {
                    let mut done = 0;
                    while !is_over.load(Ordering::Relaxed) {
                        count_for_sure(e, set.get(0), from + done).await;
                        done += 1;
                        assert_eq!(items(set.get(0)).await.len(), 2000);
                    }
                    done
                })
            })
        });
        let over = Over(&is_over);
        assert!(go(&job(&e, &to)).unwrap() >= 2000);
        // They go on there.
        std::thread::sleep(Duration::from_millis(200));
        drop(over);
        writers.map(|writer| writer.join().unwrap())
    });
    assert!(written.iter().all(|done| *done > 10), "{written:?}");
    let all = written.iter().sum::<u64>() as i64;
    runtime().block_on(async {
        for set in [&e.set, &other, &e.elsewhere()] {
            assert_eq!(counted(set.get(0), "c").await, all);
            assert_eq!(set.get(0).epoch(), Epoch(1));
        }
        // What was answered before the move is answered again after it, and events have no gap.
        let again = e.write(keyed(telling(batch(vec![count()]), &["counted"]), 0, 0)).await;
        assert!(matches!(again, Written::Committed { again: true, .. }), "{again:?}");
        let mut told = 0;
        let mut from = Position(0);
        while let Some((last, _)) = e.shard().changes(from, 1000).await.unwrap().last() {
            told += e.shard().changes(from, 1000).await.unwrap().len() as i64;
            from = *last;
        }
        assert_eq!(told, all);
    });
    let there = Client::new(&to);
    assert_eq!(there.number("SELECT n FROM test_0.counter"), Some(all));
    assert_eq!(there.number("SELECT count(*) FROM test_0.item"), Some(2000));
}

#[test]
fn whoever_watched_a_file_hears_of_commits_on_the_server() {
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "watched"));
    runtime().block_on(async { at(&e.write(insert(1)).await) });
    let mut changed = e.shard().changed();
    go(&job(&e, &to)).unwrap();
    let elsewhere = e.elsewhere();
    runtime().block_on(async {
        let told = at(&elsewhere.get(0).write(insert(2), e.later()).await);
        let heard = changed.wait_for(|newest| *newest >= told);
        tokio::time::timeout(Duration::from_secs(10), heard).await.unwrap().unwrap();
        let read = e.shard().read(Freshness::AtLeast(told), &crate::support::ITEMS, vec![]).await.unwrap();
        assert_eq!(read.rows.len(), 2);
    });
}

#[test]
fn all_kinds_of_values_arrive_as_they_were() {
    let server = quick();
    let (e, to) = (Engine::new(3), database(&server, "values"));
    const SAMPLE: Sql =
        Sql { name: "a sample", text: "INSERT INTO sample VALUES ($1, $2, $3, $4, $5, $6, $7)" };
    runtime().block_on(async {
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
            let null = seawall_store::Value::Null;
            let empty = vec![
                hk.into(),
                (id + 10).into(),
                null.clone(),
                null.clone(),
                null.clone(),
                null.clone(),
                null,
            ];
            let batch = seawall_store::Batch { hk, ..batch(vec![op(&SAMPLE, full), op(&SAMPLE, empty)]) };
            at(&shard.write(batch, e.later()).await);
        }
    });
    let (sets, clock): (_, std::sync::Arc<dyn Clock>) = ([("test", TABLES)], e.clock.clone());
    let sums = |place: &str| verify(place, None, &sets, &clock).unwrap();
    let folder = format!("sqlite://{}", e.data().display());
    let before = sums(&folder);
    // A row that is changed meanwhile takes another way than one that is copied.
    const TOUCH: Sql = Sql { name: "touch samples", text: "UPDATE sample SET id = id WHERE hk = $1" };
    job(&e, &to)
        .run(|progress| {
            if progress.phase == Phase::Switching {
                let touch = batch(vec![op(&TOUCH, vec![e.shard().hk_min().into()])]);
                runtime().block_on(async { rows(e.write(touch).await) });
            }
            ControlFlow::Continue(())
        })
        .unwrap();
    let after = sums(&to);
    assert_eq!(before.tables, after.tables);
    assert_eq!(sums(&folder).tables, after.tables, "what was left behind is still there");
    assert!(before.wrong.is_empty() && after.wrong.is_empty(), "{:?} {:?}", before.wrong, after.wrong);
    Client::new(&to).run("UPDATE test_1.sample SET flag = NOT flag WHERE flag IS NOT NULL").unwrap();
    assert_ne!(sums(&to).tables, after.tables, "one flag is another one");
    Client::new(&to).run("UPDATE test_1.sample SET hk = 0 - hk").unwrap();
    assert_eq!(sums(&to).wrong.len(), 1, "rows of another shard");
}

#[test]
fn a_move_broken_off_anywhere_goes_on_and_until_it_ends_nobody_takes_half_of_it() {
    let server = quick();
    let (e, to) = (Engine::new(2), database(&server, "broken"));
    let first = |shard: &Shard, id| {
        let batch = seawall_store::Batch {
            hk: shard.hk_min(),
            ..batch(vec![op(&crate::support::INSERT, vec![shard.hk_min().into(), id, "x".into()])])
        };
        runtime().block_on(shard.write(batch, e.later()))
    };
    const CHANGE: Sql =
        Sql { name: "change an item", text: "UPDATE item SET body = $2 WHERE hk = $1 AND id = 0" };
    const BODY: Sql = Sql { name: "its text", text: "SELECT body FROM item WHERE id = 0" };
    for id in 0..20 {
        for shard in e.set.iter() {
            at(&first(shard, id.into()));
        }
    }
    let job = job(&e, &to);
    let mut steps = 0;
    let mut id = 100_i64;
    loop {
        // Each try gets one step further.
        let mut left = steps;
        let done = job.run(|_| {
            left -= 1;
            if left < 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        for shard in e.set.iter() {
            at(&first(shard, id.into()));
        }
        // Already copied by now, in most tries.
        let change = op(&CHANGE, vec![e.shard().hk_min().into(), id.to_string().into()]);
        runtime().block_on(async { at(&e.write(batch(vec![change])).await) });
        id += 1;
        match done {
            Err(MoveError::Stopped) => {}
            done => break drop(done.unwrap()),
        }
        let early = files_on(Some(&to), e.data(), &e.clock, Plants::default()).open("test", 2, TABLES);
        assert!(matches!(early, Err(OpenError::Arriving { .. })), "{early:?}");
        steps += 1;
    }
    assert!(steps >= 4, "{steps} steps");
    let moved = files_on(Some(&to), e.data(), &e.clock, Plants::default()).open("test", 2, TABLES).unwrap();
    for shard in moved.iter().chain(e.set.iter()).chain(e.elsewhere().iter()) {
        let found = runtime().block_on(items(shard));
        assert_eq!(found, (0..20).chain(100..id).collect::<Vec<i64>>());
    }
    let body = runtime().block_on(moved.get(0).read(Freshness::Primary, &BODY, vec![])).unwrap();
    assert_eq!(body.rows[0].text(0).unwrap(), (id - 1).to_string());
    assert_eq!(go(&job).unwrap(), 0, "once more does nothing");
}

#[test]
fn a_move_taken_back_leaves_nothing_behind() {
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "back"));
    runtime().block_on(async { at(&e.write(insert(1)).await) });
    let (job, before) = (job(&e, &to), e.elsewhere());
    let mut steps = 1;
    let stopped = job.run(|_| {
        steps -= 1;
        if steps < 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    assert!(matches!(stopped, Err(MoveError::Stopped)));
    let other = Move { to: to.replace("back", "postgres"), ..self::job(&e, &to) };
    assert!(matches!(go(&other), Err(MoveError::Elsewhere { .. })), "it moves to one place at a time");
    job.cancel().unwrap();
    job.cancel().unwrap();
    let there = Client::new(&to);
    assert_eq!(there.number("SELECT count(*) FROM pg_namespace WHERE nspname = 'test_0'"), Some(0));
    let left = rusqlite::Connection::open(e.data().join("test-0.db")).unwrap();
    let left: i64 = left
        .query_row(
            "SELECT count(*) FROM sqlite_schema WHERE name LIKE 'sw\\_touch%' ESCAPE '\\'",
            [],
            |row| row.get(0),
        )
        .unwrap();
    assert_eq!(left, 0);
    runtime().block_on(async {
        at(&before.get(0).write(insert(2), e.later()).await);
        assert_eq!(e.items().await, [1, 2]);
    });
    // The place is free again, and only one moves anything there.
    let mut is_first = true;
    let second = other.run(|_| {
        if std::mem::take(&mut is_first) {
            let another = go(&Move { to: other.to.clone(), ..self::job(&e, &to) });
            assert!(matches!(another, Err(MoveError::Another { .. })), "{another:?}");
        }
        ControlFlow::Continue(())
    });
    assert!(second.is_ok(), "{second:?}");
}

#[test]
fn a_shard_that_another_has_moved_meanwhile_stays_there() {
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "meanwhile"));
    let second = files_on(None, e.data(), &e.clock, Plants::default()).open("second", 1, TABLES).unwrap();
    runtime().block_on(async { at(&second.get(0).write(insert(1), e.later()).await) });
    let there = Client::new(&to);
    let of = |sets: &[&'static str]| Move {
        sets: sets.iter().map(|set| (*set, TABLES)).collect(),
        ..job(&e, &to)
    };
    let mut is_first = true;
    let late = of(&["test", "second"]).run(|_| {
        if std::mem::take(&mut is_first) {
            go(&of(&["second"])).unwrap();
            // As if it had been killed before its last step.
            there.run("ALTER TABLE second_0.sw_meta RENAME TO sw_arriving").unwrap();
            there.run("ALTER TABLE second_0.sw_shard RENAME TO moved_sw_shard").unwrap();
        }
        ControlFlow::Continue(())
    });
    assert!(matches!(late, Err(MoveError::Another { .. })), "{late:?}");
    assert_eq!(there.number("SELECT count(*) FROM second_0.item"), Some(1));
    go(&of(&["test", "second"])).unwrap();
    assert_eq!(runtime().block_on(items(second.get(0))), [1]);
}

#[test]
fn rows_that_are_added_faster_than_they_are_copied_do_not_keep_a_shard() {
    const ROWS: i64 = 1000;
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "chased"));
    let is_over = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            runtime().block_on(async {
                let mut done = 0;
                while !is_over.load(Ordering::Relaxed) {
                    let rows = (done..done + ROWS).flat_map(|id| insert(id).ops);
                    at(&e.write(batch(rows.collect())).await);
                    done += ROWS;
                }
                done
            })
        });
        let _over = Over(&is_over);
        let end = e.clock.now() + Duration::from_secs(60);
        let moved = job(&e, &to).run(|progress| {
            // All are copied, though more came all the time.
            is_over.fetch_or(progress.phase == Phase::Comparing, Ordering::Relaxed);
            if e.clock.now() < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        moved.unwrap();
        writer.join().unwrap()
    });
    assert_eq!(Client::new(&to).number("SELECT count(*) FROM test_0.item"), Some(written));
}

#[test]
fn a_move_is_taken_back_also_when_its_database_is_gone() {
    let mut server: Cluster = quick();
    let (e, gone, other) = (Engine::new(2), database(&server, "gone"), database(&server, "instead"));
    let job = job(&e, &gone);
    assert!(matches!(job.run(|_| ControlFlow::Break(())), Err(MoveError::Stopped)));
    runtime().block_on(server.crash()).unwrap();
    job.cancel().unwrap_err();
    runtime().block_on(server.start()).unwrap();
    go(&self::job(&e, &other)).unwrap();
}

#[test]
fn a_file_that_is_missing_is_named() {
    let e = Engine::new(3);
    std::fs::remove_file(e.data().join("test-1.db")).unwrap();
    let clock: std::sync::Arc<dyn Clock> = e.clock.clone();
    let found =
        verify(&format!("sqlite://{}", e.data().display()), None, &[("test", TABLES)], &clock).unwrap();
    assert_eq!(found.wrong, ["test-1 is missing"]);
}

#[test]
fn a_place_with_tables_is_not_written_over() {
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "taken"));
    Client::new(&to).run("CREATE SCHEMA test_0; CREATE TABLE test_0.mine ()").unwrap();
    let refused = go(&job(&e, &to)).unwrap_err();
    assert!(matches!(refused, MoveError::Open(OpenError::Occupied { .. })), "{refused}");
    // It may move to another place instead.
    let elsewhere = job(&e, &database(&server, "free"));
    assert!(matches!(elsewhere.run(|_| ControlFlow::Break(())), Err(MoveError::Stopped)));
    elsewhere.cancel().unwrap();
    Client::new(&to).run("DROP SCHEMA test_0 CASCADE").unwrap();
    go(&job(&e, &to)).unwrap();
    // A database that has lost it is no place to begin anew.
    Client::new(&to).run("DROP SCHEMA test_0 CASCADE").unwrap();
    let lost = files_on(None, e.data(), &e.clock, Plants::default()).open("test", 1, TABLES);
    assert!(matches!(lost, Err(OpenError::Missing { .. })), "{lost:?}");
}

#[test]
fn a_namesake_where_a_shard_had_moved_to_is_left_as_it_is() {
    const NEWER: &[Migration] =
        &[TABLES[0], Migration { version: 2, sql: "ALTER TABLE item ADD COLUMN size BIGINT" }];
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "namesake"));
    go(&job(&e, &to)).unwrap();
    Client::new(&to).run("DROP SCHEMA test_0 CASCADE").unwrap();
    let _namesake = Engine::on(Some(to.clone()), 1);
    let taken = files_on(None, e.data(), &e.clock, Plants::default()).open("test", 1, NEWER);
    assert!(matches!(taken, Err(OpenError::OtherSet { .. })), "{taken:?}");
    let schema = "SELECT value::int8 FROM test_0.sw_meta WHERE name = 'schema'";
    assert_eq!(Client::new(&to).number(schema), Some(1));
}

#[test]
fn a_row_that_arrived_changed_keeps_the_shard_where_it_is() {
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "changed"));
    runtime().block_on(async { at(&e.write(insert(7)).await) });
    let there = Client::new(&to);
    let refused = job(&e, &to).run(|progress| {
        if progress.phase == Phase::Copying && progress.rows == progress.of {
            there.run("UPDATE test_0.item SET body = 'another'").unwrap();
        }
        ControlFlow::Continue(())
    });
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.contains("stays where it is: item with the key") && refused.contains("Int(7)"),
        "{refused}"
    );
    runtime().block_on(async { at(&e.write(insert(8)).await) });
    go(&job(&e, &to)).unwrap();
    assert_eq!(runtime().block_on(e.items()), [7, 8], "the next copy is a new one");
}

#[test]
fn writers_go_on_in_the_file_when_the_server_dies_at_the_switch() {
    let mut server: Cluster = quick();
    let (e, to) = (Engine::new(1), database(&server, "dead"));
    runtime().block_on(async { at(&e.write(insert(1)).await) });
    let broken = job(&e, &to).run(|progress| {
        if progress.phase == Phase::Switching {
            runtime().block_on(server.crash()).unwrap();
        }
        ControlFlow::Continue(())
    });
    assert!(matches!(broken, Err(MoveError::Server(_) | MoveError::Open(_))), "{broken:?}");
    runtime().block_on(async {
        at(&e.write(insert(2)).await);
        server.start().await.unwrap();
    });
    go(&job(&e, &to)).unwrap();
    assert_eq!(runtime().block_on(e.items()), [1, 2]);
}

#[test]
fn changes_left_behind_at_the_switch_are_seen() {
    let server = quick();
    let (e, to) = (Engine::new(1), database(&server, "planted"));
    runtime().block_on(async { at(&e.write(insert(1)).await) });
    let plants = MovePlants { leave_changes: true };
    let planted = Move { plants, ..job(&e, &to) };
    planted
        .run(|progress| {
            if progress.phase == Phase::Switching {
                runtime().block_on(async { at(&e.write(insert(2)).await) });
            }
            ControlFlow::Continue(())
        })
        .unwrap();
    assert_eq!(runtime().block_on(e.items()), [1], "the fault does what it says");
}
