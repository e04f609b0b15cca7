//! Installs a topology with `seawall cluster init` and `seawall cluster apply`.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use seawall_rig::hosts::{Host, Machines, Network, Patroni, Postgres, Redis, Region, S3};
use tokio::sync::watch;

use super::commands::append;
use super::resolver::Resolver;
use super::runbook::Runbook;
use super::steps::Progress;
use super::{
    Access, CLIENT, DATABASE, DATABASE_HOSTS, DELAY, HOLD_LAG_MAX, OPERATOR_SERVICE, REDIS, REGIONS, STORAGE,
    Site, WITNESS, blocking, find, initial_members,
};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::schedule::{Database, Regions, Schedule, Topology};
use crate::scenario::hosts::setup::{DOMAIN, SYSTEMS, Setup};
use crate::scenario::{DrillError, RunContext};

/// With the default of one shard, every transaction would be a single commit.
const GRAPH_SHARDS: i64 = 2;

/// What providers run. Each exists if the network has its host.
pub(super) struct Services {
    pub(super) redis: Option<Arc<Mutex<Redis>>>,
    pub(super) s3: Option<Arc<Mutex<S3>>>,
    pub(super) postgres: Option<Arc<Mutex<Postgres>>>,
}

impl<'a> Site<'a> {
    pub(in crate::scenario::chaos) async fn install(
        ctx: &'a RunContext,
        network: &'a Network,
        schedule: &Schedule,
        drill: &impl Drill,
    ) -> Result<Site<'a>, DrillError> {
        let site = Site::init(ctx, network, schedule)?;
        append(&site.dir.join("settings.toml"), &format!("\n[graph]\nshards = {GRAPH_SHARDS}\n"))?;
        if ctx.options.upgrade_from.is_some() {
            for name in site.members() {
                site.set_graph_shards(&name).map_err(DrillError::setup("edit a host's files"))?;
            }
        }
        site.start(schedule, drill).await
    }

    /// Starts the services, and writes the cluster's directory.
    fn init(ctx: &'a RunContext, network: &'a Network, schedule: &Schedule) -> Result<Site<'a>, DrillError> {
        let Schedule { topology, regions, database, .. } = *schedule;
        let release = ctx.options.upgrade_from.as_ref();
        if release.is_some() && (topology.has_regions() || database != Database::Members) {
            return Err(DrillError::Usage(
                "--upgrade-from needs a topology without regions, and no `database`".to_owned(),
            ));
        }
        let client = find(network, CLIENT).expect("every topology has clients");
        let admin = Machines::new(client)?;
        let members = network.hosts()[..initial_members(topology)].to_vec();
        let redis = find(network, REDIS).map(|host| Redis::create(host, &[])).transpose()?;
        let s3 = find(network, STORAGE).map(S3::create).transpose()?;
        let postgres = find(network, DATABASE).map(|host| Postgres::create(host, &[])).transpose()?;

        // An earlier release has no `settings.toml` to carry the bucket's credentials.
        let bucket = s3.as_ref().filter(|_| release.is_none());
        let mut flags = service_flags(topology, redis.as_ref(), bucket, postgres.as_ref())?;
        let mut resolver = None;
        if topology.has_regions() {
            let file = client.dir().join("regions.toml");
            append(&file, &regions_file(topology, regions, &members, client))?;
            flags.push(format!("--regions={}", file.display()));
            let sites = members.iter().chain(find(network, WITNESS)).map(|host| Region::new(&[host]));
            network.separate(&Vec::from_iter(sites), DELAY, ctx.clock.clone())?;
            resolver = Some(Arc::new(Resolver::start(
                members.iter().map(Host::ip).collect(),
                format!("links.{DOMAIN}"),
            )));
        } else {
            let names: Vec<String> = members.iter().map(|host| host.name().to_owned()).collect();
            let patroni =
                if database == Database::Apart { DATABASE_HOSTS.join(",") } else { names.join(",") };
            flags.extend(postgres.is_none().then(|| format!("--patroni={patroni}")));
            flags.extend(names);
        }

        let dir = client.dir().join("cluster");
        let setup = Setup::init_with(
            ctx,
            client.command(release.unwrap_or(&ctx.options.binary)),
            &flags,
            dir.clone(),
        )?;
        if let Some(s3) = bucket {
            configure_s3(&dir, s3).map_err(DrillError::setup("write the S3 settings"))?;
        }
        Ok(Site {
            ctx,
            network,
            topology,
            database,
            dir,
            machines: RefCell::default(),
            admin,
            services: Services {
                redis: redis.map(shared),
                s3: s3.map(shared),
                postgres: postgres.map(shared),
            },
            access: watch::Sender::new(Arc::new(Access { members, setup, resolver })),
            roles: RefCell::default(),
            progress: RefCell::new(Progress::new(ctx)),
            runbook: RefCell::new(Runbook::new(regions)),
        })
    }

    async fn start(self, schedule: &Schedule, drill: &impl Drill) -> Result<Site<'a>, DrillError> {
        let settings = &format!("\n{}{}\n", schedule.clients.settings(), schedule.settings);
        let members = self.members();
        append(&self.dir.join("settings.toml"), settings)?;
        for name in &members {
            self.adjust(name).map_err(DrillError::setup("edit a host's files"))?;
        }
        try_join_all(self.machine_names().iter().map(|name| self.provision(name))).await?;
        for name in members.iter().filter(|_| schedule.separate_operator) {
            self.separate_operator(name).map_err(DrillError::setup("write the operator's unit"))?;
            // It must survive a power cut.
            self.machine(name).map_or(Ok(()), |machine| machine.sync())?;
        }
        drill.configure(&self)?;

        if let Some(release) = &self.ctx.options.upgrade_from {
            members.iter().try_for_each(|name| append(&self.config(name), settings))?;
            let paths = [release, &self.dir].map(|path| path.display().to_string());
            let args: Vec<&str> = paths.iter().chain(&members).map(String::as_str).collect();
            self.script("install", include_str!("install_by_hand.sh"), &args).await?;
        } else {
            self.apply(&[]).await?;
        }
        self.survey_databases().await;
        self.registry_leader().await;
        Ok(self)
    }

    pub(in crate::scenario::chaos) fn began_with_earlier_release(&self) -> bool {
        self.ctx.options.upgrade_from.is_some()
    }

    /// Makes the changes to a host's files for which `cluster init` has no flag.
    fn adjust(&self, name: &str) -> io::Result<()> {
        if let Some(failpoint) = &self.ctx.options.failpoint {
            let unit = self.dir.join(name).join("seawall.service");
            let text = fs::read_to_string(&unit)?
                .replace("=seawall up ", &format!("=seawall up --failpoint {failpoint} "));
            fs::write(unit, text)?;
        }
        if self.database == Database::Provider {
            // The provider takes the backups.
            let section = "[operator]\nignore_findings = ['postgres-backup-unknown']";
            fs::write(
                self.config(name),
                fs::read_to_string(self.config(name))?.replace("[operator]", section),
            )?;
        }
        if self.topology == Topology::OneMachine {
            // The data is then in SQLite. The database's password and CA stay, for a move.
            let mut config: toml::Table =
                fs::read_to_string(self.config(name))?.parse().map_err(io::Error::other)?;
            config.remove("store");
            fs::write(self.config(name), config.to_string())?;
        }
        Ok(())
    }

    /// Moves the operator to a copy of the host's unit, which starts with the original.
    fn separate_operator(&self, name: &str) -> io::Result<()> {
        let unit = self.dir.join(name).join("seawall.service");
        let text = fs::read_to_string(&unit)?;
        let running = |systems: &str| text.replace("=seawall up ", &format!("=seawall up {systems} "));

        let shared_dir = format!("[Service]\nReadWritePaths={}\n", Machines::SHARED_DIR);
        fs::write(self.operator_unit(name)?, running("operator") + &shared_dir)?;
        let wants = format!("[Unit]\nWants={OPERATOR_SERVICE}.service");
        fs::write(unit, running(&SYSTEMS.join(" ")).replace("[Unit]", &wants))
    }

    pub(in crate::scenario::chaos) fn operator_unit(&self, name: &str) -> io::Result<PathBuf> {
        let machine = self.machine(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(machine.path(&format!("/etc/systemd/system/{OPERATOR_SERVICE}.service")))
    }

    /// For an earlier release, which does not read `settings.toml`.
    fn set_graph_shards(&self, name: &str) -> io::Result<()> {
        let mut config: toml::Table =
            fs::read_to_string(self.config(name))?.parse().map_err(io::Error::other)?;
        let graph = config.get_mut("graph").and_then(toml::Value::as_table_mut);
        let graph = graph.ok_or_else(|| io::Error::other("the section [graph] is missing"))?;
        graph.insert("shards".to_owned(), GRAPH_SHARDS.into());
        fs::write(self.config(name), config.to_string())
    }

    /// Boots a machine that has the packages and nothing else. One that exists loses its disk.
    pub(in crate::scenario) async fn provision(&self, name: &str) -> Result<(), DrillError> {
        let admin = self.admin.clone();
        let host = self.host(name).clone();
        let machine = match self.machine(name) {
            Some(machine) => blocking(move || machine.reinstall().map(|()| machine)).await?,
            None => Arc::new(blocking(move || admin.boot_fallible(&host)).await?),
        };
        self.machines.borrow_mut().insert(name.to_owned(), machine.clone());

        let is_shared = self.topology != Topology::OneMachine && self.database == Database::Members;
        if (is_shared && name != WITNESS) || DATABASE_HOSTS.contains(&name) {
            blocking(move || machine.install_postgres()).await?;
        }
        Ok(())
    }
}

fn shared<T>(service: T) -> Arc<Mutex<T>> {
    Arc::new(Mutex::new(service))
}

fn service_flags(
    topology: Topology,
    redis: Option<&Redis>,
    s3: Option<&S3>,
    postgres: Option<&Postgres>,
) -> Result<Vec<String>, DrillError> {
    let location =
        if s3.is_some() { format!("s3://{}", S3::BUCKET) } else { Machines::SHARED_DIR.to_owned() };
    let mut flags = vec![format!("--backup-url={location}/backups")];
    if let Some(postgres) = postgres {
        flags.push(format!("--postgres={}", postgres.url()));
    } else {
        flags.push(format!("--postgres-bin-dir={}", Patroni::bin_dir()?.display()));
    }
    if topology != Topology::OneMachine {
        flags.push(format!("--files-url={location}/files"));
    }
    if let Some(redis) = redis {
        flags.push(format!("--redis={}", redis.url()));
        flags.push(format!("--redis-ca-file={}", redis.ca_file().display()));
    }
    Ok(flags)
}

fn configure_s3(dir: &Path, s3: &S3) -> io::Result<()> {
    fs::copy(s3.ca_file(), dir.join("s3-ca.pem"))?;
    fs::write(dir.join("s3.credentials"), S3::CREDENTIALS)?;
    let keys =
        format!("endpoint = '{}'\nca_file = 's3-ca.pem'\ncredentials_file = 's3.credentials'", s3.endpoint());
    let sections = ["backup", "chat.files", "feed.files"].map(|section| format!("[{section}.s3]\n{keys}\n"));
    fs::write(dir.join("settings.toml"), sections.concat())
}

fn regions_file(topology: Topology, regions: Regions, members: &[Host], client: &Host) -> String {
    let mut lines = Vec::new();
    if matches!(regions, Regions::Automatic | Regions::Hold) {
        lines.push("failover = 'automatic'".to_owned());
    }
    if regions == Regions::Hold {
        lines.push(format!("on_lag = 'hold'\nlag_max = '{}s'", HOLD_LAG_MAX.as_secs()));
    }
    lines.extend((topology == Topology::TwoRegions).then(|| format!("witness.host = '{WITNESS}'")));
    for (region, host) in REGIONS.into_iter().zip(members) {
        let name = host.name();
        lines.push(format!("[[region]]\nname = '{region}'\nhosts = ['{name}']\ndatabases = ['{name}']"));
        lines.push(format!("addresses = ['{}']", host.ip()));
        let is_synchronous =
            regions == Regions::Synchronous || (topology == Topology::ThreeRegions && region != REGIONS[2]);
        lines.extend(is_synchronous.then(|| "replication = 'synchronous'".to_owned()));
        lines.extend((region == REGIONS[0]).then(|| format!("networks = ['{}/32']", client.ip())));
    }
    lines.join("\n")
}
