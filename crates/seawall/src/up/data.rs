//! The data folder: made, checked and opened before anything else, so that a bad one costs one clear line.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::Arc;

use seawall_cluster::shards;
use seawall_net::host::Plants;
use seawall_policy::Clock;
use seawall_store::Files;

use super::System;
use crate::config::{self, Config};
use crate::private;

/// Changes when an older build could misread the folder as a whole; each file has a version of its own.
const FORMAT: u32 = 1;
const FORMAT_FILE: &str = "format";

/// Makes the folder, or checks that this build can use the one there is.
pub(super) fn prepare(data: &Path) -> Result<(), String> {
    let unusable = |e: std::io::Error| {
        format!("the data folder {} cannot be used ({e}); choose another with --data DIR", data.display())
    };
    private::new_files();
    fs::create_dir_all(data).map_err(unusable)?;
    if let Err(error) = private::data_directory(data) {
        tracing::warn!(directory = %data.display(), %error, "cannot make the data directory private to its owner");
    }
    let file = data.join(FORMAT_FILE);
    match fs::read_to_string(&file) {
        Ok(text) => match text.trim().parse::<u32>() {
            Ok(found) if found <= FORMAT => Ok(()),
            Ok(found) => Err(format!(
                "the data folder {} has format {found} and this build reads up to {FORMAT}; use a newer seawall",
                data.display()
            )),
            Err(_) => Err(format!("{} should hold a number; is this a seawall data folder?", file.display())),
        },
        Err(e) if e.kind() == ErrorKind::NotFound => {
            // Several processes may begin with one empty folder at once: none may see half a file.
            let half = data.join(format!("{FORMAT_FILE}.{}", std::process::id()));
            let mut made = fs::File::create(&half).map_err(unusable)?;
            writeln!(made, "{FORMAT}").and_then(|()| made.sync_all()).map_err(unusable)?;
            fs::rename(&half, &file).map_err(unusable)?;
            fs::File::open(data).and_then(|dir| dir.sync_all()).map_err(unusable)
        }
        Err(e) => Err(unusable(e)),
    }
}

/// A seed that differs between runs.
pub(crate) fn seed() -> Result<u64, String> {
    seawall_net::random::bytes().map(u64::from_ne_bytes).map_err(|e| e.to_string())
}

/// Where data is kept; nothing is opened yet.
pub(super) fn places(
    data: &Path,
    clock: Arc<dyn Clock>,
    seed: u64,
    plants: &Plants,
    store: &config::Store,
    discovery: &seawall_cluster::Settings,
) -> Result<Places, String> {
    let options = || seawall_store::Options {
        data: data.to_owned(),
        clock: clock.clone(),
        seed,
        plants: seawall_store::Plants { ack_before_commit: plants.has("ack-before-commit") },
    };
    let folder = Files::new(options());
    let databases = config::databases(store)?;
    let store = if databases.is_empty() {
        folder.clone()
    } else {
        tracing::info!(?databases, "links, chat, graph and feed keep their data on PostgreSQL");
        Files::on_servers(options(), databases, shards::maps(discovery.clone(), clock.clone(), seed))
    };
    Ok(Places { folder, store })
}

/// Where each system's data is.
pub(super) struct Places {
    folder: Files,
    /// The same, unless a server is configured.
    store: Files,
}

impl Places {
    /// What everything else depends on must not depend on a server itself.
    pub(super) fn of(&self, system: System) -> &Files {
        match system {
            System::Registry | System::Balancer => &self.folder,
            System::Links | System::Chat | System::Graph | System::Feed => &self.store,
        }
    }
}

/// Discovery settings, with the token read.
pub(super) fn discovery(config: &Config, data: &Path) -> Result<seawall_cluster::Settings, String> {
    let tokens =
        config::tokens(&config.discovery.token_file).map_err(|why| format!("discovery.token_file: {why}"))?;
    Ok(seawall_cluster::Settings {
        config: config.discovery.clone(),
        token: tokens.into_iter().next(),
        cache_dir: data.join("discovery"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_of_a_newer_build_is_refused_in_one_line() {
        let dir = tempfile::tempdir().unwrap();
        prepare(dir.path()).unwrap();
        prepare(dir.path()).unwrap();
        fs::write(dir.path().join(FORMAT_FILE), "2\n").unwrap();
        let why = prepare(dir.path()).unwrap_err();
        assert!(why.contains("format 2") && why.contains("newer seawall") && !why.contains('\n'), "{why}");
    }

    #[test]
    fn a_folder_that_cannot_be_made_says_what_to_do() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let why = prepare(&file.path().join("below-a-file")).unwrap_err();
        assert!(why.contains("--data DIR"), "{why}");
    }
}
