//! Builds the release that the drill `cluster-lifecycle` upgrades from.

use std::fs;
use std::path::PathBuf;

use crate::files;
use crate::run::{self, Failure};

/// The drill that takes it.
pub(crate) const DRILL: &str = "cluster-lifecycle";
/// Release 0.2.0.
const COMMIT: &str = "757ea9a8";

/// Returns the path of the binary, which is built only once. It needs the repository's history.
pub(crate) fn build() -> Result<PathBuf, Failure> {
    let binary = run::target_dir().join(format!("seawall-{COMMIT}"));
    if binary.exists() {
        return Ok(binary);
    }
    let source = binary.with_extension("source");
    files::empty_dir(&source)?;
    run::checked(run::command("git").args(["archive", COMMIT, "--output"]).arg(source.join("source.tar")))?;
    run::checked(run::command("tar").args(["-xf", "source.tar"]).current_dir(&source))?;
    run::checked(
        run::cargo(["build", "--release", "--locked", "--target-dir", "target"]).current_dir(&source),
    )?;
    fs::rename(source.join("target/release/seawall"), &binary).map_err(Failure::io("create", &binary))?;
    fs::remove_dir_all(&source).map_err(Failure::io("delete", &source))?;
    Ok(binary)
}
