//! The machines, the cluster's directory and the administrator's commands.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_rig::hosts::{Host, Machine, Machines, Network, Patroni, RigError};

use crate::scenario::hosts::NODES;
use crate::scenario::hosts::setup::{DOMAIN, Setup};
use crate::scenario::{DrillError, RunContext};

/// The load and the commands come from the fifth, as in the other drills.
pub(super) const HOSTS: [&str; 6] = ["node1", "node2", "node3", "node4", "client", "node5"];

/// Not a target. One command may restart every host and take a backup.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Lines of each output stream that the error of a command quotes.
const QUOTED_LINES: usize = 8;

/// The whole load comes from one author.
const SETTINGS: &str = r#"
[feed.write_rate]
rate = "100/s"
burst = 1000

[chat.rates]
global = { rate = "10000/s", burst = 10000 }
messages = { rate = "10000/s", burst = 10000 }
changes = { rate = "10000/s", burst = 10000 }
reads = { rate = "10000/s", burst = 10000 }
"#;

pub(super) struct Site<'a> {
    ctx: &'a RunContext,
    network: &'a Network,
    admin: Machines,
    /// Removed hosts keep running.
    machines: BTreeMap<&'static str, Machine>,
    /// The hosts that clients use, as DNS would list them. Each runs Seawall and PostgreSQL.
    pub(super) members: Vec<&'static str>,
    /// The cluster's directory.
    pub(super) dir: PathBuf,
}

impl<'a> Site<'a> {
    pub(super) async fn install(ctx: &'a RunContext, network: &'a Network) -> Result<Site<'a>, DrillError> {
        let client = &network.hosts()[NODES + 1];
        let mut site = Site {
            ctx,
            network,
            admin: Machines::new(client)?,
            machines: BTreeMap::new(),
            members: HOSTS[..NODES].to_vec(),
            dir: client.dir().join("cluster"),
        };
        site.init().await?;
        for name in site.members.clone() {
            site.boot(name)?;
        }
        match &ctx.options.upgrade_from {
            Some(release) => site.install_by_hand(release).await?,
            None => site.install_copy().await?,
        }
        Ok(site)
    }

    async fn init(&self) -> Result<(), DrillError> {
        let flags = [
            format!("--out={}", self.dir.display()),
            format!("--domain={DOMAIN}"),
            format!("--patroni={}", self.members.join(",")),
            format!("--postgres-bin-dir={}", Patroni::bin_dir()?.display()),
            format!("--backup-url={}/backups", Machines::SHARED_DIR),
            format!("--files-url={}/files", Machines::SHARED_DIR),
        ];
        let args = [&["cluster", "init"][..], &flags.each_ref().map(String::as_str), &self.members].concat();
        let options = &self.ctx.options;
        self.run("init", options.upgrade_from.as_ref().unwrap_or(&options.binary), &args).await?;
        append(&self.dir.join("settings.toml"), SETTINGS)
    }

    async fn install_by_hand(&self, release: &Path) -> Result<(), DrillError> {
        for name in &self.members {
            append(&self.dir.join(name).join("seawall.toml"), SETTINGS)?;
        }
        let release = release.to_string_lossy();
        let dir = self.dir.to_string_lossy();
        let args = [&[&*release, &*dir][..], &self.members].concat();
        self.script("install", include_str!("install_by_hand.sh"), &args).await.map(drop)
    }

    /// Installs this build with one more byte, so that the upgrade has a binary to replace.
    async fn install_copy(&self) -> Result<(), DrillError> {
        let copy = self.dir.with_file_name("seawall");
        fs::copy(&self.ctx.options.binary, &copy).map_err(DrillError::setup("copy the binary"))?;
        append(&copy, "\0")?;
        self.cluster(&["apply", "--binary", &copy.to_string_lossy()]).await
    }

    /// Boots a machine that has the packages and nothing else.
    pub(super) fn boot(&mut self, name: &'static str) -> Result<(), DrillError> {
        let machine = self.admin.boot(self.host(name))?;
        machine.install_postgres()?;
        self.machines.insert(name, machine);
        Ok(())
    }

    pub(super) fn host(&self, name: &str) -> &'a Host {
        self.network.hosts().iter().find(|host| host.name() == name).expect("the name is in HOSTS")
    }

    pub(super) fn machine(&self, name: &str) -> &Machine {
        &self.machines[name]
    }

    /// What a client needs, as the directory has it now.
    pub(super) fn setup(&self) -> Result<Setup, DrillError> {
        Setup::open(self.ctx, self.dir.clone())
    }

    /// Runs `seawall cluster ARGS` on the directory.
    pub(super) async fn cluster(&self, args: &[&str]) -> Result<(), DrillError> {
        super::progress(&format!("  seawall cluster {}", args.join(" ")));
        let dir = self.dir.to_string_lossy();
        let all = [&["cluster"], args, &["--dir", &*dir]].concat();
        self.run(args[0], &self.ctx.options.binary, &all).await.map(drop)
    }

    /// Waits until `seawall status` or `seawall doctor` succeeds.
    pub(super) async fn wait_for(&self, command: &str) -> Result<(), DrillError> {
        let config = self.dir.join(self.members[0]).join("seawall.toml");
        let args = [command, "--config", &config.to_string_lossy(), "--wait", "2m"];
        self.run(command, &self.ctx.options.binary, &args).await.map(drop)
    }

    pub(super) async fn script(&self, name: &str, text: &str, args: &[&str]) -> Result<String, DrillError> {
        self.run(name, Path::new("/bin/sh"), &[&["-c", text, name], args].concat()).await
    }

    /// Returns the standard output. It is also appended to `NAME.stdout`, which is kept with the hosts' logs.
    pub(super) async fn run(&self, name: &str, program: &Path, args: &[&str]) -> Result<String, DrillError> {
        let read = |stream| {
            fs::read_to_string(self.dir.with_file_name(name).with_extension(stream)).unwrap_or_default()
        };
        let earlier = ["stdout", "stderr"].map(|stream| (stream, read(stream).len()));
        let status = self.admin.start(name, program, args)?.wait_exit(COMMAND_TIMEOUT).await?;
        let [stdout, stderr] =
            earlier.map(|(stream, skip)| read(stream).get(skip..).unwrap_or_default().to_owned());
        if status.success() {
            return Ok(stdout);
        }
        let stderr = [last_lines(&stdout), last_lines(&stderr)].concat().join("\n");
        Err(RigError::Failed { command: name.to_owned(), status, stderr }.into())
    }
}

fn last_lines(text: &str) -> Vec<&str> {
    text.lines().skip(text.lines().count().saturating_sub(QUOTED_LINES)).collect()
}

fn append(path: &Path, text: &str) -> Result<(), DrillError> {
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(DrillError::setup("append to a file"))
}
