//! The container image: the Dockerfile applied to the packages' binary, saved for `docker load` and `podman load`.

use std::path::{Path, PathBuf};

use super::podman::{self, Podman, ULIMITS};
use super::{VERSION, base};
use crate::run::{self, Failure};

/// The image's name after loading. With `localhost/`, it is the same in Docker and in podman.
pub(crate) const NAME: &str = concat!("localhost/seawall:", env!("CARGO_PKG_VERSION"));

const DEFAULT_BASE: &str = "localhost/seawall-base";

/// Installs the tools that [`build`] needs, or says why this machine cannot build the image.
pub(super) fn require(base: Option<&str>) -> Result<(), Failure> {
    podman::require()?;
    if base.is_none() {
        base::require()?;
    }
    Ok(())
}

/// Builds the image from the `seawall` in the directory `bin`, and returns the path of its archive in `out`.
pub(super) fn build(bin: &Path, base: Option<&str>, staging: &Path, out: &Path) -> Result<PathBuf, Failure> {
    let podman = Podman::new()?;
    if base.is_none() {
        let root = base::archive(staging)?;
        // The default message would put the archive's path into the image's history.
        let mut import = podman.command(&["import", "--quiet", "--message=debootstrap"]);
        run::capture(import.arg(root).arg(DEFAULT_BASE))?;
    }

    // The OCI format has no health check. The host's network saves creating a bridge and firewall rules for apt.
    let mut build = podman.command(&["build", "--quiet", "--format=docker", "--network=host"]);
    build.args(ULIMITS).args(["--file=deploy/docker/Dockerfile", "--tag", NAME]);
    build
        .arg("--build-arg=BINARY=prebuilt")
        .arg(format!("--build-arg=BASE={}", base.unwrap_or(DEFAULT_BASE)));
    run::capture(build.arg(bin))?;

    // Not compressed: podman 4.3 can fail to load a gzipped archive, with "invalid tar header".
    let archive = out.join(format!("seawall-{VERSION}-{}-image.tar", std::env::consts::ARCH));
    let mut save = podman.command(&["save", "--quiet", "--format=docker-archive", "--output"]);
    run::checked(save.arg(&archive).arg(NAME))?;
    Ok(archive)
}
