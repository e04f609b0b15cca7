//! Splitting shards, on both engines: under writes, interrupted at any step, and rolled back.

mod databases;
mod files;
mod remote;
mod site;

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_store::moving::ShardState::{Abandoned, Active, Copying, Retired};
use seawall_store::moving::{MoveError, MoveFailpoints, MoveReport, Phase, Plan, Progress, Reshard};
use seawall_store::{ChangesError, Epoch, Freshness, Outdated, Position, ReadError, Shard, ShardSet};

use self::site::{SPLIT, Site};
use crate::moving::{before_switchover, keep_going, stop_after};
use crate::postgres::fast_server;
use crate::support::{BUSY, ITEMS, NEXT, block_on, committed_at};

/// Defines a test for each engine.
macro_rules! on_both_engines {
    ($($case:ident: $shards:literal),* $(,)?) => {$(
        mod $case {
            #[test]
            fn sqlite() {
                super::$case(super::Site::new(&[], $shards));
            }

            #[test]
            fn postgres() {
                seawall_testkit::needs!(POSTGRES);
                let server = super::fast_server();
                super::$case(super::Site::new(&[&server.url()], $shards));
            }
        }
    )*};
}

on_both_engines! {
    repeated_splits_under_writes_lose_nothing: 2,
    halves_continue_the_parents_stream_and_owners: 1,
    retired_shard_serves_nothing_and_outdates_every_process: 1,
    split_and_rollback_resume_after_every_step: 1,
    rollback_continues_above_both_halves_in_a_new_history: 1,
    cutover_that_was_killed_is_finished_or_undone_by_opening: 1,
    migration_restarts_the_copy_in_both_directions: 1,
    damaged_copy_is_never_switched_to: 1,
    steps_out_of_order_are_refused: 2,
}

fn position(shard: &Shard) -> Position {
    block_on(shard.read(Freshness::Primary, &ITEMS, vec![])).unwrap().at
}

fn repeated_splits_under_writes_lose_nothing(mut site: Site) {
    site.under_load(|some_writes| {
        for shard in [Some(0), Some(2), None] {
            let job = site.job(Plan::Split { shard, to: None });
            assert!(job.run(before_switchover(some_writes)).unwrap()[0].rows > 0);
            some_writes();
            job.complete().unwrap();
        }
    });
    let set = site.check(5);
    assert_eq!([0, 2, 3, 1].map(|index| set.get(index).hk_min()), [i64::MIN, i64::MIN / 2, i64::MIN / 4, 0]);
    assert_eq!(site.states(), [Active; 5]);
    for shards in [3, 5] {
        site.shards = shards;
        assert_eq!(site.open().len(), 5);
    }
    site.shards = 6;
    assert_eq!(
        site.open_error(),
        "test was created with 2 shards and now has 5, not 6; set the number back to 2"
    );
}

fn halves_continue_the_parents_stream_and_owners(site: Site) {
    let events = |set: &ShardSet| {
        let mut all: Vec<_> =
            set.iter().flat_map(|shard| block_on(shard.changes(Position(0), 1000)).unwrap()).collect();
        all.sort_by_key(|(at, _)| *at);
        all
    };
    site.sql("0", "INSERT INTO sw_meta VALUES ('history', '42')");
    let before = site.open();
    assert_eq!(block_on(before.get(0).claim("owner")), Ok(Epoch(1)));
    committed_at(&block_on(before.get(0).cursor_save("follower", Position(7))));
    let (stream, last) = (events(&before), position(before.get(0)));
    site.job(SPLIT).run(keep_going).unwrap();
    let after = site.check(2);
    assert_eq!(events(&after), stream);
    for half in after.iter() {
        assert_eq!(half.parent().map(|parent| (parent.index, parent.position)), Some((0, last)));
        assert_eq!((half.history(), half.epoch()), (42, Epoch(1)));
        assert!(position(half) >= last);
        assert_eq!(block_on(half.cursor("follower")), Ok(Some(Position(7))));
        assert_eq!(block_on(half.claim("owner")), Ok(Epoch(2)));
    }
}

fn retired_shard_serves_nothing_and_outdates_every_process(site: Site) {
    let [reader, writer, follower] = [(); 3].map(|()| site.open());
    let (idle, asleep) = (site.process(), site.process());
    let _open = [&idle, &asleep].map(|process| site.open_in(process).unwrap());
    site.job(SPLIT).run(keep_going).unwrap();
    block_on(async {
        assert_eq!(reader.get(0).read(Freshness::Primary, &ITEMS, vec![]).await.err(), Some(ReadError::Busy));
        assert_eq!(site.send(&writer, 1000).await, BUSY);
        assert_eq!(follower.get(0).changes(Position(0), 1).await, Err(ReadError::Busy.into()));
        let outdated = tokio::time::timeout(Duration::from_secs(60), idle.outdated("test")).await;
        assert_eq!(outdated, Ok(Outdated::Resharded));
    });
    assert!([reader, writer, follower].iter().all(|set| set.outdated() == Some(Outdated::Resharded)));
    assert!([idle, asleep].iter().all(|process| site.open_in(process).unwrap().len() == 2));
    site.check(2);
}

/// Repeats `attempt`, and lets each get one progress report further.
fn with_interruptions(
    some_writes: &dyn Fn(),
    attempt: impl Fn(&mut dyn FnMut(&Progress<'_>) -> ControlFlow<()>) -> Result<Vec<MoveReport>, MoveError>,
) {
    let mut last_phase = None;
    for steps in 0.. {
        let (mut stop, mut phase) = (stop_after(steps), None);
        match attempt(&mut |progress| {
            phase = Some(progress.phase);
            stop(progress)
        }) {
            Err(MoveError::Stopped) => last_phase = phase,
            result => {
                result.unwrap();
                break;
            }
        }
        some_writes();
    }
    assert_eq!(last_phase, Some(Phase::Switching));
}

fn split_and_rollback_resume_after_every_step(site: Site) {
    let job = site.job(SPLIT);
    site.under_load(|some_writes| with_interruptions(some_writes, |on_progress| job.run(on_progress)));
    site.check(2);
    assert_eq!(job.run(keep_going).unwrap()[0].rows, 0, "repeating the command does not split again");
    assert_eq!(site.states(), [Active, Active, Retired]);
    site.under_load(|some_writes| with_interruptions(some_writes, |on_progress| job.roll_back(on_progress)));
    site.check(1);
    assert_eq!(job.roll_back(keep_going).unwrap(), []);
}

fn rollback_continues_above_both_halves_in_a_new_history(mut site: Site) {
    let job = site.job(SPLIT);
    job.run(keep_going).unwrap();
    site.under_load(|_| job.soak(Duration::from_millis(1), keep_going).unwrap());
    site.write(&site.process(), 100);
    let halves = site.open();
    for (half, claims) in halves.iter().zip([1, 3]) {
        (0..claims).for_each(|_| _ = block_on(half.claim("owner")).unwrap());
    }
    let highest = halves.iter().map(position).max().unwrap();
    job.roll_back(keep_going).unwrap();
    // The count of the undone split stays valid.
    site.shards = 2;
    let set = site.check(1);
    let parent = set.get(0);
    assert!(parent.history() > 0 && parent.epoch() == Epoch(2) && parent.parent().is_none());
    assert_eq!(block_on(parent.claim("owner")), Ok(Epoch(4)));
    let Err(ChangesError::TooOld { oldest }) = block_on(parent.changes(highest, 1)) else {
        panic!("not too old")
    };
    site.write(&site.process(), 1);
    let topics: Vec<String> =
        block_on(parent.changes(oldest, 9)).unwrap().into_iter().map(|(_, e)| e.topic).collect();
    assert_eq!(topics, [(site.written.load(Ordering::Acquire) - 1).to_string()]);
    assert_eq!(site.states(), [Active, Abandoned, Abandoned]);
    site.under_load(|some_writes| job.run(before_switchover(some_writes)).unwrap());
    assert_eq!(site.check(2).get(1).history(), parent.history());
    assert_eq!(site.states(), [Active, Active, Retired]);
}

const DEACTIVATE: &str = "ALTER TABLE sw_shard RENAME TO moved_sw_shard";

/// No progress report falls between the commits of a cutover, so this undoes the later ones by hand.
fn cutover_that_was_killed_is_finished_or_undone_by_opening(site: Site) {
    let job = site.job(SPLIT);
    job.run(keep_going).unwrap();
    let unactivated = format!("{DEACTIVATE}; DELETE FROM sw_meta WHERE name = 'layout'");
    for halves in [&["0-g1", "1-g1"][..], &["1-g1"]] {
        halves.iter().for_each(|half| site.sql(half, &unactivated));
        site.check(2);
    }
    // A rollback has retired the upper half only.
    site.sql("1-g1", &format!("{DEACTIVATE}; INSERT INTO sw_meta VALUES ('retired', 'pending')"));
    site.write(&site.process(), 20);
    site.check(2);
    job.roll_back(keep_going).unwrap();
    // It has retired both.
    site.sql("0", &format!("{unactivated}; INSERT INTO sw_meta VALUES ('retired', 'kept')"));
    site.check(1);
    // A copy that lacks the last changes, as from a backup that is not of one moment.
    site.sql("0", &format!("{DEACTIVATE}; UPDATE sw_meta SET value = '1' WHERE name = 'switch'"));
    assert!(site.open_error().contains("lacks the last changes"));
}

fn migration_restarts_the_copy_in_both_directions(mut site: Site) {
    const LAST: &[seawall_store::Migration] = &[
        NEXT[0],
        NEXT[1],
        seawall_store::Migration {
            version: 3,
            sql: "CREATE TABLE more (hk BIGINT NOT NULL, PRIMARY KEY (hk)); CREATE VIEW seen AS SELECT hk FROM more",
        },
    ];
    site.job(SPLIT).prepare(keep_going).unwrap();
    site.schema = NEXT;
    site.write(&site.process(), 20);
    site.job(SPLIT).run(keep_going).unwrap();
    site.schema = LAST;
    site.write(&site.process(), 20);
    site.check(2);
    site.job(SPLIT).roll_back(keep_going).unwrap();
    site.check(1);
}

fn damaged_copy_is_never_switched_to(site: Site) {
    let job = site.job(SPLIT);
    for damage in [
        "UPDATE item SET body = 'y'",
        "INSERT INTO item VALUES (-9223372036854775807, 1, 'in the wrong half')",
        "INSERT INTO item VALUES (9223372036854775807, 1, 'after the last row')",
    ] {
        job.prepare(keep_going).unwrap();
        site.sql("1-g1", damage);
        assert!(matches!(job.run(keep_going), Err(MoveError::Differs { .. })), "{damage}");
    }
    // A page of the event log has reached only one half.
    job.prepare(keep_going).unwrap();
    site.sql("1-g1", "DELETE FROM sw_log WHERE seq > 50");
    job.prepare(keep_going).unwrap();
    // The negative control of these tests' check.
    let process = site.process();
    let lossy = Reshard { failpoints: MoveFailpoints { leave_changes: true }, ..job };
    lossy.run(before_switchover(|| site.write(&process, 1))).unwrap();
    assert!(!site.has_all_writes(&site.open()));
}

fn steps_out_of_order_are_refused(site: Site) {
    let (job, other) = (site.job(SPLIT), site.job(Plan::Split { shard: Some(1), to: None }));
    let missing = site.job(Plan::Split { shard: Some(2), to: None }).run(keep_going).unwrap_err();
    assert_eq!(missing.to_string(), "test has no shard 2; its shards are 0 to 1");
    assert!(matches!(job.roll_back(keep_going), Err(MoveError::NothingToUndo)));
    site.sql("0", "CREATE TABLE notes (a BIGINT PRIMARY KEY)");
    assert!(job.run(keep_going).unwrap_err().to_string().contains("notes that is not Seawall's"));
    site.sql("0", "DROP TABLE notes");
    assert_eq!((job.steps().unwrap()[0].to.len(), site.states().len()), (2, 2));
    job.prepare(keep_going).unwrap();
    assert_eq!(site.states(), [Active, Active, Copying, Copying]);
    assert!(matches!(job.complete(), Err(MoveError::NotSwitched { .. })));
    assert!(matches!(other.run(keep_going), Err(MoveError::Pending { .. })));
    job.cancel().unwrap();
    assert_eq!(site.states(), [Active, Active]);
    other
        .run(before_switchover(|| assert!(matches!(other.cancel(), Err(MoveError::Another { .. })))))
        .unwrap();
    assert!(matches!(job.run(keep_going), Err(MoveError::Pending { .. })));
    assert!(matches!(other.cancel(), Err(MoveError::Switched { .. })));
    other.complete().unwrap();
    assert!(matches!(other.roll_back(keep_going), Err(MoveError::NothingToUndo)));
    site.check(3);
}
