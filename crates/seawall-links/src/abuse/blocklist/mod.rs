//! The domain blocklist: files that are read again when they change. A file that is invalid, or looks half-written,
//! keeps its previous entries.

mod parse;
mod set;

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Gauge;

use self::set::{HostSet, host_of};

/// A file is read once it has stayed the same for this long.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Several million entries.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The entries of each file.
pub(super) struct Blocklist(Box<[Arc<ArcSwap<HostSet>>]>);

impl Blocklist {
    /// Reads the files and starts to watch them.
    pub(super) async fn open(paths: &[PathBuf], host: &Host) -> Result<Blocklist, Fault> {
        let mut watcher = Watcher {
            files: paths.iter().map(|path| File::new(path)).collect(),
            entries: host.metrics.gauge("blocklist_entries", "Domains and addresses on the blocklist"),
            rejected: host.metrics.gauge("blocklist_rejected", "Blocklist files that could not be loaded"),
        };
        let blocklist = Blocklist(watcher.files.iter().map(|file| file.hosts.clone()).collect());
        if paths.is_empty() {
            return Ok(blocklist);
        }
        let reading = host.tasks.blocking(move || {
            watcher.files.iter_mut().for_each(File::load);
            watcher.update_metrics();
            watcher
        });
        let watcher = reading.await.map_err(|error| Fault::because("cannot read the blocklist", error))?;
        // A restart within the process, as after a shard split, must bring the redirects back in any case.
        let problem =
            watcher.files.iter().find_map(|file| Some((file.path.display(), file.problem.as_ref()?)));
        if let Some((path, problem)) = problem.filter(|_| host.life.record().restarts == 0) {
            return Err(Fault::new(format!("links.abuse.blocklist_files: cannot use {path}: {problem}")));
        }
        host.tasks.critical("links-blocklist", watcher.run(host.tasks.clone()));
        Ok(blocklist)
    }

    /// Why each file that cannot be used cannot.
    pub(super) fn check_files(paths: &[PathBuf]) -> impl Iterator<Item = String> {
        paths.iter().filter_map(|path| {
            let mut file = File::new(path);
            file.tried = file.version();
            let problem = file.replace_entries().err()?;
            Some(format!("links.abuse.blocklist_files: cannot use {}: {problem}", path.display()))
        })
    }

    pub(super) fn is_configured(&self) -> bool {
        !self.0.is_empty()
    }

    /// The host of a normalised URL, if it is listed.
    #[inline]
    pub(super) fn find<'a>(&self, url: &'a [u8]) -> Option<&'a [u8]> {
        if self.0.is_empty() { None } else { self.search(url) }
    }

    fn search<'a>(&self, url: &'a [u8]) -> Option<&'a [u8]> {
        let host = host_of(url);
        self.0.iter().any(|hosts| hosts.load().covers(host)).then_some(host)
    }
}

struct Watcher {
    files: Vec<File>,
    entries: Gauge,
    rejected: Gauge,
}

impl Watcher {
    async fn run(mut self, tasks: Tasks) {
        while tasks.tick(CHECK_INTERVAL).await {
            let polling = tasks.blocking(move || {
                self.files.iter_mut().for_each(File::poll);
                self.update_metrics();
                self
            });
            self = match polling.await {
                Ok(watcher) => watcher,
                Err(error) => return assert!(tasks.is_stopping(), "cannot read the blocklist: {error}"),
            };
        }
    }

    fn update_metrics(&self) {
        self.entries.set(self.files.iter().map(|file| file.hosts.load().len() as i64).sum());
        self.rejected.set(self.files.iter().filter(|file| file.problem.is_some()).count() as i64);
    }
}

/// Differs after a file was written or replaced. `None` if it is missing.
type Version = Option<(u64, u64, i64, i64)>;

struct File {
    path: PathBuf,
    hosts: Arc<ArcSwap<HostSet>>,
    /// At the last poll.
    seen: Version,
    /// At the last attempt to load it.
    tried: Version,
    /// Why that attempt failed.
    problem: Option<String>,
    /// It failed with an I/O error, which may pass while the file stays the same.
    is_unreadable: bool,
    /// The size of the version in use, and whether it ended with a line break.
    loaded: (usize, bool),
}

impl File {
    fn new(path: &Path) -> File {
        let hosts = Arc::new(ArcSwap::from_pointee(HostSet::new(&[])));
        File {
            path: path.to_owned(),
            hosts,
            seen: None,
            tried: None,
            problem: None,
            is_unreadable: false,
            loaded: (0, false),
        }
    }

    fn version(&self) -> Version {
        self.path.metadata().ok().map(|meta| (meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec()))
    }

    fn poll(&mut self) {
        let version = self.version();
        if std::mem::replace(&mut self.seen, version) == version
            && (version != self.tried || self.is_unreadable)
        {
            self.load();
        }
    }

    fn load(&mut self) {
        let version = self.version();
        let is_retry = std::mem::replace(&mut self.tried, version) == version;
        let previous = self.problem.take();
        self.problem = self.replace_entries().err();
        let (file, entries) = (self.path.display(), self.hosts.load().len());
        match &self.problem {
            None => tracing::info!(%file, entries, "blocklist loaded"),
            Some(_) if is_retry && self.problem == previous => {}
            Some(problem) => {
                tracing::error!(%file, entries, problem, "blocklist rejected, keeping the previous entries");
            }
        }
    }

    fn replace_entries(&mut self) -> Result<(), String> {
        let mut bytes = Vec::new();
        let file = std::fs::File::open(&self.path);
        let read = file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        self.is_unreadable = read.is_err();
        if read.map_err(|error| error.to_string())? as u64 > FILE_BYTES_MAX {
            return Err(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20));
        }
        if self.version() != self.tried {
            return Err("it changed while it was read".to_owned());
        }
        let (size_before, had_line_break) = self.loaded;
        let has_line_break = bytes.ends_with(b"\n");
        if bytes.is_empty() && size_before > 0 {
            return Err("it is empty; to clear the list, leave a comment in it".to_owned());
        }
        if bytes.len() < size_before && had_line_break && !has_line_break {
            return Err(
                "it has shrunk and ends within a line; if it is complete, add a line break".to_owned()
            );
        }
        let parsed = parse::parse(&bytes)?;
        if let Some(problem) = parsed.skipped {
            tracing::warn!(file = %self.path.display(), problem, "blocklist has lines that block nothing");
        }
        self.hosts.store(Arc::new(parsed.hosts));
        self.loaded = (bytes.len(), has_line_break);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_loaded_once_it_stops_changing_and_only_if_it_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = File::new(&dir.path().join("list"));
        // Each version has another size, so the test does not depend on the resolution of file times.
        for (content, entries, problem) in [
            (Some("a.example\nb.example\n"), 2, None),
            (Some("a.example\nb.exa"), 2, Some("ends within a line")),
            (Some(""), 2, Some("is empty")),
            (Some("<html>\n<h1>404 Not Found</h1>\n"), 2, Some("line 1")),
            (None, 2, Some("No such file")),
            (Some("c.example\n"), 1, None),
            (Some("c.example\nd.example"), 2, None),
            (Some("# none"), 0, None),
        ] {
            let before = (file.hosts.load().len(), file.problem.clone());
            match content {
                Some(content) => std::fs::write(&file.path, content).unwrap(),
                None => std::fs::remove_file(&file.path).unwrap(),
            }
            file.poll();
            assert_eq!((file.hosts.load().len(), file.problem.clone()), before, "{content:?}");
            file.poll();
            assert_eq!((file.hosts.load().len(), file.problem.is_some()), (entries, problem.is_some()));
            assert!(file.problem.as_deref().unwrap_or_default().contains(problem.unwrap_or_default()));
        }
    }
}
