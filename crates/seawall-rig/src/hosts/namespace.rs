//! A network namespace that cannot outlive its creator.
//!
//! `ip netns add` would mount it under a machine-wide name, which can collide and which survives a killed process.
//! This one has no name. It is held by a `cat` that reads a pipe from its creator, so it ends however that does.
//! It comes with an IPC namespace, which frees the shared memory of a killed PostgreSQL.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::RigError;
use super::program::{self, IP, NSENTER, SETPRIV, UNSHARE};

#[derive(Debug)]
pub(super) struct Namespace {
    holder: Child,
    setpriv: PathBuf,
    nsenter: PathBuf,
}

impl Namespace {
    pub(super) fn new() -> Result<Namespace, RigError> {
        let (setpriv, nsenter) = (SETPRIV.find()?, NSENTER.find()?);
        let mut unshare = Command::new(UNSHARE.find()?);
        unshare.args(["--net", "--ipc", "cat"]).env("LC_ALL", "C");
        // Ctrl-C must leave the namespace to a creator that still has processes to end in it.
        unshare.process_group(0);
        unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = unshare.spawn().map_err(RigError::io("run unshare"))?;
        // Until `cat` echoes, the process may still be in the machine's namespace, which `ip` would then change.
        if let (Some(input), Some(output)) = (&mut holder.stdin, &mut holder.stdout)
            && input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0])).is_ok()
        {
            return Ok(Namespace { holder, setpriv, nsenter });
        }
        let output = holder.wait_with_output().map_err(RigError::io("wait for unshare"))?;
        Err(program::failed("unshare --net", &output))
    }

    /// The process by which `ip` identifies the namespace.
    pub(super) fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Both wrappers `exec`, so the child's process id is that of `program`.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(&self.setpriv);
        command.args(["--pdeathsig", "KILL"]).arg(&self.nsenter);
        command.args(["--target", &self.pid().to_string(), "--net", "--ipc"]).arg(program);
        command
    }

    /// Runs `ip` with the words of `args`, and returns its output.
    pub(super) fn ip(&self, args: &str) -> Result<String, RigError> {
        program::output(&format!("ip {args}"), self.command(IP.find()?).args(args.split(' ')))
    }

    /// Runs `work` on a thread inside the namespace.
    pub(super) fn run_inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, RigError> {
        on_thread(|| self.enter().map(|()| work()))
    }

    /// Moves the calling thread, and the threads that it starts afterwards, into the namespace.
    pub(super) fn enter(&self) -> Result<(), RigError> {
        let enter = || -> io::Result<()> {
            let link = File::open(link(self.pid()))?;
            Ok(move_into_link_name_space(link.as_fd(), Some(LinkNameSpaceType::Network))?)
        };
        enter().map_err(RigError::io("enter a network namespace"))
    }

    /// Every process in the namespace but its holder. Only commands of this namespace and their descendants can be
    /// in it.
    pub(super) fn pids(&self) -> Result<Vec<u32>, RigError> {
        let entries = fs::read_dir("/proc").map_err(RigError::io("list processes"))?;
        let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let is_inside = self.membership()?;
        Ok(pids.filter(|pid| *pid != self.pid() && is_inside(*pid)).collect())
    }

    fn membership(&self) -> Result<impl Fn(u32) -> bool, RigError> {
        let identity = fs::read_link(link(self.pid())).map_err(RigError::io("identify a namespace"))?;
        Ok(move |pid: u32| fs::read_link(link(pid)).is_ok_and(|other| other == identity))
    }

    /// Sends `signal` to all [`Namespace::pids`], and returns those that got it.
    pub(super) fn signal_all(&self, signal: Signal) -> Result<Vec<u32>, RigError> {
        self.signal(signal, |_| true)
    }

    pub(super) fn signal(
        &self,
        signal: Signal,
        is_selected: impl Fn(u32) -> bool,
    ) -> Result<Vec<u32>, RigError> {
        let is_inside = self.membership()?;
        let mut signalled = Vec::new();
        for pid in self.pids()?.into_iter().filter(|pid| is_selected(*pid)) {
            let Some(raw) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { continue };
            // The descriptor pins the process, so the second check rules out a reused id.
            let sent = pidfd_open(raw, PidfdFlags::empty())
                .and_then(|process| if is_inside(pid) { pidfd_send_signal(process, signal) } else { Ok(()) });
            match sent {
                Ok(()) => signalled.push(pid),
                // It has just exited.
                Err(_) if !is_inside(pid) => {}
                Err(error) => return Err(RigError::io(format!("signal process {pid}"))(error.into())),
            }
        }
        Ok(signalled)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // An error means that it has already exited.
        drop(self.holder.kill());
        drop(self.holder.wait());
    }
}

/// Runs `work` on a new thread and waits for it, so that the caller's thread stays in its namespace.
pub(super) fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn link(pid: u32) -> PathBuf {
    Path::new("/proc").join(pid.to_string()).join("ns/net")
}
