//! Starts child processes, waits for readiness, and kills, pauses or stops them with signals.
//!
//! Signals go only to our own children and only before they are reaped, so they can never hit a reused
//! process id. A running child is killed and reaped when its handle is dropped.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use seawall_policy::Rng;

use crate::client::Client;

/// How often a wait checks its condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Only guards against a hang. A thread that waits for the disk stops afterwards.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes of a process's standard error that an error message quotes.
const TAIL_BYTES: u64 = 2_048;

/// How to start a process.
#[derive(Debug, Clone)]
pub struct Spec {
    /// Used in messages and in the output file names, `NAME.stdout` and `NAME.stderr`.
    pub name: String,
    pub binary: PathBuf,
    pub args: Vec<OsString>,
    /// Variables added to the inherited environment.
    pub env: Vec<(OsString, OsString)>,
    /// Directory for the output files. A restart appends to them.
    pub dir: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// The process could not be started.
    #[error("cannot start {name} from {binary}")]
    Start {
        name: String,
        binary: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{name} exited ({status}); end of its stderr:\n{tail}")]
    Exited {
        name: String,
        status: ExitStatus,
        /// The end of its standard error.
        tail: String,
    },
    /// The process did not become ready, or did not exit, in time.
    #[error("{name} {problem} within {timeout:?}; end of its stderr:\n{tail}")]
    Timeout {
        name: String,
        /// What did not happen, such as "was not ready".
        problem: &'static str,
        timeout: Duration,
        /// The end of its standard error.
        tail: String,
    },
    /// The process could not be signalled or waited for.
    #[error("cannot signal or wait for {name}")]
    Signal {
        name: String,
        #[source]
        source: io::Error,
    },
}

/// A child process. Sending it a signal fails once it has exited.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    stderr: PathBuf,
    /// Dropping it ends the thread of [`Process::start_on_own_thread`].
    parent: Option<mpsc::SyncSender<()>>,
}

impl Process {
    /// Starts the process with an empty standard input.
    ///
    /// # Errors
    /// If the output directory is not writable or the executable cannot be run.
    pub fn start(spec: &Spec) -> Result<Process, ProcessError> {
        let start_error =
            |source| ProcessError::Start { name: spec.name.clone(), binary: spec.binary.clone(), source };
        let output = |kind: &str| {
            let path = spec.dir.join(format!("{}.{kind}", spec.name));
            OpenOptions::new().create(true).append(true).open(&path).map(|file| (file, path))
        };
        fs::create_dir_all(&spec.dir).map_err(start_error)?;
        let (stdout, _) = output("stdout").map_err(start_error)?;
        let (stderr_file, stderr) = output("stderr").map_err(start_error)?;
        let mut command = Command::new(&spec.binary);
        // Inherited configuration could point a drill's processes at a production database.
        let is_key =
            |name: &str| name == "SEAWALL_CONFIG" || name.starts_with("SEAWALL_") && name.contains("__");
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_key)) {
            command.env_remove(name);
        }
        let child = command
            .args(&spec.args)
            .envs(spec.env.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr_file)
            .spawn()
            .map_err(start_error)?;
        tracing::info!(name = spec.name, pid = child.id(), "process started");
        Ok(Process { name: spec.name.clone(), child, stderr, parent: None })
    }

    /// Starts it from a thread that lasts as long as the handle. The kernel sends a parent-death signal when the
    /// parent *thread* ends.
    pub(crate) fn start_on_own_thread(spec: &Spec) -> Result<Process, ProcessError> {
        let start_error =
            |source| ProcessError::Start { name: spec.name.clone(), binary: spec.binary.clone(), source };
        let (report, started) = mpsc::sync_channel(1);
        let (parent, dropped) = mpsc::sync_channel(0);
        let own_spec = spec.clone();
        let thread = std::thread::Builder::new().spawn(move || {
            drop(report.send(Process::start(&own_spec)));
            let _ = dropped.recv();
        });
        thread.map_err(start_error)?;

        let mut process = started.recv().map_err(io::Error::other).map_err(start_error)??;
        process.parent = Some(parent);
        Ok(process)
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until `GET /-/ready` at `address` returns 200.
    ///
    /// # Errors
    /// If the process exits or is not ready within `timeout`.
    pub async fn wait_ready(&mut self, address: SocketAddr, timeout: Duration) -> Result<(), ProcessError> {
        let mut client = Client::new(address, POLL_INTERVAL * 10);
        let polling = async {
            loop {
                self.check_alive()?;
                let request = Request::get("/-/ready").header("host", address.to_string());
                if let Ok(request) = request.body(Full::<Bytes>::default())
                    && let Ok(response) = client.send(request, Duration::from_secs(1)).await
                    && response.status() == http::StatusCode::OK
                {
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let result = tokio::time::timeout(timeout, polling).await;
        result.unwrap_or_else(|_| Err(self.timeout_error("was not ready", timeout)))
    }

    /// Checks that the process is still running.
    ///
    /// # Errors
    /// If it has exited or its status cannot be read.
    pub fn check_alive(&mut self) -> Result<(), ProcessError> {
        match self.try_wait()? {
            None => Ok(()),
            Some(status) => {
                Err(ProcessError::Exited { name: self.name.clone(), status, tail: self.stderr_tail() })
            }
        }
    }

    /// Sends SIGKILL: the process dies at once without flushing anything or notifying its peers.
    pub fn kill(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::KILL)
    }

    /// Sends SIGSTOP: connections stay open but get no responses. Blocks until every thread has stopped, because on a
    /// busy machine some still respond after the signal was sent.
    pub fn pause(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::STOP)?;
        for _ in 0..PAUSE_TIMEOUT.as_millis() {
            if is_stopped(self.pid()) {
                return Ok(());
            }
            self.check_alive()?;
            std::thread::sleep(Duration::from_millis(1));
        }
        Err(self.timeout_error("did not stop", PAUSE_TIMEOUT))
    }

    /// Sends SIGCONT: the process continues, unaware of the pause.
    pub fn resume(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM to request a graceful shutdown.
    pub fn terminate(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGINT: PostgreSQL ends its sessions and shuts down cleanly.
    pub fn interrupt(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::INT)
    }

    /// Sends SIGHUP to request a reload of the configuration.
    pub fn hang_up(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::HUP)
    }

    /// Sends SIGQUIT: PostgreSQL exits at once and cleans up only its shared memory; other programs dump
    /// core.
    pub fn quit(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::QUIT)
    }

    /// Waits for the process to exit and reaps it.
    ///
    /// # Errors
    /// If it does not exit within `timeout`.
    pub async fn wait_exit(&mut self, timeout: Duration) -> Result<ExitStatus, ProcessError> {
        let polling = async {
            loop {
                if let Some(status) = self.try_wait()? {
                    return Ok(status);
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let result = tokio::time::timeout(timeout, polling).await;
        result.unwrap_or_else(|_| Err(self.timeout_error("did not exit", timeout)))
    }

    fn signal(&mut self, signal: Signal) -> Result<(), ProcessError> {
        self.check_alive()?;
        tracing::info!(name = self.name, ?signal, "signal sent");
        kill_process(Pid::from_child(&self.child), signal)
            .map_err(|error| ProcessError::Signal { name: self.name.clone(), source: error.into() })
    }

    fn try_wait(&mut self) -> Result<Option<ExitStatus>, ProcessError> {
        self.child.try_wait().map_err(|source| ProcessError::Signal { name: self.name.clone(), source })
    }

    fn timeout_error(&self, problem: &'static str, timeout: Duration) -> ProcessError {
        ProcessError::Timeout { name: self.name.clone(), problem, timeout, tail: self.stderr_tail() }
    }

    fn stderr_tail(&self) -> String {
        let tail = || -> io::Result<String> {
            let mut file = fs::File::open(&self.stderr)?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
            let mut bytes = Vec::new();
            file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        tail().unwrap_or_else(|error| format!("({}: {error})", self.stderr.display()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already been reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

const PORT_ATTEMPTS_MAX: usize = 1_000;

/// Port reservations that one process keeps; the oldest is released first. Each costs a file descriptor, and the
/// usual limit is 1,024.
const RESERVATIONS_MAX: usize = 256;
/// Browsers and Node.js refuse some ports, of which 10080 is the highest (Fetch standard, "Port blocking").
const PORT_MIN: u16 = 10_081;

/// Whether no thread of the process runs.
pub(crate) fn is_stopped(pid: u32) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.all(|thread| {
        fs::read_to_string(thread.path().join("status")).is_ok_and(|status| status.contains("State:\tT"))
    })
}

/// Finds one free port on 127.0.0.1. See [`free_ports`].
pub fn free_port() -> io::Result<u16> {
    free_ports(1)?.pop().ok_or_else(|| io::ErrorKind::AddrInUse.into())
}

/// Finds `n` distinct free ports on 127.0.0.1.
///
/// A child needs the same port again after a restart, so it cannot bind port 0 itself. The ports come from
/// *below* the kernel's ephemeral range: a load generator opens thousands of connections, and one would
/// eventually take the port of a restarting server.
///
/// # Errors
/// If fewer than `n` are found.
pub fn free_ports(n: usize) -> io::Result<Vec<u16>> {
    let ephemeral_start = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse::<u16>().ok())
        .unwrap_or(32_768);
    // The choice of port does not affect a run, so it does not use the drill's seed.
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let call = CALLS.fetch_add(1, Ordering::Relaxed);
    let mut rng = Rng::new((u64::from(std::process::id()) << 32) | call);
    let mut bound: Vec<(u16, TcpListener)> = Vec::new();
    for _ in 0..PORT_ATTEMPTS_MAX {
        if bound.len() == n {
            break;
        }
        // Fall back to port 0 if there is no room below the ephemeral range.
        let candidate = match u64::from(ephemeral_start).checked_sub(u64::from(PORT_MIN)) {
            Some(room @ 1_000..) => PORT_MIN + rng.below(room) as u16,
            _ => 0,
        };
        // Reserve before the test bind, which could otherwise collide with the start of the port's owner.
        if candidate != 0 && !reserve(candidate) {
            continue;
        }
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, candidate)) {
            bound.push((listener.local_addr()?.port(), listener));
        }
    }
    // The listeners stay open until here so that no port is picked twice.
    if bound.len() < n {
        Err(io::ErrorKind::AddrInUse.into())
    } else {
        Ok(bound.into_iter().map(|(port, _)| port).collect())
    }
}

/// Claims `port` against every other caller of [`free_ports`], in this process or another. False if it is claimed.
///
/// A port looks free until its child binds it, and again while that child is down. The claim is an abstract Unix
/// socket named after the port: it needs no file, and the kernel releases it however the process ends.
fn reserve(port: u16) -> bool {
    static RESERVATIONS: Mutex<VecDeque<UnixDatagram>> = Mutex::new(VecDeque::new());
    let name = unix::SocketAddr::from_abstract_name(format!("seawall-port-{port}"));
    match name.and_then(|name| UnixDatagram::bind_addr(&name)) {
        Ok(socket) => {
            let mut reservations = RESERVATIONS.lock();
            if reservations.len() == RESERVATIONS_MAX {
                reservations.pop_front();
            }
            reservations.push_back(socket);
            true
        }
        // Where Unix sockets are forbidden, the port is used without a reservation.
        Err(error) => error.kind() != io::ErrorKind::AddrInUse,
    }
}
