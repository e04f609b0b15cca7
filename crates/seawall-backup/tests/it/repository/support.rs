use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_backup::catalog::Target;
use seawall_backup::restore::Finished;
use seawall_backup::snapshot::Source;
use seawall_backup::uploads::Uploads;
use seawall_backup::verify::Extent;
use seawall_backup::{Archiver, Config, Error, Hooks, Metrics, Repository};
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_policy::{Clock, Rng, Wall};
use seawall_store::installation::Installation;
use seawall_testkit::wait::{HANG, eventually_blocking};
use tempfile::TempDir;

/// A data directory with the file `state`, and a repository for it.
pub(crate) struct Site {
    pub(crate) dir: TempDir,
    pub(crate) data: PathBuf,
    pub(crate) config: Config,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Metrics,
}

pub(crate) fn accept(dir: &Path, position: &str) -> Result<Finished, String> {
    Installation::open(dir).unwrap().start_generation(position).unwrap();
    Ok(Finished::default())
}

impl Site {
    pub(crate) fn new() -> Site {
        let dir = tempfile::tempdir().unwrap();
        let (data, url) = (dir.path().join("data"), dir.path().join("backups").display().to_string());
        fs::create_dir(&data).unwrap();
        let config = Config { url, verify_every: std::time::Duration::ZERO, ..Config::default() };
        let site =
            Site { dir, data, config, clock: Arc::new(SystemClock::new()), metrics: Metrics::default() };
        site.write("first");
        site
    }

    /// Creates a key, and returns its file.
    pub(crate) fn key(&self, name: &str) -> PathBuf {
        let file = self.dir.path().join(name);
        fs::write(&file, seawall_backup::keys::generate().0).unwrap();
        file
    }

    pub(crate) fn write(&self, state: impl AsRef<[u8]>) {
        let new = self.dir.path().join("new");
        fs::write(&new, state).unwrap();
        fs::rename(new, self.data.join("state")).unwrap();
    }

    pub(crate) fn start(&self) -> Archiver {
        let (config, data, clock) = (self.config.clone(), self.data.clone(), self.clock.clone());
        let uploads = Uploads::new(&config, &data, Vec::new(), None, clock.clone());
        let hooks = Hooks {
            config_files: Box::new(Vec::new),
            finish: Box::new(accept),
            can_wait: |_| false,
            failpoints: Default::default(),
        };
        Archiver::start(config, data, hooks, clock, self.metrics.clone(), uploads).unwrap()
    }

    pub(crate) fn back_up(&self) -> Result<seawall_backup::catalog::Manifest, Error> {
        let source = Source { data: self.data.clone(), config_files: Vec::new() };
        Repository::claim(&self.config, &self.data, self.clock.clone())?.back_up(&source, &|_, _| ())
    }

    pub(crate) fn repository(&self) -> Repository {
        Repository::open(&self.config, self.clock.clone()).unwrap()
    }

    /// Restores into a new directory, and returns its `state` or the error. A failure must leave nothing there.
    pub(crate) fn restore(&self, until: Option<Wall>) -> Result<Vec<u8>, String> {
        let target = tempfile::tempdir().unwrap();
        let restored = Repository::open(&self.config, self.clock.clone()).and_then(|repository| {
            repository.restore(&Target { until, snapshot: None }, target.path(), &accept, &|_, _| ())
        });
        match restored {
            Ok(_) => Ok(fs::read(target.path().join("state")).unwrap()),
            Err(error) => {
                assert_eq!(fs::read_dir(target.path()).unwrap().count(), 0);
                Err(chain(&error))
            }
        }
    }

    /// Writes `state`, waits until it is archived, and returns a moment at which it was current.
    pub(crate) fn archive(&self, state: &str) -> Wall {
        if fs::read(self.data.join("state")).unwrap() != state.as_bytes() {
            self.write(state);
        }
        eventually_blocking("the state is archived", || {
            self.restore(None).as_deref() == Ok(state.as_bytes())
        });
        let time = self.clock.wall();
        eventually_blocking("the clock advances", || self.clock.wall() > time);
        time
    }

    /// Archives the states in one series, and stops. Returns a moment for each.
    pub(crate) fn archive_all<const N: usize>(&self, states: [&str; N]) -> [Wall; N] {
        let archiver = self.start();
        let times = states.map(|state| self.archive(state));
        archiver.stop(HANG);
        times
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        let scratch = self.dir.path().join("scratch");
        let result = self.repository().verify(&Target::default(), Extent::All, &scratch, &accept, &|_, _| ());
        assert!(!scratch.exists());
        result.map_or_else(|error| vec![chain(&error)], |verification| verification.problems)
    }

    /// The repository's files whose path contains `part`, sorted.
    pub(crate) fn objects(&self, part: &str) -> Vec<PathBuf> {
        let (mut found, mut pending) = (Vec::new(), vec![PathBuf::from(&self.config.url)]);
        while let Some(path) = pending.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => pending.extend(entries.map(|entry| entry.unwrap().path())),
                Err(_) => found.push(path),
            }
        }
        found.retain(|path| path.strip_prefix(&self.config.url).unwrap().to_str().unwrap().contains(part));
        found.sort();
        found
    }

    pub(crate) fn metric(&self, series: &str) -> f64 {
        let mut page = String::new();
        prometheus_client::encoding::text::encode(&mut page, &self.metrics.registry()).unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix("seawall_backup_")?.strip_prefix(series));
        value.map_or(0.0, |value| value.trim().parse().unwrap())
    }

    pub(crate) fn failures(&self, operation: &str) -> f64 {
        self.metric(&format!("failures_total{{source=\"data\",operation=\"{operation}\"}}"))
    }
}

/// Bytes that do not compress.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    let mut rng = Rng::new(len as u64);
    (0..len / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}
