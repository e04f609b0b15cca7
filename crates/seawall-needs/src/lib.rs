//! What tests, benchmarks and checks need beyond Rust, a C compiler and a Linux base system.
//!
//! [`catalog`] lists each [`Need`] once. A test declares its own with `seawall_testkit::needs!`, and `cargo xtask`
//! installs them. Both call [`Need::is_met`], so they agree on what a machine has.
//!
//! This crate has no dependencies, because xtask must compile in seconds.

pub mod catalog;
mod paths;
mod privilege;

use std::path::PathBuf;

pub use paths::{cache_dir, conda_bin_dirs, find};
pub use privilege::{Privilege, is_root};

/// Names the file to which a skipped test appends a line: its name and its unmet needs, separated by spaces.
pub const SKIPS_VARIABLE: &str = "SEAWALL_SKIPS";

/// Something that a machine may lack.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// The name of its constant in [`catalog`].
    pub name: &'static str,
    pub source: Source,
    /// What it cannot be installed or used without.
    pub requires: &'static [&'static Need],
}

/// How a need is recognised, and where it comes from.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Programs or data that [`find`] locates. `debian` and `conda` name their packages, and either may be empty.
    Files {
        files: &'static [&'static str],
        debian: &'static [&'static str],
        conda: &'static [&'static str],
    },
    /// Python packages, with exact versions.
    Pip(&'static [&'static str]),
    /// JavaScript packages, with exact versions.
    Npm(&'static [&'static str]),
    /// Java artifacts as `GROUP:ARTIFACT:VERSION`. Their dependencies are installed beside them.
    Maven(&'static [&'static str]),
    Privilege(Privilege),
}

impl Need {
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Need> {
        catalog::ALL.iter().copied().find(|need| need.name == name)
    }

    /// The need that includes the program or data `file`.
    #[must_use]
    pub fn providing(file: &str) -> Option<&'static Need> {
        let provides =
            |need: &&Need| matches!(need.source, Source::Files { files, .. } if files.contains(&file));
        catalog::ALL.iter().copied().find(provides)
    }

    /// Whether this machine has it. What it [requires](Need::requires) is not checked.
    #[must_use]
    pub fn is_met(&self) -> bool {
        match self.source {
            Source::Files { files, .. } => files.iter().all(|file| find(file).is_some()),
            Source::Pip(_) | Source::Npm(_) | Source::Maven(_) => self.marker().exists(),
            Source::Privilege(privilege) => privilege.is_held(),
        }
    }

    #[must_use]
    pub fn is_privilege(&self) -> bool {
        matches!(self.source, Source::Privilege(_))
    }

    #[must_use]
    pub fn debian_packages(&self) -> &'static [&'static str] {
        match self.source {
            Source::Files { debian, .. } => debian,
            _ => &[],
        }
    }

    /// Its packages for conda, pip, npm or Maven, which any user can install into [`Need::dir`].
    #[must_use]
    pub fn cached_packages(&self) -> &'static [&'static str] {
        match self.source {
            Source::Files { conda: packages, .. }
            | Source::Pip(packages)
            | Source::Npm(packages)
            | Source::Maven(packages) => packages,
            Source::Privilege(_) => &[],
        }
    }

    /// Its directory in the cache. The name includes the versions, so clones at different commits can share the cache.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        let installer = match self.source {
            Source::Pip(_) => paths::python_version(),
            Source::Npm(_) => "npm",
            Source::Maven(_) => "maven",
            _ => "conda",
        };
        cache_dir().join(installer).join(paths::file_name(&self.cached_packages().join("+")))
    }

    /// A file that is written last, so that an interrupted installation is never used.
    #[must_use]
    pub fn marker(&self) -> PathBuf {
        self.dir().join("complete")
    }
}

/// `needs` and all that they require, each once and after its own requirements.
pub fn with_requirements(needs: &[&'static Need]) -> Vec<&'static Need> {
    let mut all = Vec::new();
    for &need in needs {
        for need in with_requirements(need.requires).into_iter().chain([need]) {
            if !all.contains(&need) {
                all.push(need);
            }
        }
    }
    all
}

/// Those of `needs` and their requirements that this machine lacks.
pub fn unmet(needs: &[&'static Need]) -> Vec<&'static Need> {
    with_requirements(needs).into_iter().filter(|need| !need.is_met()).collect()
}

#[cfg(test)]
mod tests {
    use super::catalog::*;
    use super::*;

    #[test]
    fn requirements_come_first_and_once() {
        assert_eq!(with_requirements(&[HIKARI, PYTHON, REDIS_PY]), [PYTHON, PIP, HIKARI, REDIS_PY]);
    }

    #[test]
    fn need_is_met_only_with_all_its_files() {
        let need = |files| Need {
            name: "A",
            source: Source::Files { files, debian: &[], conda: &[] },
            requires: &[],
        };
        assert!(need(&["sh"]).is_met());
        assert!(!need(&["sh", "no-such-program"]).is_met());
    }

    #[test]
    fn each_file_belongs_to_one_need() {
        for &need in ALL {
            let Source::Files { files, .. } = need.source else { continue };
            for file in files {
                assert_eq!(Need::providing(file), Some(need), "{file}");
            }
        }
    }
}
