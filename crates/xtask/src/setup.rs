//! Installs [needs](seawall_needs), and says how to get those that it cannot install.
//!
//! Root on Debian gets Debian's packages. Everything else goes into the user's cache, which needs no privilege.
//! Each installation is announced first. If nothing is missing, nothing runs and nothing is printed.

mod apt;
mod cache;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use seawall_needs::{Need, Source, unmet, with_requirements};

use crate::run::{self, Failure};

/// Time limit of one installer, so that a hanging mirror does not hang the run.
const INSTALL_SECONDS_MAX: &str = "1200";
/// Lines of a failed installer's output that are shown.
const ERROR_LINES: usize = 5;

/// Installs as many of `needs` as this user can. A failure is printed and leaves that need unmet.
pub(crate) fn install(needs: &[&'static Need]) {
    if seawall_needs::is_root() && seawall_needs::find("apt-get").is_some() {
        apt::install(&unmet(needs));
    }
    for need in with_requirements(needs) {
        if !need.is_met()
            && unmet(need.requires).is_empty()
            && let Err(failure) = cache::install(need)
        {
            println!("cannot install {}: {}", need.name, failure.message);
        }
    }
}

/// Like [`install`], for a command that cannot do without any of `needs`.
pub(crate) fn require(needs: &[&'static Need]) -> Result<(), Failure> {
    if let Some(denied) = needs.iter().find(|need| need.is_privilege() && !need.is_met()) {
        return Err(Failure::new(format!(
            "this needs root, and in a container --privileged, for {}",
            denied.name
        )));
    }
    install(needs);
    let missing = unmet(needs);
    if missing.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = missing.iter().map(|need| need.name).collect();
    let remedies: Vec<String> = remedies(&missing).iter().map(|remedy| format!("\n  {remedy}")).collect();
    Err(Failure::new(format!("this machine lacks {}{}", names.join(", "), remedies.concat())))
}

/// What the user must do before [`install`] can complete `missing`. Privileges are left to the caller.
pub(crate) fn remedies(missing: &[&Need]) -> Vec<String> {
    let mut remedies = Vec::new();
    let packages: BTreeSet<&str> = missing.iter().flat_map(|need| need.debian_packages()).copied().collect();
    if !packages.is_empty() {
        remedies.push(format!(
            "sudo apt-get install --no-install-recommends {}",
            Vec::from_iter(packages).join(" ")
        ));
    }
    let only_conda = missing.iter().filter(|need| matches!(need.source, Source::Files { debian: [], .. }));
    let only_conda: Vec<&str> = only_conda.map(|need| need.name).collect();
    if !only_conda.is_empty() && cache::conda().is_none() {
        remedies.push(format!(
            "# for {}, put micromamba in PATH: https://mamba.readthedocs.io",
            only_conda.join(" and ")
        ));
    }
    remedies
}

/// The path of a program whose need was [required](require).
pub(crate) fn program(name: &str) -> PathBuf {
    seawall_needs::find(name).unwrap_or_else(|| name.into())
}

/// `PATH` followed by the cache's programs, for child processes that search only `PATH`.
pub(crate) fn search_path() -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    for dir in seawall_needs::conda_bin_dirs() {
        path.push(":");
        path.push(dir);
    }
    path
}

fn installer(program: impl AsRef<OsStr>) -> Command {
    let mut command = run::command("timeout");
    // Without `--foreground`, Ctrl-C would not reach the installer.
    command.args(["--foreground", INSTALL_SECONDS_MAX]).arg(program).stdin(Stdio::null());
    command
}

/// Shows the installer's output only if it fails, because the compiler prints at the same time.
fn run_quietly(command: &mut Command) -> Result<(), Failure> {
    let output = command.output().map_err(|error| run::cannot_run(command, &error))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = stderr.trim().lines().collect();
    let last = lines[lines.len().saturating_sub(ERROR_LINES)..].join("\n  ");
    Err(Failure::new(format!("{}\n  {last}", output.status)))
}

#[cfg(test)]
mod tests {
    use seawall_needs::catalog::{AGE, HIKARI, NGINX};

    use super::*;

    #[test]
    fn one_command_installs_all_debian_packages() {
        assert_eq!(
            remedies(&[NGINX, HIKARI, AGE]),
            ["sudo apt-get install --no-install-recommends age libnginx-mod-stream nginx-light"]
        );
    }

    #[test]
    fn requiring_what_cannot_be_installed_fails_and_names_it() {
        const SOURCE: Source = Source::Files { files: &["no-such-program"], debian: &[], conda: &[] };
        let failure = require(&[&Need { name: "ABSENT", source: SOURCE, requires: &[] }]).unwrap_err();
        assert!(failure.message.starts_with("this machine lacks ABSENT"), "{}", failure.message);
        assert_eq!(require(&[]), Ok(()));
    }
}
