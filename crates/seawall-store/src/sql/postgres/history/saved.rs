//! Keeps what a process has seen of each shard in its data directory, as evidence for its next start.
//!
//! Patroni promotes a server even when it only restarts, and after a power cut no process is left to vouch for it. The
//! database cannot hold this evidence: a restored or outdated copy would hold an equally convincing one.

use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use seawall_net::file::{self, Durability};

use super::verdict::{Saved, Seen};
use super::witness::Witness;
use crate::sql::postgres::monitor::Monitor;

/// In the data directory, with a file for each schema. Backups leave it out.
pub(in crate::sql::postgres) const DIRECTORY: &str = "witness";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// New commits alone are saved at every tenth check, because each file costs two syncs.
const CHECKS_PER_MARK: u64 = 10;

/// `None` if the file is missing or damaged, which at worst starts a new history.
pub(super) fn load(dir: &Path, schema: &str) -> Option<Saved> {
    serde_json::from_slice(&fs::read(dir.join(schema)).ok()?).ok()
}

/// Saves the witnesses of a monitor's shards until it is dropped, on a thread that a slow disk may block.
pub(in crate::sql::postgres) fn keep_saving(monitor: &Arc<Monitor>) -> io::Result<()> {
    let monitor = Arc::downgrade(monitor);
    thread::Builder::new().name("witness".to_owned()).spawn(move || run(&monitor)).map(drop)
}

/// Brings this process's evidence up to date as it closes a shard. A restore usually follows a clean stop, and must not
/// pass for a power cut however little it loses.
pub(in crate::sql::postgres) fn save_last(dir: &Path, schema: &str, witness: &Witness) {
    let _saving = witness.saving.lock();
    let Some((last, earlier)) = witness.to_saved().zip(load(dir, schema)) else { return };
    if earlier.process == last.process && earlier.seen != last.seen && write(dir, schema, &last).is_err() {
        _ = fs::remove_file(dir.join(schema));
    }
}

fn run(monitor: &Weak<Monitor>) {
    let mut written: HashMap<String, Seen> = HashMap::new();
    let mut is_failing = false;
    for check in 1_u64.. {
        thread::sleep(CHECK_INTERVAL);
        let Some(cores) = monitor.upgrade().map(|monitor| monitor.cores()) else { return };
        for (schema, core) in cores {
            let _saving = core.witness.saving.lock();
            let Some(saved) = core.witness.to_saved() else { continue };
            let dir = &core.databases.witness_dir;
            let is_due = match written.get(&schema) {
                Some(last) if check.is_multiple_of(CHECKS_PER_MARK) => *last != saved.seen,
                Some(last) => Seen { mark: saved.seen.mark, ..last.clone() } != saved.seen,
                None => saved.seen.names_a_server() || dir.join(&schema).exists(),
            };
            if !is_due {
                continue;
            }

            let result = write(dir, &schema, &saved);
            let was_failing = std::mem::replace(&mut is_failing, result.is_err());
            let Err(error) = result else {
                written.insert(schema, saved.seen);
                continue;
            };
            // Outdated evidence is worse than none.
            _ = fs::remove_file(dir.join(&schema));
            if !was_failing {
                tracing::warn!(dir = %dir.display(), %error, "cannot save what this process has seen of the database");
            }
        }
    }
}

fn write(dir: &Path, schema: &str, saved: &Saved) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    // Processes may share the directory.
    let temporary = dir.join(format!("{schema}.{}.tmp", saved.process));
    file::replace(&dir.join(schema), temporary, serde_json::to_vec(saved)?, Durability::Durable)
}
