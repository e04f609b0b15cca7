//! The binary that the hosts get.

use std::fs;
use std::path::{Path, PathBuf};

use super::history::History;
use super::survey::{Survey, digest};
use crate::exit::Failure;

pub(super) struct Binary {
    pub(super) file: PathBuf,
    pub(super) digest: String,
    /// Whether the user has named it, and so may mean a downgrade.
    is_chosen: bool,
}

impl Binary {
    /// Without `chosen`, the running one.
    pub(super) fn read(chosen: Option<&Path>) -> Result<Binary, Failure> {
        let file = match chosen {
            Some(file) => file.to_owned(),
            None => std::env::current_exe().map_err(Failure::internal)?,
        };
        if !file.is_file() {
            return Err(Failure::cannot_read(&file, "it is not a file"));
        }
        let digest = digest(&fs::read(&file).map_err(|error| Failure::cannot_read(&file, error))?);
        Ok(Binary { file, digest, is_chosen: chosen.is_some() })
    }

    pub(super) fn refuse_downgrade(
        &self,
        host: &str,
        found: &Survey,
        history: &History,
    ) -> Result<(), Failure> {
        // Two builds of one version are ordered by when they were applied.
        let position = |digest: &str| history.binaries.iter().position(|other| other == digest);
        let own = (numbers(env!("CARGO_PKG_VERSION")), position(&self.digest).unwrap_or(usize::MAX));
        let installed = (numbers(&found.version), position(&found.binary).unwrap_or(0));
        if self.is_chosen || own >= installed {
            return Ok(());
        }
        Err(Failure::Failed(format!(
            "{host} has a newer build of Seawall than this one; pass --keep-binary, or --binary {} to downgrade it",
            self.file.display()
        )))
    }
}

fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).take(3).map_while(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_binary_may_be_older_than_the_hosts() {
        let same = env!("CARGO_PKG_VERSION");
        let history = History { binaries: vec!["first".into(), "second".into()], ..History::default() };
        for (own, installed, version, is_allowed) in [
            ("new", "", "", true),
            ("new", "other", "0.1.99", true),
            ("new", "other", "100.0.0", false),
            ("new", "second", same, true),
            ("second", "first", same, true),
            ("first", "first", same, true),
            ("first", "second", same, false),
        ] {
            let found = Survey { binary: installed.into(), version: version.into(), ..Survey::default() };
            let mut binary = Binary { file: PathBuf::new(), digest: own.into(), is_chosen: false };
            assert_eq!(
                binary.refuse_downgrade("h", &found, &history).is_ok(),
                is_allowed,
                "{own} over {installed}"
            );
            binary.is_chosen = true;
            binary.refuse_downgrade("h", &found, &history).unwrap();
        }
    }
}
