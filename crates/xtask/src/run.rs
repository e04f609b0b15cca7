//! Helpers for running child processes: starting them, enforcing deadlines and checking exit codes.

use std::ffi::OsStr;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A failed xtask command: the message to print and the exit code.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// 1 failed, 2 usage, 3 a benchmark target was missed. A benchmark's own code is passed through.
    pub(crate) code: u8,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(message: impl Into<String>) -> Failure {
        Failure { code: 1, message: message.into() }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure { code: 2, message: message.into() }
    }

    /// For `map_err`: "cannot `verb` `path`: error".
    pub(crate) fn io(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
        move |error| Failure::new(format!("cannot {verb} {}: {error}", path.display()))
    }
}

/// How a child with a deadline ended.
#[derive(Debug)]
pub(crate) enum Termination {
    Exited(ExitStatus),
    /// It was still running at the deadline and was killed, along with its descendants.
    Killed,
}

/// For a command that takes no arguments.
pub(crate) fn reject_arguments(command: &str, args: &[String]) -> Result<(), Failure> {
    args.first()
        .map_or(Ok(()), |arg| Err(Failure::usage(format!("{command} takes no argument, not `{arg}`"))))
}

pub(crate) fn positive_number(option: &str, value: Option<&String>) -> Result<u64, Failure> {
    let number = value.and_then(|n| n.parse().ok()).filter(|n| *n > 0);
    number.ok_or_else(|| Failure::usage(format!("{option} requires a positive number")))
}

/// The repository root: the nearest ancestor directory that contains `Cargo.lock`.
pub(crate) fn repo_root() -> Result<PathBuf, Failure> {
    let cwd = std::env::current_dir().map_err(|e| Failure::new(format!("no current directory: {e}")))?;
    cwd.ancestors()
        .find(|dir| dir.join("Cargo.lock").is_file())
        .map(PathBuf::from)
        .ok_or_else(|| Failure::new(format!("{} is not inside the repository", cwd.display())))
}

/// Cargo's target directory, as an absolute path.
pub(crate) fn target_dir() -> PathBuf {
    let dir = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from);
    std::path::absolute(&dir).unwrap_or(dir)
}

/// Builds `seawall` exactly as a user does, and returns the binary's path.
pub(crate) fn build_release() -> Result<PathBuf, Failure> {
    checked(&mut cargo(["build", "--release", "--locked"]))?;
    Ok(target_dir().join("release/seawall"))
}

/// The current time, for measuring durations.
#[expect(clippy::disallowed_methods, reason = "a build tool measures real time")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Creates a command that inherits our environment except for Cargo's package variables.
///
/// Some build scripts (ring's, for example) rerun when `CARGO_PKG_*` or `CARGO_MANIFEST_*` change. A Cargo
/// started by xtask would see those variables and one started from a shell would not, so the two would keep
/// rebuilding half of the tree.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|n| n.starts_with("CARGO_PKG_") || n.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

/// `cargo ARGS…`, using the Cargo that started this process.
pub(crate) fn cargo<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(args: I) -> Command {
    let mut command = command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args);
    command
}

/// Formats a command as it would be typed.
pub(crate) fn display(command: &Command) -> String {
    let program = PathBuf::from(command.get_program());
    let mut words = vec![program.file_name().unwrap_or(command.get_program()).to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|arg| arg.to_string_lossy().into_owned()));
    words.join(" ")
}

pub(crate) fn cannot_run(command: &Command, error: &io::Error) -> Failure {
    Failure::new(format!("cannot run `{}`: {error}", display(command)))
}

/// Runs to completion with inherited output. A non-zero exit code is a failure.
pub(crate) fn checked(command: &mut Command) -> Result<(), Failure> {
    let status = status(command)?;
    if status.success() { Ok(()) } else { Err(Failure::new(format!("`{}`: {status}", display(command)))) }
}

/// Runs to completion with inherited output.
pub(crate) fn status(command: &mut Command) -> Result<ExitStatus, Failure> {
    command.status().map_err(|e| cannot_run(command, &e))
}

/// Runs to completion and returns stdout; stderr is inherited. A non-zero exit code is a failure.
pub(crate) fn capture(command: &mut Command) -> Result<String, Failure> {
    let (status, text) = capture_unchecked(command)?;
    if status.success() { Ok(text) } else { Err(Failure::new(format!("`{}`: {status}", display(command)))) }
}

/// Like [`capture`], but returns the output whatever the exit code.
pub(crate) fn capture_unchecked(command: &mut Command) -> Result<(ExitStatus, String), Failure> {
    let output = command.stderr(Stdio::inherit()).output().map_err(|e| cannot_run(command, &e))?;
    Ok((output.status, String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Runs until the child exits or `deadline` passes, then kills it and its descendants.
pub(crate) fn with_deadline(command: &mut Command, deadline: Instant) -> Result<Termination, Failure> {
    // A separate process group lets one signal reach the grandchildren. On a terminal it would also shield
    // them from Ctrl-C, and there the user can interrupt a hang.
    let grouped = !std::io::stdin().is_terminal();
    if grouped {
        command.process_group(0);
    }
    let mut child = command.stdin(Stdio::null()).spawn().map_err(|e| cannot_run(command, &e))?;
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return Ok(Termination::Exited(status)),
            Ok(None) if now() >= deadline => {
                kill(&mut child, grouped);
                return Ok(Termination::Killed);
            }
            Ok(None) => std::thread::sleep(Duration::from_millis(50)),
            Err(e) => return Err(Failure::new(format!("cannot wait for `{}`: {e}", display(command)))),
        }
    }
}

fn kill(child: &mut Child, grouped: bool) {
    if grouped {
        // Use the shell's built-in `kill`: the standard library cannot signal a group, and some machines lack
        // the `kill` program.
        let signal = format!("kill -s KILL -- -{}", child.id());
        let _ = Command::new("sh").args(["-c", &signal]).status();
    }
    // Either the child is already dead, or it has no group and this is its only signal.
    let _ = child.kill();
    let _ = child.wait();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_kills_child_and_grandchildren() {
        let dir = std::env::temp_dir().join(format!("xtask-watched-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let pid_file = dir.join("pid");
        let script = format!("sleep 600 & echo $! > {}; wait", pid_file.display());
        // On a busy machine the deadline can pass before the shell has started its child.
        let pid = (0..100).find_map(|_| {
            let started = now();
            let termination =
                with_deadline(command("sh").args(["-c", &script]), started + Duration::from_millis(500))
                    .unwrap();
            assert!(matches!(termination, Termination::Killed));
            assert!(started.elapsed() < Duration::from_secs(60));
            std::fs::read_to_string(&pid_file).ok().filter(|pid| !pid.is_empty())
        });
        if !std::io::stdin().is_terminal() {
            let pid = pid.expect("the shell starts its child");
            assert!(is_gone(pid.trim()), "the grandchild {pid} still runs");
        }
        std::fs::remove_dir_all(&dir).unwrap();
    }

    /// Whether the process has been reaped or is a zombie.
    fn is_gone(pid: &str) -> bool {
        (0..3000).any(|_| {
            std::thread::sleep(Duration::from_millis(20));
            std::fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| stat.contains(") Z "))
        })
    }

    #[test]
    fn child_exiting_in_time_reports_exit_code() {
        let deadline = now() + Duration::from_secs(60);
        let Termination::Exited(status) =
            with_deadline(command("sh").args(["-c", "exit 3"]), deadline).unwrap()
        else {
            panic!("the child was killed before its deadline");
        };
        assert_eq!(status.code(), Some(3));
    }

    #[test]
    fn missing_program_is_named_in_error() {
        let failure = checked(&mut command("no-such-program-here")).unwrap_err();
        assert!(failure.message.contains("no-such-program-here"), "{}", failure.message);
    }
}
