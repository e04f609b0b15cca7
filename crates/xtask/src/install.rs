//! Checks each way of installing Seawall: the tarball, the Debian package, the container image,
//! `cargo install --git` and `cargo package`.
//!
//! Everything is unpacked below the target directory; Seawall is not installed on the machine. Each binary then runs
//! `seawall up` in an empty directory on the default ports, which must be free.

mod image;

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use crate::run::{self, Failure};
use crate::{dist, files};

/// How long `seawall up` may take to become ready. It takes a second or two.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// What both packages must hold below their prefix.
const EXPECTED: &[&str] = &[
    "lib/systemd/system/seawall.service",
    "share/man/man1/seawall.1.gz",
    "share/man/man1/seawall-links-shorten.1.gz",
    "share/bash-completion/completions/seawall",
    "share/fish/vendor_completions.d/seawall.fish",
    "share/doc/seawall/LICENSE-MIT",
];

pub(crate) fn verify() -> Result<(), Failure> {
    let scratch = run::target_dir().join("install-check");
    files::empty_dir(&scratch)?;
    let packages = dist::build(None)?;
    check_checksums(&packages)?;

    let local = scratch.join("tarball");
    files::empty_dir(&local)?;
    let mut tar = run::command("tar");
    tar.args(["--extract", "--strip-components=1", "--file"]).arg(&packages.tarball);
    run::checked(tar.arg("--directory").arg(&local))?;
    check_package(&local, &scratch)?;

    let root = scratch.join("deb");
    run::checked(run::command("dpkg-deb").arg("--extract").args([&packages.deb, &root]))?;
    check_package(&root.join("usr"), &scratch)?;
    let mut check = run::command(root.join("usr/bin/seawall"));
    run::checked(check.args(["config", "check", "--config"]).arg(root.join("etc/seawall/seawall.toml")))?;

    if let Ok(archive) = &packages.image {
        image::check(archive)?;
    }

    // Installs the last commit, not the working tree. The dev profile saves a second release build.
    let (cargo_root, url) = (scratch.join("cargo"), format!("file://{}", run::repo_root()?.display()));
    let mut install = run::cargo(["install", "--locked", "--debug", "--git", &url, "seawall", "--root"]);
    run::checked(install.arg(&cargo_root).arg("--target-dir").arg(run::target_dir().join("install-git")))?;
    check_up(&cargo_root.join("bin/seawall"), &scratch)?;

    // Builds every crate from its archive alone, which finds a file that the archive lacks.
    let mut package = run::cargo(["package", "--workspace", "--locked", "--allow-dirty"]);
    // An archive lacks the workspace's profiles.
    run::checked(package.env("CARGO_PROFILE_DEV_DEBUG", "false"))?;

    // Reported last, so that a user without root still gets the other checks.
    packages.image.map(drop).map_err(|reason| {
        Failure::new(format!("the rest passed, but the container image was not checked: {}", reason.message))
    })
}

fn check_checksums(packages: &dist::Packages) -> Result<(), Failure> {
    let mut sha256sum = run::command("sha256sum");
    sha256sum.args(["--check", "--strict"]).arg(&packages.checksums);
    let report = run::capture(sha256sum.current_dir(packages.checksums.with_file_name("")))?;
    for package in [&packages.tarball, &packages.deb].into_iter().chain(&packages.image) {
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        if !report.lines().any(|line| line.starts_with(&*name)) {
            return Err(Failure::new(format!("{} does not list {name}", packages.checksums.display())));
        }
    }
    Ok(())
}

fn check_package(prefix: &Path, scratch: &Path) -> Result<(), Failure> {
    for file in EXPECTED {
        if files::read(&prefix.join(file))?.is_empty() {
            return Err(Failure::new(format!("{file} in {} is empty", prefix.display())));
        }
    }
    let binary = prefix.join("bin/seawall");
    if run::capture(run::command("readelf").args(["--sections", "--wide"]).arg(&binary))?.contains(".symtab")
    {
        return Err(Failure::new(format!("{} is not stripped", binary.display())));
    }
    check_up(&binary, scratch)
}

/// Runs `seawall up` in an empty directory until every system is ready, and shortens a link.
fn check_up(binary: &Path, scratch: &Path) -> Result<(), Failure> {
    let (dir, log) = (scratch.join("empty"), scratch.join("up.log"));
    files::empty_dir(&dir)?;
    let seawall = |args: &[&str]| {
        let mut command = run::command(binary);
        command.args(args).current_dir(&dir);
        command
    };
    let is_ready = || seawall(&["status"]).output().is_ok_and(|output| output.status.success());
    if is_ready() {
        return Err(Failure::new("another seawall is using the default ports; stop it first"));
    }
    let output = File::create(&log).map_err(Failure::io("create", &log))?;
    let errors = output.try_clone().map_err(Failure::io("open", &log))?;
    let mut server =
        seawall(&["up"]).stdout(output).stderr(errors).spawn().map_err(Failure::io("run", binary))?;

    let deadline = run::now() + READY_TIMEOUT;
    let result = loop {
        if !matches!(server.try_wait(), Ok(None)) || run::now() > deadline {
            let message = format!("{} did not become ready; see {}", binary.display(), log.display());
            break Err(Failure::new(message));
        }
        if is_ready() {
            break run::checked(&mut seawall(&["links", "shorten", "https://example.org/"]));
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    // Both fail only if the server has exited already.
    drop((server.kill(), server.wait()));
    result.inspect(|()| println!("{}: runs in an empty directory", binary.display()))
}
