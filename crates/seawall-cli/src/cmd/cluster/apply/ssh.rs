//! Runs scripts as root on a host, through the system's `ssh`.
//!
//! A script travels on standard input, so that the secrets in it appear in no command line and in no log of sudo.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use crate::cmd::terminal::escape;
use crate::exit::Failure;

const FUNCTIONS: &str = include_str!("host.sh");
/// In the operator's directory; it replaces `~/.ssh/config`.
const CONFIG: &str = "ssh_config";
/// No prompts, and a silent host is noticed within 30 s.
const OPTIONS: [&str; 4] =
    ["BatchMode=yes", "ConnectTimeout=15", "ServerAliveInterval=5", "ServerAliveCountMax=6"];
const AS_ROOT: &str = r#"if [ "$(id -u)" = 0 ]; then exec "$@"; else exec sudo -n "$@"; fi"#;
/// The exit code of ssh's own errors.
const CONNECTION_FAILED: i32 = 255;
const OUTPUT_BYTES_MAX: u64 = 32 << 20;
/// sshd, on a jump host for example, starts to refuse at ten logins in progress.
const CONNECTIONS_MAX: usize = 8;

/// `text` as one word of a shell command.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Calls of the functions in `host.sh`.
#[derive(Default)]
pub(super) struct Script(String);

impl Script {
    pub(super) fn call(&mut self, words: &[&str]) {
        self.0.extend(words.iter().map(|word| quote(word) + " "));
        self.0.push('\n');
    }
}

pub(super) struct Ssh {
    config: Option<PathBuf>,
    /// The random name of this run.
    pub(super) revision: String,
}

impl Ssh {
    pub(super) fn new(dir: &Path) -> Result<Ssh, Failure> {
        let config = Some(dir.join(CONFIG)).filter(|file| file.exists());
        let revision = seawall_deploy::random_hex()?[..16].to_owned();
        Ok(Ssh { config, revision })
    }

    /// A script that fails if another run has claimed the host since this one did.
    pub(super) fn locked(&self) -> Script {
        let mut script = Script::default();
        script.call(&["lock", &self.revision]);
        script
    }

    pub(super) fn call(&self, host: &str, words: &[&str]) -> Result<String, Failure> {
        let mut script = Script::default();
        script.call(words);
        self.run(host, &script)
    }

    pub(super) fn run(&self, host: &str, script: &Script) -> Result<String, Failure> {
        self.run_text(host, &script.0)
    }

    /// Returns the standard output.
    pub(super) fn run_text(&self, host: &str, script: &str) -> Result<String, Failure> {
        // The shell runs a group only once it has read all of it, so a broken connection cannot cut a command short.
        let text = format!("{{\nREVISION={}\n{FUNCTIONS}\n{script}\n}} </dev/null\n", self.revision);
        self.execute(host, "sh -s", &mut text.as_bytes())
    }

    /// Writes `$STAGED_BINARY` of `host.sh`.
    pub(super) fn upload_binary(&self, host: &str, file: &Path) -> Result<(), Failure> {
        let mut input = File::open(file).map_err(|error| Failure::cannot_read(file, error))?;
        let command = format!("dd bs=1M status=none of=/usr/local/bin/.seawall-apply-{}", self.revision);
        self.execute(host, &command, &mut input).map(drop)
    }

    fn execute(&self, host: &str, command: &str, input: &mut (dyn Read + Send)) -> Result<String, Failure> {
        let mut ssh = Command::new("ssh");
        if let Some(config) = &self.config {
            ssh.arg("-F").arg(config);
        }
        ssh.args(OPTIONS.iter().flat_map(|option| ["-o", option]));
        ssh.args(["-T", "--", host, &format!("sh -c {} sh {command}", quote(AS_ROOT))]);
        ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let cannot_run = |error| Failure::Failed(format!("cannot run ssh: {error}"));
        let mut child = ssh.spawn().map_err(cannot_run)?;

        let mut errors = String::new();
        let output = thread::scope(|scope| {
            // If ssh stops reading, its exit code says why.
            scope.spawn(|| child.stdin.take().map(|mut stdin| io::copy(input, &mut stdin)));
            scope.spawn(|| errors = read(child.stderr.take()));
            read(child.stdout.take())
        });
        let status = child.wait().map_err(cannot_run)?;
        if status.success() {
            return Ok(output);
        }

        let reason = if errors.trim().is_empty() { format!("{output}{status}") } else { errors };
        let mut lines: Vec<String> = reason.trim().lines().map(escape).collect();
        if status.code() == Some(CONNECTION_FAILED) {
            lines.push(format!("`ssh {host}` must log in without a prompt, as root or as a user with sudo"));
        }
        Err(Failure::Failed(format!("{host}: {}", lines.join("\n  "))))
    }
}

fn read(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    // Closing the pipe early makes the command fail.
    drop(pipe.map(|pipe| pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Runs `work` on all `items`, several at once. The error has a line for each that failed.
pub(super) fn on_each<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, Failure> + Sync,
) -> Result<Vec<R>, Failure> {
    let mut results = Vec::new();
    let mut errors = Vec::new();
    for chunk in items.chunks(CONNECTIONS_MAX) {
        thread::scope(|scope| {
            let threads: Vec<_> = chunk.iter().map(|item| scope.spawn(|| work(item))).collect();
            for thread in threads {
                match thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                    Ok(result) => results.push(result),
                    Err(error) => errors.push(error.to_string()),
                }
            }
        });
    }
    if errors.is_empty() { Ok(results) } else { Err(Failure::Failed(errors.join("\n"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_reach_the_shell_as_text() {
        let text = "it's $(echo a) `echo b` \"c\" \\ *\n; d";
        let mut script = Script::default();
        script.call(&["printf", "%s", text]);
        assert_eq!(Command::new("sh").args(["-c", &script.0]).output().unwrap().stdout, text.as_bytes());
    }
}
