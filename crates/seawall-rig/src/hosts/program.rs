//! Finds and runs the third-party programs of the rig.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use super::RigError;

/// A program and the Debian package that contains it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Program {
    name: &'static str,
    package: &'static str,
}

pub(super) const BIRD: Program = Program { name: "bird", package: "bird2" };
pub(super) const GCC: Program = Program { name: "gcc", package: "gcc libc6-dev" };
pub(super) const MKFS_EXT4: Program = Program { name: "mkfs.ext4", package: "e2fsprogs" };
pub(super) const IP: Program = Program { name: "ip", package: "iproute2" };
pub(super) const MOUNT: Program = Program { name: "mount", package: "mount" };
pub(super) const NSENTER: Program = Program { name: "nsenter", package: "util-linux" };
pub(super) const SETPRIV: Program = Program { name: "setpriv", package: "util-linux" };
pub(super) const UNSHARE: Program = Program { name: "unshare", package: "util-linux" };
pub(super) const TCPDUMP: Program = Program { name: "tcpdump", package: "tcpdump" };
pub(super) const POSTGRES: Program = Program { name: "postgres", package: "postgresql" };
pub(super) const INITDB: Program = Program { name: "initdb", package: "postgresql" };
pub(super) const PSQL: Program = Program { name: "psql", package: "postgresql" };
pub(super) const PATRONI: Program = Program { name: "patroni", package: "patroni python3-consul" };
pub(super) const PGBACKREST: Program = Program { name: "pgbackrest", package: "pgbackrest" };
pub(super) const NFT: Program = Program { name: "nft", package: "nftables" };
pub(super) const NSPAWN: Program = Program { name: "systemd-nspawn", package: "systemd-container" };
pub(super) const SCP: Program = Program { name: "scp", package: "openssh-client" };
pub(super) const SSH: Program = Program { name: "ssh", package: "openssh-client" };
pub(super) const SSH_KEYGEN: Program = Program { name: "ssh-keygen", package: "openssh-client" };
pub(super) const SSHD: Program = Program { name: "sshd", package: "openssh-server" };
pub(super) const REDIS: Program = Program { name: "redis-server", package: "redis-server" };

impl Program {
    /// Searches `PATH` and the directories that Debian leaves out of it: `sbin` and PostgreSQL's, newest first.
    pub(super) fn find(self) -> Result<PathBuf, RigError> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let mut postgres: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
        postgres.sort();
        let path = std::env::var_os("PATH").unwrap_or_default();
        (postgres.into_iter().rev())
            .chain(std::env::split_paths(&path))
            .chain(["/usr/sbin".into(), "/sbin".into()])
            .map(|dir| dir.join(self.name))
            .find(|path| path.is_file())
            .ok_or(RigError::NotInstalled { program: self.name, package: self.package })
    }
}

/// Runs a command to its end and returns its standard output. Errors call it `name`, because its arguments may
/// hold a password.
pub(super) fn output(name: &str, command: &mut Command) -> Result<String, RigError> {
    // Errors are recognised by their English text.
    let output = command.env("LC_ALL", "C").output().map_err(RigError::io(format!("run {name}")))?;
    if !output.status.success() {
        return Err(failed(name, &output));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(super) fn failed(name: &str, output: &Output) -> RigError {
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    RigError::Failed { command: name.to_owned(), status: output.status, stderr }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_program_error_names_its_package() {
        let error = Program { name: "no-such-program", package: "its-package" }.find().unwrap_err();
        assert_eq!(
            error.to_string(),
            "no-such-program is not installed; on Debian: apt-get install its-package"
        );
    }
}
