//! Loads the image's archive into empty storage and runs it. The containers have no network but their own loopback.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::READY_TIMEOUT;
use crate::dist::image::NAME;
use crate::dist::podman::{Podman, ULIMITS};
use crate::run::{self, Failure};

const LINK: &str = "https://example.org/written-before-the-restart";

/// What the Compose file and the Kubernetes manifests take away.
const RESTRICTIONS: &[&str] = &[
    "--read-only",
    "--read-only-tmpfs=false",
    "--tmpfs=/tmp",
    "--cap-drop=ALL",
    "--security-opt=no-new-privileges",
];

/// Shell commands that must succeed in the container.
const REQUIREMENTS: &[&str] = &[
    // The Kubernetes manifests' user, and their preStop hook.
    "test $(id -u):$(id -g) = 10001:10001",
    "sleep 0",
    // For outbound TLS, and for time zones given by name.
    "test -s /etc/ssl/certs/ca-certificates.crt",
    "test -s /usr/share/zoneinfo/Europe/Paris",
];

pub(super) fn check(archive: &Path) -> Result<(), Failure> {
    let podman = Podman::new()?;
    run::capture(podman.command(&["load", "--quiet", "--input"]).arg(archive))?;
    check_restart(&podman)?;
    check_other_user(&podman)?;
    check_unhealthy(&podman)?;
    println!("{}: runs, keeps its data, reports its health and stops on SIGTERM", archive.display());
    Ok(())
}

fn check_restart(podman: &Podman) -> Result<(), Failure> {
    let volume = ["--volume=data:/var/lib/seawall"];
    let first = Container::start(podman, "first", &volume, &[])?;
    first.wait_until_healthy()?;
    for requirement in REQUIREMENTS {
        first.exec(&["sh", "-c", requirement])?;
    }
    first.exec(&["seawall", "links", "shorten", LINK])?;
    first.stop()?;

    let second = Container::start(podman, "second", &volume, &[])?;
    second.wait_until_healthy()?;
    if !second.has_link()? {
        return Err(second.failure("lacks the link that was written to its volume"));
    }
    second.stop()
}

/// Compose runs the image as the user who owns the secrets. The new volume is the negative control of the restart.
fn check_other_user(podman: &Podman) -> Result<(), Failure> {
    let container = Container::start(podman, "other-user", &["--user=1234:1234"], &[])?;
    container.wait_until_healthy()?;
    if container.has_link()? {
        return Err(container.failure("has a link that was written to another volume"));
    }
    container.stop()
}

/// The negative control of the health check: a running container without a server.
fn check_unhealthy(podman: &Podman) -> Result<(), Failure> {
    let container = Container::start(podman, "no-server", &["--entrypoint=sleep"], &["infinity"])?;
    if container.is_healthy()? {
        return Err(container.failure("passes the health check"));
    }
    Ok(())
}

struct Container<'a> {
    podman: &'a Podman,
    name: &'static str,
}

impl<'a> Container<'a> {
    fn start(
        podman: &'a Podman,
        name: &'static str,
        options: &[&str],
        args: &[&str],
    ) -> Result<Self, Failure> {
        let mut command =
            podman.command(&["run", "--detach", "--pull=never", "--network=none", "--name", name]);
        // Ends the container even if xtask is killed.
        command.arg("--timeout=600");
        run::capture(command.args(ULIMITS).args(RESTRICTIONS).args(options).arg(NAME).args(args))?;
        Ok(Container { podman, name })
    }

    /// `podman ARGS… NAME`.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = self.podman.command(args);
        command.arg(self.name);
        command
    }

    fn exec(&self, args: &[&str]) -> Result<String, Failure> {
        run::capture(self.command(&["exec"]).args(args))
    }

    fn has_link(&self) -> Result<bool, Failure> {
        Ok(self.exec(&["seawall", "links", "ls", "--json"])?.contains(LINK))
    }

    /// Runs the image's own health check once.
    fn is_healthy(&self) -> Result<bool, Failure> {
        let (status, _) = run::capture_unchecked(&mut self.command(&["healthcheck", "run"]))?;
        match status.code() {
            Some(0) => Ok(true),
            Some(1) => Ok(false),
            _ => Err(self.failure("has exited, or has no health check")),
        }
    }

    fn wait_until_healthy(&self) -> Result<(), Failure> {
        let deadline = run::now() + READY_TIMEOUT;
        while !self.is_healthy()? {
            if run::now() > deadline {
                return Err(self.failure("did not become healthy"));
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        Ok(())
    }

    /// Sends SIGTERM, and SIGKILL after the manifests' grace period. A kill shows as exit code 137.
    fn stop(self) -> Result<(), Failure> {
        run::capture(&mut self.command(&["stop", "--time=30"]))?;
        match run::capture(&mut self.command(&["wait"]))?.trim() {
            "0" => Ok(()),
            code => Err(self.failure(&format!("exited with code {code} after SIGTERM"))),
        }
    }

    /// Also prints the end of the container's log, which is about to be removed.
    fn failure(&self, problem: &str) -> Failure {
        let _ = self.command(&["logs", "--tail=40"]).status();
        Failure::new(format!("the container `{}` {problem}", self.name))
    }
}
