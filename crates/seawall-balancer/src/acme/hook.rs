//! Runs `dns_hook`, with the arguments that lego passes to its `exec` provider.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Bytes of the program's standard error that are reported.
const EXCERPT_MAX: u64 = 1024;

#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error("cannot run dns_hook: {0}")]
    Io(#[from] io::Error),
    #[error("dns_hook did not finish within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("dns_hook failed ({status}): {stderr}")]
    Failed { status: ExitStatus, stderr: String },
}

/// A wrong path would otherwise go unnoticed until the next renewal. Blocks.
pub(crate) fn check_hook(program: &Path) -> io::Result<()> {
    let problem = match program.metadata() {
        Ok(file) if file.is_file() && file.mode() & 0o111 != 0 => return Ok(()),
        Ok(_) => "it is not an executable file".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("cannot run {}: {problem}", program.display())))
}

/// Adds or removes a TXT record.
pub(super) async fn run(
    program: &Path,
    action: &str,
    (name, value): (String, String),
) -> Result<(), HookError> {
    let mut command = Command::new(program);
    command.arg(action).arg(format!("{name}.")).arg(value);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;

    let mut excerpt = Vec::new();
    let finishing = async {
        if let Some(mut stderr) = child.stderr.take() {
            (&mut stderr).take(EXCERPT_MAX).read_to_end(&mut excerpt).await?;
            tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await?;
        }
        child.wait().await
    };
    let status = timeout(TIMEOUT, finishing).await.map_err(|_| HookError::Timeout)??;

    if status.success() {
        return Ok(());
    }
    Err(HookError::Failed { status, stderr: String::from_utf8_lossy(&excerpt).trim().replace('\n', " ") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_must_be_an_executable_file() {
        let plain = tempfile::NamedTempFile::new().unwrap();
        let paths = [Path::new("/bin/sh"), Path::new("/bin"), Path::new("/no/hook"), plain.path()];
        assert_eq!(paths.map(|path| check_hook(path).is_ok()), [true, false, false, false]);
    }

    #[tokio::test]
    async fn failure_has_the_status_and_the_start_of_a_long_output() {
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(script.path(), "echo no zone for $1 $2 >&2; seq 100000 >&2; exit 3").unwrap();

        let record = ("a.test".to_owned(), "value".to_owned());
        let error = run(Path::new("/bin/sh"), script.path().to_str().unwrap(), record).await.unwrap_err();
        let error = error.to_string();
        assert!(error.contains("3): no zone for a.test. value") && error.len() < 1100, "{error}");
    }
}
