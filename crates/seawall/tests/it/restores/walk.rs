//! One random sequence. The model says of each step whether it succeeds, and what exists afterwards.

use std::process::{Command, Output};

use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};
use seawall_testkit::servers::postgres::Cluster;
use serde_json::Value;

use super::fixture::{DAY_MINUTES, Fixture, Model, assert_refused};
use super::items::{Kind, field};
use crate::harness::{json_of, seawall, stdout_of};

type Step = (&'static str, fn(&mut Walk));

/// A write follows each step. Three consecutive seeds have every step between them.
const STEPS: [Step; 13] = [
    ("restore an earlier moment", Walk::restore_earlier),
    ("restore one system", Walk::restore_one_system),
    ("lose the machine", Walk::lose_machine),
    ("erase", Walk::erase),
    ("open", Walk::open),
    ("move", Walk::move_to_postgres),
    ("step the clock", Walk::step_clock),
    ("split", Walk::split),
    ("back up", Walk::back_up),
    ("prune", Walk::prune),
    ("start a clone", Walk::start_clone),
    ("roll back", Walk::roll_back),
    ("kill", Walk::kill),
];

/// A moment that can be restored.
#[derive(Clone)]
struct Point {
    /// `--until TIME` or `--snapshot ID`.
    flag: &'static str,
    value: String,
    model: Model,
    split: Option<&'static str>,
}

struct Walk {
    fixture: Fixture,
    rng: Rng,
    /// Only moments with all data in the directory.
    points: Vec<Point>,
    /// The set whose split can still be rolled back.
    split: Option<&'static str>,
    moved: Option<Move>,
}

struct Move {
    server: Cluster,
    is_complete: bool,
}

pub(super) fn run(seed: u64, extra_steps: usize) {
    let mut walk =
        Walk { fixture: Fixture::new(), rng: Rng::new(seed), points: Vec::new(), split: None, moved: None };
    let mut steps: Vec<Step> = STEPS.into_iter().skip((seed % 3) as usize).step_by(3).collect();
    steps.extend((0..extra_steps).map(|_| walk.pick(&STEPS)));
    steps.sort_by_cached_key(|_| walk.rng.next_u64());

    walk.back_up();
    walk.fixture.write_all();
    for (name, step) in steps {
        println!("seed {seed}: {name}");
        step(&mut walk);
        walk.write();
        walk.fixture.assert_equals_model();
    }

    println!("seed {seed}: restore the newest moment");
    walk.finish();
    println!("seed {seed} passed");
}

impl Walk {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize].clone()
    }

    fn toss(&mut self) -> bool {
        self.pick(&[false, true])
    }

    fn pick_point(&mut self) -> Option<Point> {
        let points = self.points.clone();
        (!points.is_empty()).then(|| self.pick(&points))
    }

    fn add_point(&mut self, flag: &'static str, value: String) {
        self.points.push(Point { flag, value, model: self.fixture.model.clone(), split: self.split });
    }

    fn write(&mut self) {
        let kind = self.pick(&Kind::ALL);
        self.fixture.write(kind);
    }

    fn erase(&mut self) {
        for index in self.fixture.model.clone() {
            if self.toss() {
                self.fixture.erase(index);
            }
        }
    }

    fn back_up(&mut self) {
        let output = self.fixture.run_on_data(&["backup", "run", "--json"]);
        if self.moved.is_some() {
            return assert_refused(&output, r#""postgres":null"#);
        }
        self.add_point("--snapshot", field(&json_of(&output), "id"));

        self.write();
        self.fixture.wait_until_archived();
        self.add_point("--until", SystemClock::new().wall().to_string());
    }

    /// The default retention keeps every point. The shortest keeps the snapshots that the command does not name.
    fn prune(&mut self) {
        if self.toss() {
            stdout_of(&self.fixture.run(&["backup", "prune"]));
            return;
        }

        let keep = "--set=backup.keep={archive='1s',hourly='0s',daily='1d',weekly='0s',monthly='0s'}";
        let pruned = json_of(&self.fixture.run(&["backup", "prune", "--json", keep]));
        let pruned = pruned["snapshots"].as_array().unwrap();
        self.points.retain(|point| point.flag == "--snapshot" && !pruned.iter().any(|id| *id == point.value));
        if let Some(id) = pruned.first().and_then(Value::as_str) {
            assert_refused(
                &self.fixture.run(&["backup", "verify", "--snapshot", id]),
                "there is no snapshot",
            );
        }
        self.back_up();
    }

    fn kill(&mut self) {
        self.write();
        self.fixture.kill();
        self.fixture.start(&[]);
    }

    fn stop(&mut self) {
        self.fixture.wait_until_archived();
        self.fixture.stop();
    }

    /// One start with a wrong clock.
    fn step_clock(&mut self) {
        for days in [self.pick(&[-400, -1, 1, 40, 400]), 0] {
            self.stop();
            self.fixture.clock_minutes = days * DAY_MINUTES;
            self.fixture.start(&[]);
            self.write();
        }
    }

    fn restore(&self, args: &[&str]) {
        self.fixture.rename("data", "old");
        stdout_of(&self.fixture.run_on_data(&[&["restore"], args].concat()));
    }

    fn lose_machine(&mut self) {
        self.fixture.wait_until_archived();
        self.fixture.kill();

        let takes_over = self.toss();
        self.restore(takes_over.then_some("--take-over").as_slice());
        self.fixture.start(&[]);
    }

    fn restore_earlier(&mut self) {
        let Some(point) = self.pick_point() else { return };
        self.stop();
        self.restore(&[point.flag, &point.value]);

        self.fixture.model = point.model;
        self.split = point.split;
        self.moved = None;
        self.fixture.start(&[]);
    }

    fn restore_one_system(&mut self) {
        let Some(point) = self.pick_point() else { return };
        let systems = self.pick(&Kind::ALL).systems();
        let args = ["restore", "--only", systems, point.flag, &point.value];
        assert_refused(&self.fixture.run_on_data(&args), "is in use");

        self.complete_split();
        self.stop();
        let output = self.fixture.run_on_data(&args);
        if self.moved.is_some() && systems != "registry" {
            assert_refused(&output, "has moved to PostgreSQL");
        } else {
            stdout_of(&output);
            let Fixture { items, model, .. } = &mut self.fixture;
            let is_restored = |index: &usize| items[*index].kind.systems() == systems;
            model.retain(|index| !is_restored(index));
            model.extend(point.model.into_iter().filter(is_restored));
            self.split = point.split.filter(|set| systems.contains(set));
        }
        self.fixture.start(&[]);
    }

    fn open(&mut self) {
        let Some(point) = self.pick_point() else { return };
        self.fixture.wait_until_archived();
        let copy = self.fixture.open(&[point.flag, &point.value]);

        for index in &point.model {
            let response = self.fixture.items[*index].delete(&copy.up.site, &copy.operator);
            assert!(response.status == 403 && response.text().contains("read-only"), "{}", response.text());
        }
        assert_eq!(self.fixture.observe(&copy.up.site, &copy.operator), point.model);
        copy.close();
    }

    /// Starts an outdated copy of the directory in place of the original, and then restores.
    fn start_clone(&mut self) {
        self.stop();
        let paths = ["data", "clone"].map(|name| self.fixture.path(name));
        stdout_of(&Command::new("cp").arg("-a").args(paths).output().unwrap());
        self.fixture.start(&[]);
        self.fixture.write(Kind::Key);
        self.stop();

        let model = self.fixture.model.clone();
        self.fixture.rename("clone", "data");
        self.fixture.start(&[]);
        self.fixture.write(Kind::Key);
        self.fixture.wait_for_status("older than its backups");
        assert_refused(&self.fixture.run_on_data(&["backup", "run"]), "take-over");
        self.fixture.stop();

        self.restore(&[]);
        self.fixture.model = model;
        self.fixture.start(&[]);
    }

    fn split(&mut self) {
        self.complete_split();
        let set = self.pick(&["links", "chat", "graph", "feed"]);
        let output = self.fixture.run_on_data(&["store", "split", set]);
        if self.moved.is_some() {
            return assert_refused(&output, "move");
        }
        stdout_of(&output);
        self.split = Some(set);
    }

    fn complete_split(&mut self) {
        if let Some(set) = self.split.take() {
            stdout_of(&self.fixture.run_on_data(&["store", "split", set, "--complete"]));
        }
    }

    fn run_move(&self, server: &Cluster, args: &[&str]) -> Output {
        let from = format!("sqlite://{}", self.fixture.path("data"));
        seawall(&[&["store", "move", "--from", &from, "--to", &server.url()], args].concat())
    }

    /// Moves, or completes the move.
    fn move_to_postgres(&mut self) {
        if let Some(Move { server, .. }) = self.moved.take() {
            stdout_of(&self.run_move(&server, &["--complete"]));
            self.moved = Some(Move { server, is_complete: true });
            return;
        }

        self.complete_split();
        let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
        stdout_of(&self.run_move(&server, &[]));
        self.moved = Some(Move { server, is_complete: false });
        self.fixture.wait_for_status("in no backup");
    }

    /// Rolls the move back, or else a split.
    fn roll_back(&mut self) {
        if let Some(Move { server, is_complete }) = &self.moved {
            let output = self.run_move(server, &["--rollback"]);
            if *is_complete {
                return assert_refused(&output, "was completed");
            }
            stdout_of(&output);
            stdout_of(&self.run_move(server, &["--cancel"]));
            self.moved = None;
            return;
        }

        if self.split.is_none() {
            self.split();
            self.fixture.write_all();
        }
        let set = self.split.take().unwrap();
        for flag in ["--rollback", "--cancel"] {
            stdout_of(&self.fixture.run_on_data(&["store", "split", set, flag]));
        }
    }

    /// A restore gives back every row of every table, and every item.
    fn finish(&mut self) {
        self.stop();
        let verified = self.fixture.run(&["backup", "verify"]);
        self.restore(&[]);

        if self.moved.is_some() {
            assert_refused(&verified, "PostgreSQL is not included");
        } else {
            stdout_of(&verified);
            let restored = self.fixture.tables("data");
            let mut changed = self.fixture.tables("old");
            changed.retain(|table| !restored.contains(table));
            assert_eq!(changed, [Value::Null; 0]);
        }

        self.fixture.start(&[]);
        self.fixture.assert_equals_model();
    }
}
