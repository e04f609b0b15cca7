//! A network namespace that cannot outlive the test.
//!
//! `ip netns add` would mount it under a machine-wide name, which can collide and which survives a killed test.
//! This one has no name. It is held by a `cat` that reads a pipe from the test, so it ends however the test does.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use crate::ServerError;
use crate::servers::program::{Program, SETPRIV};

const IP: Program = Program { name: "ip", package: "iproute2" };
const NSENTER: Program = Program { name: "nsenter", package: "util-linux" };
const UNSHARE: Program = Program { name: "unshare", package: "util-linux" };

#[derive(Debug)]
pub(super) struct Namespace {
    holder: Child,
    setpriv: PathBuf,
    nsenter: PathBuf,
}

impl Namespace {
    pub(super) fn new() -> Result<Namespace, ServerError> {
        let (setpriv, nsenter) = (SETPRIV.find()?, NSENTER.find()?);
        let mut unshare = Command::new(UNSHARE.find()?);
        unshare.args(["--net", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = unshare.spawn().map_err(ServerError::io("run unshare"))?;
        // Until `cat` echoes, the process may still be in the machine's namespace, which `ip` would then change.
        if let (Some(input), Some(output)) = (&mut holder.stdin, &mut holder.stdout)
            && input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0])).is_ok()
        {
            return Ok(Namespace { holder, setpriv, nsenter });
        }
        let output = holder.wait_with_output().map_err(ServerError::io("wait for unshare"))?;
        Err(failed("unshare --net", &output))
    }

    /// The process by which `ip` identifies the namespace.
    pub(super) fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Both wrappers `exec`, so the child's process id is that of `program`.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(&self.setpriv);
        command.args(["--pdeathsig", "KILL"]).arg(&self.nsenter);
        command.arg(format!("--net=/proc/{}/ns/net", self.pid())).arg(program);
        command
    }

    /// Runs `ip` with the words of `args`, and returns its output.
    pub(super) fn ip(&self, args: &str) -> Result<String, ServerError> {
        let output = self.command(IP.find()?).args(args.split(' ')).output();
        let output = output.map_err(ServerError::io("run ip"))?;
        if !output.status.success() {
            return Err(failed(&format!("ip {args}"), &output));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // An error means that it has already exited.
        drop(self.holder.kill());
        drop(self.holder.wait());
    }
}

fn failed(name: &str, output: &Output) -> ServerError {
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    ServerError::Failed { name: name.to_owned(), status: output.status, output: stderr }
}
