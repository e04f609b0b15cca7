//! The keys and the client configuration with which the administrator logs in.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::hosts::RigError;
use crate::hosts::program::{self, SCP, SSH, SSH_KEYGEN};

/// Fills `dir` with the keys `host` and `user`, and with programs `ssh` and `scp` that use them.
pub(super) fn configure(dir: &Path) -> Result<(), RigError> {
    fs::create_dir(dir).map_err(RigError::io(format!("create {}", dir.display())))?;
    for key in ["host", "user"] {
        let mut keygen = Command::new(SSH_KEYGEN.find()?);
        program::output("ssh-keygen", keygen.args(["-t", "ed25519", "-N", "", "-f"]).arg(dir.join(key)))?;
    }
    write_config(dir).map_err(RigError::io("write ssh's configuration"))?;
    for (name, program) in [("ssh", SSH), ("scp", SCP)] {
        let script =
            format!("#!/bin/sh\nexec '{}' -F \"${{0%/*}}/config\" \"$@\"\n", program.find()?.display());
        fs::write(dir.join(name), script)
            .and_then(|()| fs::set_permissions(dir.join(name), Permissions::from_mode(0o755)))
            .map_err(RigError::io(format!("write the wrapper of {name}")))?;
    }
    Ok(())
}

fn write_config(dir: &Path) -> io::Result<()> {
    fs::write(dir.join("known_hosts"), format!("* {}", fs::read_to_string(dir.join("host.pub"))?))?;
    let config = format!(
        r#"User root
IdentityFile "{dir}/user"
IdentityAgent none
UserKnownHostsFile "{dir}/known_hosts"
BatchMode yes
ConnectTimeout 30
ServerAliveInterval 10
# The default, post-quantum exchange takes far more CPU time.
KexAlgorithms curve25519-sha256
# So does the default cipher, which has no CPU instructions of its own.
Ciphers aes128-gcm@openssh.com
"#,
        dir = dir.display()
    );
    fs::write(dir.join("config"), config)
}
