//! Why an application's process cannot be started or controlled.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::dotenv::SyntaxError;

/// Each message includes its cause, and never the value of a variable: it is stored in the registry.
#[derive(Debug, thiserror::Error)]
pub(in crate::scaling) enum ProcessError {
    #[error("cannot use the directory {dir}: {cause}")]
    Directory { dir: PathBuf, cause: io::Error },
    #[error("cannot read the environment file {file}: {cause}")]
    EnvFile { file: PathBuf, cause: io::Error },
    #[error("{file}, {cause}")]
    EnvSyntax { file: PathBuf, cause: SyntaxError },
    #[error("cannot set the variable {0:?}: a name has only letters, digits and _, and a value is text")]
    Variable(String),
    #[error("cannot find the program {program:?} in PATH; {advice}")]
    NotInPath { program: String, advice: &'static str },
    #[error("cannot find the program {file}: {cause}")]
    Program { file: PathBuf, cause: io::Error },
    #[error("{0} is not an executable file; run `chmod +x`, or start the command with its interpreter")]
    NotExecutable(PathBuf),
    #[error("there is no user {0:?} in /etc/passwd")]
    NoUser(String),
    #[error(
        "cannot run as the user {0:?}: Seawall needs root, or CAP_SETUID, CAP_SETGID and CAP_KILL, \
         which the systemd drop-in app-users.conf adds"
    )]
    NotPrivileged(String),
    #[error("cannot start the command in {dir}: {cause}")]
    Start { dir: PathBuf, cause: io::Error },
    #[error("cannot register {addr}: {cause}")]
    Register { addr: SocketAddr, cause: String },
    #[error("cannot {action}: {cause}")]
    Io { action: &'static str, cause: io::Error },
}

impl ProcessError {
    pub(super) fn io(action: &'static str) -> impl FnOnce(io::Error) -> ProcessError {
        move |cause| ProcessError::Io { action, cause }
    }
}
