//! Command errors and their exit codes. Uses the `sysexits.h` codes where one applies, for scripts and
//! service managers.

use std::fmt;
use std::path::Path;
use std::process::ExitCode;

/// A drill or benchmark ran and a target was missed.
pub(crate) const TARGET_MISSED: u8 = 3;
const FAILED: u8 = 1;
const USAGE: u8 = 2;
const INTERNAL: u8 = 70;
const BAD_CONFIG: u8 = 78;

/// The error type of all commands.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The operation failed. The message is one line and suggests a fix.
    Failed(String),
    /// The arguments are invalid or conflict.
    Usage(String),
    /// A bug in Seawall.
    Internal(String),
    /// All problems found in the configuration.
    Config(Vec<String>),
}

impl Failure {
    pub(crate) fn internal(error: impl fmt::Display) -> Failure {
        Failure::Internal(error.to_string())
    }

    pub(crate) fn cannot_read(file: &Path, error: impl fmt::Display) -> Failure {
        Failure::Failed(format!("cannot read {}: {error}", file.display()))
    }

    pub(crate) fn cannot_write(file: &Path, error: impl fmt::Display) -> Failure {
        Failure::Failed(format!("cannot write {}: {error}", file.display()))
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(match self {
            Failure::Failed(_) => FAILED,
            Failure::Usage(_) => USAGE,
            Failure::Internal(_) => INTERNAL,
            Failure::Config(_) => BAD_CONFIG,
        })
    }
}

#[cfg(feature = "operator")]
impl From<seawall_deploy::Error> for Failure {
    fn from(error: seawall_deploy::Error) -> Failure {
        match error {
            seawall_deploy::Error::Failed(message) => Failure::Failed(message),
            seawall_deploy::Error::Usage(message) => Failure::Usage(message),
            seawall_deploy::Error::Internal(message) => Failure::Internal(message),
            seawall_deploy::Error::Config(problems) => Failure::Config(problems),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Failed(message) | Failure::Usage(message) => f.write_str(message),
            Failure::Internal(message) => write!(f, "internal error: {message}"),
            Failure::Config(problems) => {
                let plural = if problems.len() == 1 { "" } else { "s" };
                write!(f, "the configuration has {} problem{plural}", problems.len())?;
                problems.iter().try_for_each(|w| write!(f, "\n  {w}"))
            }
        }
    }
}
