//! Runs programs, and creates files, as the database's user.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt, fchown, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, geteuid, kill_process_group, test_kill_process_group};
use seawall_net::file::{Durability, Replacement, unique_temporary};

use super::Error;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Holds the listing of two million WAL segments.
const OUTPUT_MAX: u64 = 256 << 20;
/// Characters of a program's error that a message quotes.
const MESSAGE_MAX: usize = 600;
/// Polls between a signal that asks a program to exit and SIGKILL: 10 s.
const EXIT_POLLS_MAX: usize = 500;

/// The user that programs run as. Only root can choose another than itself.
#[derive(Clone)]
pub(super) struct Runner {
    /// The uid and gid to change to.
    ids: Option<(u32, u32)>,
    pub(super) stop: Arc<AtomicBool>,
}

impl Runner {
    /// Under root, becomes the owner of the first of `dirs` that is not root's, or else `postgres`.
    pub(super) fn new(dirs: &[&Path], stop: Arc<AtomicBool>) -> Result<Runner, Error> {
        if !geteuid().is_root() {
            return Ok(Runner { ids: None, stop });
        }
        let owners =
            dirs.iter().filter_map(|dir| fs::metadata(dir).ok()).map(|meta| (meta.uid(), meta.gid()));
        let ids = owners.chain(postgres_user()).find(|(uid, _)| *uid != 0);
        let missing =
            || Error::NotInstalled { program: "PostgreSQL".to_owned(), package: "postgresql".to_owned() };
        Ok(Runner { ids: Some(ids.ok_or_else(missing)?), stop })
    }

    fn uid(&self) -> u32 {
        self.ids.map_or(geteuid().as_raw(), |(uid, _)| uid)
    }

    /// The error for a directory that the user cannot create or reach, with the commands that let it.
    pub(super) fn no_access(&self, dir: &Path) -> Error {
        let quoted = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', "'\\''"));
        let is_open = |meta: fs::Metadata| meta.uid() == self.uid() || meta.mode() & 0o001 != 0;
        let closed = dir.ancestors().skip(1).filter(|path| !fs::metadata(path).is_ok_and(is_open));

        let mut commands = vec![format!("install -d -m 700 -o {} {}", self.uid(), quoted(dir))];
        commands.extend(closed.map(|path| format!("chmod o+x {}", quoted(path))));
        Error::NoAccess { directory: dir.to_owned(), remedy: commands.join(" && ") }
    }

    /// Fails unless `dir` belongs to the user.
    pub(super) fn require_owner(&self, dir: &Path) -> Result<(), Error> {
        match fs::metadata(dir) {
            Ok(meta) if meta.uid() == self.uid() => Ok(()),
            Err(error) if error.kind() != std::io::ErrorKind::PermissionDenied => {
                Err(Error::io("read", dir)(error))
            }
            _ => Err(Error::WrongUser(dir.to_owned())),
        }
    }

    /// Creates a private directory for the user, unless it exists. An empty one of root's is handed over.
    pub(super) fn create_dir(&self, dir: &Path) -> Result<(), Error> {
        let create = || {
            let missing: Vec<&Path> = dir.ancestors().take_while(|path| !path.exists()).collect();
            for path in missing.into_iter().rev() {
                DirBuilder::new().mode(0o700).recursive(true).create(path)?;
                if path != dir && self.ids.is_some() {
                    // The user must be able to pass through root's directories.
                    fs::set_permissions(path, Permissions::from_mode(0o711))?;
                }
            }
            match self.ids {
                Some((uid, gid)) if fs::metadata(dir)?.uid() == 0 && fs::read_dir(dir)?.next().is_none() => {
                    lchown(dir, Some(uid), Some(gid))
                }
                _ => Ok(()),
            }
        };
        create().map_err(Error::io("create", dir))?;
        self.require_owner(dir)
    }

    /// Atomically replaces `path` with a private file of the user's.
    pub(super) fn write(&self, path: &Path, contents: impl AsRef<[u8]>) -> Result<(), Error> {
        let write = || {
            let new = Replacement::private(unique_temporary(path)?)?;
            if let Some((uid, gid)) = self.ids {
                fchown(new.file(), Some(uid), Some(gid))?;
            }
            new.file().write_all(contents.as_ref())?;
            new.commit(path, Durability::OldOrNew)
        };
        write().map_err(Error::io("write", path))
    }

    /// A command without the caller's environment, where `PGHOST` or `PGBACKREST_*` could redirect it.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("LC_ALL", "C").current_dir("/").stdin(Stdio::null());
        command.envs(["PATH", "PGUSER"].iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        if let Some((uid, gid)) = self.ids {
            command.uid(uid).gid(gid);
        }
        command
    }

    /// Runs a command to its end and returns its standard output. Errors call it `name`.
    pub(super) fn output(&self, name: &str, command: &mut Command) -> Result<String, Error> {
        let mut running = Running::start(command, Signal::TERM)?;
        match self.wait(&mut running, || false)? {
            Some(status) if status.success() => read(&running.stdout),
            _ => {
                let stderr = running.stderr()?;
                let message = summary(stderr.find("ERROR:").map_or(&stderr[..], |at| &stderr[at..]));
                Err(Error::Failed { command: name.to_owned(), message })
            }
        }
    }

    /// Waits until the program exits or `is_done`. There is no time limit, because the time grows with the
    /// database; the programs limit each network operation themselves.
    pub(super) fn wait(
        &self,
        running: &mut Running,
        is_done: impl Fn() -> bool,
    ) -> Result<Option<ExitStatus>, Error> {
        loop {
            let status = running.child.try_wait().map_err(Error::io("wait for", &running.program))?;
            if status.is_some() || is_done() {
                return Ok(status);
            }
            if self.stop.load(Ordering::Relaxed) {
                return Err(Error::Stopped);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// A child process whose output goes to unnamed files, so that it never blocks. Dropping it ends it, and
/// waits for its whole process group: pgBackRest's workers outlive it, and would write into a directory being deleted.
pub(super) struct Running {
    child: Child,
    program: PathBuf,
    abort: Signal,
    stdout: File,
    stderr: File,
}

impl Running {
    /// `abort` makes the program end its own children and exit.
    pub(super) fn start(command: &mut Command, abort: Signal) -> Result<Running, Error> {
        let program = PathBuf::from(command.get_program());
        let mut start = || {
            let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
            let child =
                command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).process_group(0).spawn()?;
            Ok(Running { child, program: program.clone(), abort, stdout, stderr })
        };
        start().map_err(Error::io("run", &program))
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        // Only before it is reaped, when the id cannot have been reused.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process_group(Pid::from_child(&self.child), signal);
        }
    }

    /// Its standard error so far.
    pub(super) fn stderr(&self) -> Result<String, Error> {
        read(&self.stderr)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.signal(self.abort);
        for _ in 0..EXIT_POLLS_MAX {
            let has_exited = !matches!(self.child.try_wait(), Ok(None));
            if has_exited && test_kill_process_group(Pid::from_child(&self.child)).is_err() {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.signal(Signal::KILL);
        let _ = self.child.wait();
    }
}

/// Leaves the file's offset alone, which the program shares.
fn read(file: &File) -> Result<String, Error> {
    let failed = |reason: String| Error::Output { command: "a program", reason };
    let length = file.metadata().map_err(|error| failed(error.to_string()))?.len();
    if length > OUTPUT_MAX {
        return Err(failed(format!("it exceeds {OUTPUT_MAX} bytes")));
    }
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, 0).map_err(|error| failed(error.to_string()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A program's message as one printable line.
pub(super) fn summary(text: &str) -> String {
    // With a wrong passphrase, pgBackRest quotes the bytes that it decrypted.
    if text.contains("unable to load info file")
        && (text.contains("CryptoError") || text.contains("FormatError"))
    {
        return "backup.postgres.passphrase_file is wrong, or the repository's info files are damaged"
            .to_owned();
    }
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").chars().filter(|c| !c.is_control()).take(MESSAGE_MAX).collect()
}

fn postgres_user() -> Option<(u32, u32)> {
    let passwd = fs::read_to_string("/etc/passwd").ok()?;
    let mut fields = passwd.lines().find_map(|line| line.strip_prefix("postgres:"))?.split(':').skip(1);
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// Finds a program in `dirs` or `PATH`.
pub(super) fn find(program: &str, package: &str, dirs: &[PathBuf]) -> Result<PathBuf, Error> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut all = dirs.iter().cloned().chain(std::env::split_paths(&path)).map(|dir| dir.join(program));
    let missing = || Error::NotInstalled { program: program.to_owned(), package: package.to_owned() };
    all.find(|file| file.is_absolute() && file.is_file()).ok_or_else(missing)
}
