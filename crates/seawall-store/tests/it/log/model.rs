//! Model-based test: random sequences of operations, disk failures, kills and crashes.

use super::*;
use proptest::prelude::*;
use seawall_policy::Rng;
use seawall_store::log::OpenError;

#[derive(Debug, Clone)]
enum Step {
    Append(u64),
    Sync,
    /// Removes this many of the newest records.
    Cut(u64),
    CutBefore(u64),
    Reset(u64),
    /// The process restarts; the disk is unaffected.
    Kill,
    /// The power fails.
    Crash,
    FailSync(u32),
    /// The disk is full after this many more bytes.
    Fill(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0_u64..20).prop_map(Step::Append),
        6 => Just(Step::Sync),
        2 => (0_u64..30).prop_map(Step::Cut),
        1 => (0_u64..60).prop_map(Step::CutBefore),
        1 => (0_u64..60).prop_map(Step::Reset),
        2 => Just(Step::Kill),
        4 => Just(Step::Crash),
        1 => (0_u32..6).prop_map(Step::FailSync),
        1 => (0_u64..3000).prop_map(Step::Fill),
    ];
    proptest::collection::vec(step, 1..60)
}

/// The expected log: `records` from `first` on. A crash may lose a suffix, but never the first `synced`.
struct Model {
    disk: MemoryDisk,
    log: Option<Log<MemoryDisk>>,
    first: u64,
    records: Vec<u64>,
    synced: usize,
    /// Upper bound on `first`, which is inexact because whole segments are removed.
    first_max: u64,
    /// The index at which the empty log continues if a failed reset took effect anyway.
    reset: Option<u64>,
    /// Makes every record unique, so that a truncated record is recognized if it reappears.
    written: u64,
    rng: Rng,
}

impl Model {
    fn new(seed: u64) -> Model {
        let disk = MemoryDisk::new();
        let log = Some(open(&disk));
        let (records, rng) = (Vec::new(), Rng::new(seed));
        Model { disk, log, first: 1, records, synced: 0, first_max: 1, reset: None, written: 0, rng }
    }

    fn next(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::FailSync(after) => self.disk.fail_sync(*after),
            Step::Fill(bytes) => self.disk.set_free_space(Some(*bytes)),
            Step::Kill => self.reopen(self.records.len()),
            Step::Crash => self.crash(),
            operation => match self.apply(operation) {
                Ok(()) => self.check(self.records.len()),
                Err(Error::Disk { .. }) => self.reopen(self.synced),
                Err(error) => panic!("{error}"),
            },
        }
    }

    /// Records possible effects before each call, and guaranteed effects after it.
    fn apply(&mut self, step: &Step) -> Result<(), Error> {
        let next = self.next();
        let log = self.log.as_mut().unwrap();
        match *step {
            Step::Append(count) => {
                let new = self.written..self.written + count;
                self.written = new.end;
                self.records.extend(new.clone());
                log.append(new.map(record))?;
            }
            Step::Sync => {
                log.sync()?;
                self.synced = self.records.len();
            }
            Step::Cut(count) => {
                let remaining = self.records.len().saturating_sub(count as usize);
                self.synced = self.synced.min(remaining);
                log.cut_after(self.first + remaining as u64 - 1)?;
                self.records.truncate(remaining);
            }
            Step::CutBefore(count) => {
                self.first_max = next.min(self.first + count);
                log.cut_before(self.first + count)?;
            }
            Step::Reset(to) => {
                let to = (next + to).saturating_sub(30).max(1);
                self.reset = Some(to);
                log.reset(to)?;
            }
            _ => unreachable!("not a log operation"),
        }
        Ok(())
    }

    fn crash(&mut self) {
        self.log = None;
        self.disk.crash(&mut self.rng);
        self.reopen(self.synced);
    }

    fn reopen(&mut self, mut required: usize) {
        self.log = None;
        while self.log.is_none() {
            match Log::open(self.disk.clone(), SMALL) {
                Ok(log) => self.log = Some(log),
                Err(OpenError::Disk { .. }) if self.rng.below(2) == 0 => {
                    self.disk.crash(&mut self.rng);
                    required = self.synced;
                }
                Err(OpenError::Disk { .. }) => self.disk.set_free_space(None),
                Err(error) => panic!("{error}"),
            }
        }
        self.check(required);
        self.synced = self.records.len();
    }

    fn check(&mut self, required: usize) {
        let log = self.log.as_ref().unwrap();
        let mut required = required as u64 + self.first;
        if self.reset.take().is_some_and(|to| (log.first(), log.next()) == (to, to)) {
            (self.first, self.first_max, self.synced, required) = (log.first(), log.first(), 0, 0);
            self.records.clear();
        }
        let first = log.first();
        assert!((self.first..=self.first_max).contains(&first), "{first} of {}", self.first_max);
        let removed = (log.first() - self.first) as usize;
        self.records.drain(..removed);
        self.synced = self.synced.saturating_sub(removed);
        (self.first, self.first_max) = (log.first(), log.first());
        assert!(log.next() >= required, "{required} was durable, {} is next", log.next());
        assert!(log.next() <= self.next(), "{} is next, {} was never written", log.next(), self.next());
        self.records.truncate((log.next() - log.first()) as usize);
        assert_eq!(read_all(log), records(self.records.iter().copied()));
    }
}

proptest! {
    #[test]
    fn synced_records_survive_and_cut_records_never_return(seed: u64, steps in steps()) {
        let mut model = Model::new(seed);
        steps.iter().for_each(|step| model.step(step));
        model.crash();
    }
}

/// Checks that the simulated disk is harsh enough for the test above: all, some or none of the unsynced
/// records survive.
#[test]
fn unsynced_records_sometimes_survive_a_crash() {
    let next_after_crash = |seed| {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        write(&mut log, 1..=5);
        (6..=15).for_each(|number| log.append([record(number)]).unwrap());
        drop(log);
        disk.crash(&mut Rng::new(seed));
        open(&disk).next()
    };
    let mut outcomes: Vec<u64> = (0..200).map(next_after_crash).collect();
    outcomes.sort_unstable();
    outcomes.dedup();
    assert_eq!((outcomes.first(), outcomes.last()), (Some(&6), Some(&16)));
    assert!(outcomes.len() > 3, "{outcomes:?}");
}
