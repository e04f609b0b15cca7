//! The default base of the container image: a minimal Debian from debootstrap, which needs no container registry.
//!
//! An empty base would be smaller, but the Kubernetes manifests run `sleep` and the operator runs `sh`. The cached
//! base never expires, because the Dockerfile applies Debian's updates to it.

use std::path::{Path, PathBuf};

use crate::run::{self, Failure};
use crate::{files, setup};

/// The release of the Dockerfile's default base.
const SUITE: &str = "trixie";

/// Named explicitly, because debootstrap only warns and skips the signature check if its default is missing.
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

const EXCLUDED: &[&str] = &[
    // These describe the machine that ran debootstrap.
    "./etc/hostname",
    "./etc/resolv.conf",
    "./etc/apt/apt.conf.d/*proxy*",
    "./var/lib/apt/lists/*",
    "./var/log/*.log",
    // A container does not use these.
    "./dev/*",
    "./usr/share/doc/*/*.gz",
    "./usr/share/info/*",
    "./usr/share/locale/*",
    "./usr/share/man/*.gz",
    "./var/cache/apt/*",
];

pub(super) fn require() -> Result<(), Failure> {
    setup::require(&[seawall_needs::catalog::DEBOOTSTRAP])
}

/// Returns a tar archive of the root file system, from the cache if it is there.
pub(super) fn archive(staging: &Path) -> Result<PathBuf, Failure> {
    let cache = seawall_needs::cache_dir();
    let archive = cache.join(format!("debian-{SUITE}-{}.tar", std::env::consts::ARCH));
    if archive.exists() {
        return Ok(archive);
    }

    eprintln!("making the image's base with debootstrap; it is kept in {}", archive.display());
    let root = staging.join("base");
    bootstrap(&root)?;

    // Renamed when complete, because other checkouts share the cache.
    let partial = archive.with_extension(format!("{}.partial", std::process::id()));
    std::fs::create_dir_all(&cache).map_err(Failure::io("create", &cache))?;
    let mut tar = run::command("tar");
    tar.args(["--create", "--sort=name", "--numeric-owner", "--file"]).arg(&partial);
    tar.args(EXCLUDED.iter().map(|pattern| format!("--exclude={pattern}")));
    run::checked(tar.arg("--directory").arg(&root).arg("."))?;
    super::rename(&partial, &archive)?;
    std::fs::remove_dir_all(&root).map_err(Failure::io("remove", &root))?;
    Ok(archive)
}

fn bootstrap(root: &Path) -> Result<(), Failure> {
    // In a mount namespace, so that an interrupted run leaves no /proc mounted in the target directory.
    let mut debootstrap = run::command("unshare");
    debootstrap.args(["--mount", "debootstrap", "--variant=minbase", "--keyring", KEYRING, SUITE]).arg(root);
    let (status, log) = run::capture_unchecked(&mut debootstrap)?;
    if !status.success() {
        let last = log.lines().last().unwrap_or_default();
        return Err(Failure::new(format!("debootstrap failed ({last}); `--base IMAGE` does without it")));
    }

    let path = root.join("etc/apt/sources.list");
    let sources = String::from_utf8_lossy(&files::read(&path)?).into_owned();
    let security =
        sources.replace(&format!("/debian {SUITE} "), &format!("/debian-security {SUITE}-security "));
    if security == sources {
        return Err(Failure::new(format!(
            "cannot derive the source of security updates from {}",
            path.display()
        )));
    }
    files::write(&path, sources + &security)
}
