//! Installs packages of conda-forge, PyPI, npm and Maven Central into the user's cache.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use seawall_needs::catalog::NEXTEST;
use seawall_needs::{Need, Source, cache_dir};

use super::{installer, program, run_quietly};
use crate::files;
use crate::run::Failure;

/// Takes the path of `mvn`, a project and a directory. Maven resolves dependencies only for a project on disk, and
/// prints its errors on standard output.
const MAVEN_SCRIPT: &str = r#"mkdir "$2"; cd "$2"; echo "$1" > pom.xml
exec "$0" --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=. >&2"#;

/// Does nothing if this machine has no installer for `need`.
pub(super) fn install(need: &Need) -> Result<(), Failure> {
    let Some((origin, mut command)) = command(need) else { return Ok(()) };
    // Another clone may be installing the same, or running tests with what it has just installed.
    let _lock = lock()?;
    if need.is_met() {
        return Ok(());
    }

    let dir = need.dir();
    println!("installing from {origin} into {}: {}", cache_dir().display(), need.cached_packages().join(" "));
    // An interrupted installation leaves a part behind, and micromamba refuses a directory that exists.
    files::empty_dir(&dir)?;
    fs::remove_dir(&dir).map_err(Failure::io("remove", &dir))?;
    run_quietly(command.arg(&dir))?;
    files::write(&need.marker(), "")
}

pub(super) fn conda() -> Option<PathBuf> {
    // micromamba's shell integration defines a function, and names the binary only in this variable.
    let integrated = std::env::var_os("MAMBA_EXE").map(PathBuf::from);
    integrated.or_else(|| ["micromamba", "mamba", "conda"].into_iter().find_map(seawall_needs::find))
}

/// Where `need` comes from, and the command that installs it, which lacks only the directory.
fn command(need: &Need) -> Option<(&'static str, Command)> {
    match need.source {
        Source::Pip(packages) => {
            let mut pip = installer(program("python3"));
            pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--prefer-binary"]);
            pip.args(packages).arg("--target");
            Some(("PyPI", pip))
        }
        Source::Npm(packages) => {
            let mut npm = installer(program("npm"));
            npm.args(["install", "--no-audit", "--no-fund", "--ignore-scripts"])
                .args(packages)
                .arg("--prefix");
            Some(("npm", npm))
        }
        Source::Maven(artifacts) => {
            let mut shell = installer("sh");
            shell.args(["-ec", MAVEN_SCRIPT]).arg(program("mvn")).arg(maven_project(artifacts));
            Some(("Maven Central", shell))
        }
        Source::Files { conda: [package], .. } if need == NEXTEST && conda().is_none() => {
            let mut cargo = installer("cargo");
            // It mostly waits for tests, so optimising it would cost more time than it saves.
            cargo.args(["install", "--locked", "--debug", &package.replace('=', "@"), "--root"]);
            cargo.env("CARGO_PROFILE_DEV_DEBUG", "false").env_remove("CARGO_TARGET_DIR");
            Some(("source, which takes a few minutes,", cargo))
        }
        Source::Files { conda: packages @ [_, ..], .. } => {
            let mut conda = installer(conda()?);
            conda.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]);
            conda.args(packages).arg("--prefix");
            Some(("conda-forge", conda))
        }
        Source::Files { .. } | Source::Privilege(_) => None,
    }
}

/// A project that only depends on `artifacts`.
fn maven_project(artifacts: &[&str]) -> String {
    let own = maven_coordinates("seawall:needs:0");
    let mut project = format!("<project><modelVersion>4.0.0</modelVersion>{own}<dependencies>");
    for artifact in artifacts {
        project += &format!("<dependency>{}</dependency>", maven_coordinates(artifact));
    }
    project + "</dependencies></project>"
}

fn maven_coordinates(artifact: &str) -> String {
    let parts = ["groupId", "artifactId", "version"].into_iter().zip(artifact.split(':'));
    parts.map(|(tag, value)| format!("<{tag}>{value}</{tag}>")).collect()
}

fn lock() -> Result<File, Failure> {
    let path = cache_dir().join("lock");
    files::write(&path, "")?;
    let file = File::options().write(true).open(&path).map_err(Failure::io("open", &path))?;
    file.lock().map_err(Failure::io("lock", &path))?;
    Ok(file)
}
