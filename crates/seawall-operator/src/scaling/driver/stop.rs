//! Stops applications while no operator runs.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::table::{Entry, Table};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A process can outlast SIGKILL while it waits for a disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops the instances of the group `name`, or of all groups with `keep_running`, that were started from the data
/// directory. Each gets SIGTERM, and SIGKILL after its drain time. Blocks until they have exited, and returns their number.
///
/// Their entries stay, so that the next operator deregisters them.
///
/// # Errors
/// The directory cannot be read, or an instance cannot be stopped. The others are stopped all the same.
pub fn stop_applications(data: &Path, name: Option<&str>) -> io::Result<usize> {
    let table = Table::new(data);
    let mut left = table.list()?;
    left.retain(|entry| !entry.is_gone && is_selected(entry, name));

    let mut outcome = Ok(left.len());
    let mut waited = Duration::ZERO;
    while !left.is_empty() {
        for entry in std::mem::take(&mut left) {
            if entry.identity.is_gone() {
                entry.identity.reap();
            } else if let Err(error) = signal(&table, &entry, waited) {
                let message = format!("process {} of {}: {error}", entry.pid(), entry.spec.group);
                outcome = Err(io::Error::new(error.kind(), message));
            } else {
                left.push(entry);
            }
        }

        std::thread::sleep(POLL_INTERVAL);
        waited += POLL_INTERVAL;
    }
    outcome
}

fn is_selected(entry: &Entry, name: Option<&str>) -> bool {
    name.map_or(entry.spec.keep_running, |name| entry.spec.group == name)
}

fn signal(table: &Table, entry: &Entry, waited: Duration) -> io::Result<()> {
    if waited <= entry.spec.drain {
        table.terminate(entry)
    } else if waited <= entry.spec.drain + KILL_TIMEOUT {
        table.kill(entry)
    } else {
        Err(io::Error::new(io::ErrorKind::TimedOut, "it still runs after SIGKILL"))
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::Signal;
    use seawall_testkit::wait::eventually_blocking;

    use super::super::process::Program;
    use super::super::table::Spec;
    use super::*;

    fn output(table: &Table, group: &str) -> Vec<String> {
        table.logs().list(group)[0].tail(10).unwrap().lines
    }

    /// Returns once the script has printed a line.
    fn start(table: &Table, group: &str, drain: Duration, script: &str) -> Entry {
        let mut spec = Spec::system(group.to_owned(), group.to_owned(), ([127, 0, 0, 1], 0).into(), drain);
        spec.keep_running = true;
        let program =
            Program { command: vec!["sh".into(), "-c".into(), script.into()], ..Program::default() };

        let entry = table.start(spec, program, table.logs().create(group, group).unwrap()).unwrap();
        eventually_blocking("it is ready", || !output(table, group).is_empty());
        entry
    }

    #[test]
    fn stopped_child_of_a_wrapper_finishes_its_shutdown() {
        let data = tempfile::tempdir().unwrap();
        let table = Table::new(data.path());
        let script =
            "(trap 'sleep 0.2; echo done; exit' TERM; echo ready; while :; do sleep 0.1; done) & wait";
        let entry = start(&table, "shop", Duration::from_secs(60), script);
        entry.identity.signal(Signal::STOP).unwrap();

        assert_eq!(stop_applications(data.path(), None).unwrap(), 1);
        assert_eq!(output(&table, "shop").last().unwrap(), "done");
    }

    #[test]
    fn only_the_named_application_is_killed_after_its_drain_time() {
        let data = tempfile::tempdir().unwrap();
        let table = Table::new(data.path());
        let script = "trap '' TERM; echo ready; sleep 60";
        let shop = start(&table, "shop", POLL_INTERVAL, script);
        let stock = start(&table, "stock", POLL_INTERVAL, script);

        assert_eq!(stop_applications(data.path(), Some("shop")).unwrap(), 1);
        assert!(shop.identity.is_gone() && !stock.identity.is_gone());

        assert_eq!(stop_applications(data.path(), None).unwrap(), 1);
        assert_eq!(stop_applications(data.path(), None).unwrap(), 0);
    }
}
