//! Works out from a host's configuration files what it runs.

use std::path::{Path, PathBuf};

use seawall_deploy::{directory, host, patroni};
use seawall_net::access::Token;

use super::RestoreArgs;
use crate::config::{self, Config};
use crate::exit::Failure;

const DEFAULT_FILES: [&str; 3] =
    ["/etc/seawall/seawall.toml", "/etc/patroni/backup.toml", "/etc/postgresql/seawall.toml"];
const PATRONI_DIR: &str = "/etc/patroni";

#[derive(Clone)]
pub(super) struct Role {
    pub(super) file: PathBuf,
    pub(super) config: Config,
}

#[derive(Default)]
pub(super) struct Roles {
    pub(super) seawall: Option<Role>,
    /// Several only with regions.
    pub(super) databases: Vec<Role>,
    /// The cluster's database hosts, the new primary first. Empty without Patroni.
    pub(super) patroni: Vec<String>,
}

impl Roles {
    pub(super) fn find(args: &RestoreArgs) -> Result<Roles, Failure> {
        let mut files = args.config.clone();
        if files.is_empty() {
            // One that this user cannot see must be an error, or its part would be left out.
            files.extend(DEFAULT_FILES.map(PathBuf::from));
            files.retain(|file| file.try_exists().unwrap_or(true));
            let beside_patroni = std::fs::read_dir(PATRONI_DIR).into_iter().flatten().flatten();
            files.extend(beside_patroni.map(|entry| entry.path()).filter(|file| home_of(file).is_some()));
        }

        let mut roles = Roles::default();
        for file in files {
            let config = Config::load_for(Some(&file), &[], &[])?;
            roles.add(&Role { file, config })?;
        }
        if roles.seawall.is_none() && roles.databases.is_empty() {
            let advice = "no configuration sets store.url or backup.postgres.data_dir; install this host's directory \
                          from `seawall cluster init`, or pass --config. For one machine, use `seawall restore`";
            return Err(Failure::Failed(advice.to_owned()));
        }
        if !args.patroni.is_empty() && roles.databases.iter().any(|role| role.home().is_some()) {
            let advice =
                "--patroni: with regions, the first database host of each home is restored; leave it out";
            return Err(Failure::Usage(advice.to_owned()));
        }

        roles.patroni = if args.patroni.is_empty() { roles.patroni_members()? } else { args.patroni.clone() };
        if let Some(database) =
            roles.databases.first().filter(|it| it.is_patroni() || !roles.patroni.is_empty())
            && !roles.patroni.iter().any(|member| database.is_member(member))
        {
            return Err(Failure::Usage(format!(
                "backup.host in {} names no known database host; pass --patroni HOST,HOST,HOST as to `cluster init`, in \
                 the same order on every host",
                database.file.display()
            )));
        }
        Ok(roles)
    }

    fn add(&mut self, role: &Role) -> Result<(), Failure> {
        let file = role.file.display();
        let Config { store, backup, .. } = &role.config;
        let is_seawall = !store.url.is_empty();
        let is_database = backup.postgres.is_enabled();
        if (is_seawall || is_database) && !backup.is_enabled() {
            return Err(Failure::Failed(format!("{file} has no backup.url; set it as on the old host")));
        }

        let same_database = self.databases.iter().find(|other| is_database && other.home() == role.home());
        if let Some(other) = self.seawall.as_ref().filter(|_| is_seawall).or(same_database) {
            let other = other.file.display();
            return Err(Failure::Usage(format!(
                "{other} and {file} configure the same part; choose with --config"
            )));
        }

        if is_seawall {
            self.seawall = Some(role.clone());
        }
        self.databases.extend(is_database.then(|| role.clone()));
        Ok(())
    }

    fn patroni_members(&self) -> Result<Vec<String>, Failure> {
        // Release 0.2.0 wrote no such list.
        let has_list = |role: &&Role| role.home().is_some() || role.members_file().exists();
        if let Some(role) = self.databases.first().filter(has_list) {
            return role.listed_members();
        }

        let Some(role) = self.seawall.as_ref().filter(|role| role.accepts_patroni()) else {
            return Ok(Vec::new());
        };
        let databases = config::databases(&role.config.store).map_err(Failure::Failed)?;
        // It prints as `HOST:PORT,HOST:PORT/DATABASE`.
        Ok(databases[0].to_string().split(',').map(|address| host_of(address).to_owned()).collect())
    }
}

impl Role {
    pub(super) fn is_member(&self, member: &str) -> bool {
        self.config.backup.host == format!("{}-{}", patroni::DIRECTORY, host::plain_name(member))
    }

    fn is_patroni(&self) -> bool {
        self.config.backup.host.starts_with(&format!("{}-", patroni::DIRECTORY))
    }

    fn accepts_patroni(&self) -> bool {
        let tokens = config::tokens(&self.config.exposure.token_file).unwrap_or_default();
        tokens
            .iter()
            .flat_map(|line| serde_json::from_str::<Token>(line))
            .any(|token| token.name == "patroni" || token.name.starts_with("patroni-"))
    }

    /// The first home of its database, in a cluster with regions.
    pub(super) fn home(&self) -> Option<&str> {
        home_of(&self.file).filter(|_| self.is_patroni())
    }

    /// The hosts of its database, the new primary first.
    pub(super) fn listed_members(&self) -> Result<Vec<String>, Failure> {
        Ok(directory::read(&self.members_file())?.split_whitespace().map(str::to_owned).collect())
    }

    fn members_file(&self) -> PathBuf {
        let suffix = self.home().map(|home| format!("-{home}")).unwrap_or_default();
        self.file.with_file_name(format!("{}{suffix}", patroni::MEMBERS))
    }
}

/// With regions, a database host has a `backup-HOME.toml` for each database.
fn home_of(file: &Path) -> Option<&str> {
    file.file_name()?.to_str()?.strip_prefix("backup-")?.strip_suffix(".toml")
}

/// The host of `HOST:PORT` or `[HOST]:PORT`.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}
