//! Seeded sequences of writes, clock steps, crashes, restores, clones, holds and pruning on a real repository, against a
//! model that knows the true time. The test takes the place of the archiver's threads. `SEAWALL_SEED` picks one seed.

use std::path::Path;

use seawall_policy::{Mono, Rng, Wall};
use seawall_store::installation::Installation;
use seawall_testkit::clock::TestClock;

use super::spool::Spool;
use super::upload::Uploader;
use super::*;
use crate::Blocked;
use crate::capture::Capture;
use crate::catalog::{Head, Hold, Series, Target};
use crate::config::Keep;
use crate::format::Checkpoint;
use crate::restore::Finished;
use crate::snapshot::{Placement, Source};
use crate::time::DAY;

const MINUTE: Duration = Duration::from_secs(60);
const KEEP: Keep = Keep {
    archive: DAY,
    hourly: DAY.saturating_mul(2),
    daily: DAY.saturating_mul(3),
    weekly: Duration::ZERO,
    monthly: Duration::ZERO,
};

/// A process that archives.
struct Running {
    data: PathBuf,
    term: Term,
    capture: Capture,
    last: Checkpoint,
}

/// A state that the live copy has archived.
struct Moment {
    state: String,
    checkpoint: Checkpoint,
    true_time: Mono,
    has_snapshot: bool,
    is_held: bool,
}

struct World {
    dir: tempfile::TempDir,
    rng: Rng,
    clock: Arc<TestClock>,
    repository: Repository,
    moments: Vec<Moment>,
    /// Superseded processes that have not noticed.
    zombies: Vec<Running>,
    /// The directories that must never write again.
    outdated: Vec<PathBuf>,
    pruned_segments: usize,
}

impl World {
    fn new(seed: u64) -> World {
        let dir = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let config =
            Config { url: dir.path().join("backups").display().to_string(), keep: KEEP, ..Config::default() };
        World {
            repository: Repository::create(&config, clock.clone()).unwrap(),
            dir,
            rng: Rng::new(seed),
            clock,
            moments: Vec::new(),
            zombies: Vec::new(),
            outdated: Vec::new(),
            pruned_segments: 0,
        }
    }

    fn new_path(&mut self) -> PathBuf {
        self.dir.path().join(self.rng.next_u64().to_string())
    }

    fn begin(&self, data: &Path) -> Result<Option<Term>, Error> {
        begin(&self.repository, &mut Writer::new(&self.repository, data)?)
    }

    fn start(&self, data: PathBuf) -> Running {
        self.clock.advance(MINUTE);
        let term = self.begin(&data).unwrap().unwrap();
        let (capture, snapshot) = Capture::start(&data, self.clock.clone()).unwrap();
        let last = Checkpoint { series: term.series().to_owned(), number: 0, time: snapshot.time() };
        let running = Running { data, term, capture, last };
        self.store(&running, snapshot);
        running
    }

    fn store(&self, running: &Running, snapshot: crate::capture::Snapshot) {
        let placement = Placement { elapsed_ms: running.term.elapsed_ms(&*self.clock), follows: None };
        self.repository.store_snapshot(snapshot, running.last.clone(), placement, &[], &|_, _| ()).unwrap();
    }

    fn change(&mut self, data: &Path) -> String {
        let state = self.rng.next_u64().to_string();
        let new = self.new_path();
        fs::write(&new, &state).unwrap();
        fs::rename(new, data.join("state")).unwrap();
        state
    }

    /// Archives a new state after up to 12 hours. Returns it if the process still has the claim.
    fn write(&mut self, running: &mut Running) -> Option<Moment> {
        self.clock.advance(MINUTE * (1 + self.rng.below(720) as u32));
        let state = self.change(&running.data);
        let true_time = self.clock.now();
        let metrics = Metrics::default().of("data");
        let mut spool = Spool::new(self.dir.path().to_owned(), metrics.spooled_bytes.clone());
        let (snapshot, entry) = spool.append(|sink| running.capture.advance_with_snapshot(sink)).unwrap();
        running.last.number += 1;
        running.last.time = snapshot.time();
        running.term.advance(running.last.number).unwrap();

        let (queue, queued) = mpsc::channel();
        queue.send((running.last.clone(), entry)).unwrap();
        drop(queue);
        Uploader::new(&self.repository, &metrics, &running.term, &Stop::default()).run(&queued, &|_| ());
        let has_snapshot = self.rng.below(3) == 0;
        if has_snapshot {
            self.store(running, snapshot);
        }

        let head = Head { checkpoint: running.last.number, time: running.last.time };
        self.repository.put(&Series::head_key(running.term.series()), &head).unwrap();
        let moment =
            Moment { state, checkpoint: running.last.clone(), true_time, has_snapshot, is_held: false };
        running.term.renew(&self.repository, Some(head)).unwrap().then_some(moment)
    }

    fn restore(&mut self, target: &Target) -> PathBuf {
        let data = self.new_path();
        self.repository.restore(target, &data, &|_, _| Ok(Finished::default()), &|_, _| ()).unwrap();
        data
    }

    fn state_at(&mut self, target: &Target) -> String {
        fs::read_to_string(self.restore(target).join("state")).unwrap()
    }

    /// The moments that retention must have kept, each with a target that names it beyond doubt.
    fn protected(&self) -> Vec<(usize, Target)> {
        let catalog = self.repository.catalog().unwrap();
        let mut protected = Vec::new();
        for (index, moment) in self.moments.iter().enumerate() {
            let Checkpoint { series, number, time } = &moment.checkpoint;
            let keep = if moment.has_snapshot { KEEP.hourly } else { KEEP.archive };
            if moment.is_held || self.clock.now().since(moment.true_time) < keep {
                let base = catalog
                    .snapshots
                    .iter()
                    .rfind(|base| base.series == *series && base.checkpoint <= *number);
                let target = Target { until: Some(*time), snapshot: Some(base.unwrap().id.clone()) };
                assert_eq!(catalog.plan(&target).unwrap().time, *time);
                protected.push((index, target));
            }
        }
        protected
    }

    fn disturb(&mut self, live: Running) -> Running {
        let data = live.data.clone();
        let mut protected = self.protected();
        let (index, target) = protected.swap_remove(self.rng.below(protected.len() as u64) as usize);
        assert_eq!(self.state_at(&target), self.moments[index].state);

        match self.rng.below(10) {
            event @ 0..3 => {
                let step = MINUTE * [60, 1_440, 57_600, 500_000][self.rng.below(4) as usize];
                match event {
                    0 => self.clock.advance_wall(step),
                    1 => self.clock.rewind_wall(step),
                    _ => {}
                }
                self.zombies.clear();
                drop(live);
                return self.start(data);
            }
            3 => {
                let restored = self.restore(&target);
                Installation::open(&restored).unwrap().start_generation("").unwrap();
                assert!(matches!(self.begin(&restored), Err(Error::Blocked { reason: Blocked::Held, .. })));
                seawall_store::claim::request_take_over(&restored).unwrap();
                self.outdated.push(data);
                self.zombies.push(live);
                return self.start(restored);
            }
            4 => {
                let clone = self.new_path();
                assert!(
                    std::process::Command::new("cp")
                        .arg("-a")
                        .args([&data, &clone])
                        .status()
                        .unwrap()
                        .success()
                );
                self.outdated.push(clone);
            }
            5 => {
                let state = self.change(&data);
                // The two processes compare their uptimes in milliseconds.
                thread::sleep(Duration::from_millis(5));
                self.repository.back_up(&Source { data, config_files: Vec::new() }, &|_, _| ()).unwrap();
                assert_eq!(self.state_at(&Target::default()), state);
            }
            6 => {
                self.repository
                    .hold(&index.to_string(), &Hold { from: target.until, until: target.until })
                    .unwrap();
                self.moments[index].is_held = true;
            }
            _ => {}
        }
        live
    }

    fn check(&mut self, state: &str, time: Wall) {
        self.pruned_segments += self.repository.prune(false).unwrap().segments;
        assert_eq!(self.repository.catalog().unwrap().problems(), [""; 0]);
        assert_eq!(self.state_at(&Target::default()), state);
        assert_eq!(self.state_at(&Target { until: Some(time), snapshot: None }), state);
        for data in &self.outdated {
            let result = self.begin(data);
            assert!(matches!(
                result,
                Err(Error::Blocked { reason: Blocked::Stale | Blocked::Superseded, .. })
            ));
        }
    }
}

#[test]
fn newest_state_and_retention_hold_under_clock_steps_restores_and_clones() {
    let seeds = std::env::var("SEAWALL_SEED").map_or((0..8).collect(), |seed| vec![seed.parse().unwrap()]);
    for seed in seeds {
        println!("seed {seed}");
        let mut world = World::new(seed);
        let data = world.new_path();
        let mut live = world.start(data);
        for _ in 0..30 {
            let moment = world.write(&mut live).unwrap();
            if let Some(mut zombie) = world.zombies.pop() {
                assert!(world.write(&mut zombie).is_none());
            }
            world.check(&moment.state, moment.checkpoint.time);
            world.moments.push(moment);
            live = world.disturb(live);
        }
        assert!(world.pruned_segments > 0);
    }
}
