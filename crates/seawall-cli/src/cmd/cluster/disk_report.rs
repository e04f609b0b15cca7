//! Shows a database host's free disk to the operator's `health/database.sql`.
//!
//! The host has no port of Seawall's, and a standby stores nothing. So the figures are the `application_name` of an idle
//! session, which every user can read, and which ends with this process instead of going stale.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use seawall_deploy::yaml;

const INTERVAL: Duration = Duration::from_secs(10);

struct Reporter {
    data_dir: String,
    psql: Command,
}

/// Starts a thread for each of Patroni's configurations in `dir`, because a disk or a server may block it.
pub(super) fn start(dir: &Path) -> io::Result<()> {
    let files = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    let configs = files.filter(|file| file.extension().is_some_and(|extension| extension == "yml"));
    for reporter in configs.filter_map(|file| Reporter::new(&fs::read_to_string(file).ok()?)) {
        thread::Builder::new().name("disk-report".to_owned()).spawn(move || reporter.run())?;
    }
    Ok(())
}

impl Reporter {
    fn new(config: &str) -> Option<Reporter> {
        let get = |key: &str| yaml::get(config, &format!("postgresql.{key}"));
        let mut psql = Command::new(Path::new(&get("bin_dir")?).join("psql"));
        psql.args(["--no-psqlrc", "--no-password", "--dbname=postgres"]);
        psql.env("PGHOST", get("parameters.unix_socket_directories")?);
        psql.env("PGPORT", get("listen")?.rsplit(':').next()?);
        // A server that is down has a finding of its own.
        psql.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Some(Reporter { data_dir: get("data_dir")?, psql })
    }

    fn run(mut self) {
        loop {
            let session = self.psql.spawn();
            let ended = session.and_then(|mut session| {
                while self.report(&mut session).is_ok() {
                    thread::sleep(INTERVAL);
                }
                session.wait()
            });
            if let Err(error) = ended {
                eprintln!("cannot run psql to report the free disk of {}: {error}", self.data_dir);
            }
            thread::sleep(INTERVAL);
        }
    }

    /// Fails once psql has lost its connection and exited.
    fn report(&self, session: &mut Child) -> io::Result<()> {
        let disk = rustix::fs::statvfs(self.data_dir.as_str())?;
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let input = session.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        writeln!(input, "SET application_name = 'seawall-disk {free} {total}';")
    }
}
