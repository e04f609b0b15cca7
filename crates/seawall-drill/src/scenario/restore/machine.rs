//! One machine with Seawall, and perhaps PostgreSQL, whose backups go to a directory that outlives it.

use std::ffi::OsString;
use std::fs;
use std::io::{self, BufWriter, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_policy::{Rng, Wall};
use seawall_rig::fault::process::{Process, ProcessError, Spec};
use seawall_rig::hosts::LocalPostgres;
use serde_json::json;
use tokio::time::sleep;

use super::Engine;
use crate::scenario::fleet::{CHAT_SET, free_addresses};
use crate::scenario::{DrillError, Mechanism, RunContext};

pub(super) const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// For a start, a stop or a command. It only keeps a broken build from hanging the drill.
const TIMEOUT: Duration = Duration::from_secs(900);
/// Random 64-bit words in an imported URL, which keeps it below the limit of 2,048 bytes.
const URL_WORDS: usize = 120;

pub(super) struct Machine<'a> {
    pub(super) ctx: &'a RunContext,
    /// Of links, chat and the graph.
    pub(super) addresses: [SocketAddr; 3],
    registry: SocketAddr,
    seawall: Option<Process>,
    postgres: Option<LocalPostgres>,
    /// The negative control: `seawall up` archives nothing, and PostgreSQL only full segments.
    is_archiving: bool,
}

impl<'a> Machine<'a> {
    pub(super) async fn create(ctx: &'a RunContext, engine: Engine) -> Result<Machine<'a>, DrillError> {
        let [registry, raft, links, chat, graph, resp] = free_addresses()?;
        let postgres = (engine == Engine::Postgres).then(LocalPostgres::create).transpose()?;
        let is_archiving = !ctx.options.without.contains(&Mechanism::Backup);
        // PostgreSQL's user may be unable to reach the drill's directory.
        let shared = postgres.as_ref().map_or(ctx.dir.as_path(), LocalPostgres::dir);
        let mut config = format!(
            "[registry]\nlisten = \"{registry}\"\ncluster = {{ listen = \"{raft}\" }}\n\n\
             [discovery]\nregistry = [\"{registry}\"]\n\n[links]\nlisten = \"{links}\"\n\n\
             [chat]\nlisten = \"{chat}\"\n\n[graph]\nlisten = \"{graph}\"\nresp_listen = \"{resp}\"\n\n\
             [backup]\nurl = {}\nverify_every = \"0s\"\n",
            json!(shared.join("backups"))
        );
        if let Some(postgres) = &postgres {
            config += &format!(
                "\n[backup.postgres]\ndata_dir = {}\nwork_dir = {}\narchive_timeout = \"{}s\"\n\n[store]\nurl = [{}]\n",
                json!(postgres.data()),
                json!(shared.join("work")),
                if is_archiving { ARCHIVE_TIMEOUT.as_secs() } else { 3600 },
                json!(postgres.url())
            );
        }
        fs::create_dir_all(&ctx.dir)
            .and_then(|()| fs::write(ctx.dir.join("seawall.toml"), config))
            .map_err(DrillError::setup("write a configuration file"))?;
        let addresses = [links, chat, graph];
        let mut machine = Machine { ctx, addresses, registry, seawall: None, postgres, is_archiving };
        if machine.postgres.is_some() {
            // It exits 1 to ask for the restart. `start` runs it again, and reports any other failure.
            drop(machine.run("setup", &["backup", "setup", "--take-over"], &[]).await);
            machine.stop().await?;
        }
        machine.start().await?;
        Ok(machine)
    }

    fn data(&self) -> PathBuf {
        self.ctx.dir.join("data")
    }

    pub(super) async fn start(&mut self) -> Result<(), DrillError> {
        if let Some(postgres) = &mut self.postgres {
            postgres.start()?;
            // Without the flag, it watches for the original during twice `archive_timeout`, which a control makes long.
            let take_over = (!self.is_archiving).then_some("--take-over");
            self.run("setup", &Vec::from_iter(["backup", "setup"].into_iter().chain(take_over)), &[]).await?;
        }
        let mut args = vec!["up", "registry", "links", "chat", "graph"];
        args.extend(CHAT_SET.iter().flat_map(|setting| ["--set", setting]));
        if !self.is_archiving {
            args.extend(["--set", "backup.url=", "--set", "backup.postgres.data_dir="]);
        }
        let process = Process::start(&self.spec("seawall", &args, &[("--data", self.data())]))?;
        let process = self.seawall.insert(process);
        for address in [self.registry].into_iter().chain(self.addresses) {
            process.wait_ready(address, TIMEOUT).await?;
        }
        Ok(())
    }

    /// Takes a backup. Waits for one that `seawall up` has begun, which holds pgBackRest's lock.
    pub(super) async fn back_up(&self) -> Result<(), DrillError> {
        let deadline = self.ctx.clock.now() + TIMEOUT;
        loop {
            let stderr = self.ctx.dir.join("backup.stderr");
            drop(fs::remove_file(&stderr));
            match self.run("backup", &["backup", "run"], &[("--data", self.data())]).await {
                Err(DrillError::Process(ProcessError::Exited { tail, .. }))
                    if tail.contains("unable to acquire lock") && self.ctx.clock.now() < deadline =>
                {
                    sleep(Duration::from_millis(500)).await;
                }
                result => return result,
            }
        }
    }

    /// Imports links that compress to no less than half.
    pub(super) async fn import_links(&self, count: usize, rng: &mut Rng) -> Result<(), DrillError> {
        let path = self.ctx.dir.join("links.txt");
        let mut write = || {
            let mut file = BufWriter::new(fs::File::create(&path)?);
            for _ in 0..count {
                write!(file, "https://example.com/")?;
                (0..URL_WORDS).try_for_each(|_| write!(file, "{:016x}", rng.next_u64()))?;
                writeln!(file)?;
            }
            file.flush()
        };
        write().map_err(DrillError::setup("write the links to import"))?;
        self.run("import", &["links", "import", &path.to_string_lossy()], &[]).await?;
        fs::remove_file(&path).map_err(DrillError::setup("delete the imported file"))
    }

    pub(super) async fn stop(&mut self) -> Result<(), DrillError> {
        if let Some(mut process) = self.seawall.take() {
            process.terminate()?;
            process.wait_exit(TIMEOUT).await?;
        }
        Ok(self.postgres.as_mut().map_or(Ok(()), LocalPostgres::stop)?)
    }

    /// Kills every process and deletes everything except the configuration and the backups.
    pub(super) async fn destroy(&mut self) -> Result<(), DrillError> {
        self.seawall = None;
        if let Some(postgres) = &mut self.postgres {
            postgres.destroy()?;
            fs::remove_dir_all(postgres.dir().join("work"))
                .map_err(DrillError::setup("delete a directory"))?;
        }
        fs::remove_dir_all(self.data()).map_err(DrillError::setup("delete the data directory"))
    }

    /// Restores everything, and returns its size in bytes.
    pub(super) async fn restore(&self, until: Option<Wall>) -> Result<u64, DrillError> {
        let until = until.map(|time| time.to_string());
        let mut args: Vec<&str> =
            ["restore"].into_iter().chain(until.iter().flat_map(|time| ["--until", time])).collect();
        args.extend(self.ctx.options.failpoint.iter().flat_map(|name| ["--failpoint", name.as_str()]));
        let pgdata = self.postgres.iter().map(|postgres| ("--pgdata", postgres.data()));
        let mut bytes = 0;
        for target in pgdata.chain([("--data", self.data())]) {
            self.run("restore", &args, std::slice::from_ref(&target)).await?;
            bytes += size(&target.1).map_err(DrillError::setup("measure the restored files"))?;
        }
        Ok(bytes)
    }

    /// Runs a command to its end.
    async fn run(&self, name: &str, args: &[&str], paths: &[(&str, PathBuf)]) -> Result<(), DrillError> {
        let mut process = Process::start(&self.spec(name, args, paths))?;
        match process.wait_exit(TIMEOUT).await?.success() {
            true => Ok(()),
            // Its error quotes the standard error.
            false => Ok(process.check_alive()?),
        }
    }

    fn spec(&self, name: &str, args: &[&str], paths: &[(&str, PathBuf)]) -> Spec {
        let mut args: Vec<OsString> = args.iter().map(OsString::from).collect();
        args.extend(paths.iter().flat_map(|(flag, path)| [flag.into(), path.into()]));
        let env = vec![("SEAWALL_CONFIG".into(), self.ctx.dir.join("seawall.toml").into())];
        Spec {
            name: name.to_owned(),
            binary: self.ctx.options.binary.clone(),
            args,
            env,
            dir: self.ctx.dir.clone(),
        }
    }
}

/// Leaves out PostgreSQL's log, which would make a restore look faster.
fn size(path: &Path) -> io::Result<u64> {
    match fs::symlink_metadata(path)? {
        _ if path.ends_with("pg_wal") => Ok(0),
        meta if meta.is_dir() => fs::read_dir(path)?.map(|entry| size(&entry?.path())).sum(),
        meta => Ok(meta.len()),
    }
}
