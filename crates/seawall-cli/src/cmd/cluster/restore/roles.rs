//! Works out from a host's configuration files what it runs.

use std::path::PathBuf;

use seawall_net::access::Token;

use super::RestoreArgs;
use crate::cmd::cluster::{directory, host, patroni};
use crate::config::{self, Config};
use crate::exit::Failure;

const DEFAULT_FILES: [&str; 3] =
    ["/etc/seawall/seawall.toml", "/etc/patroni/backup.toml", "/etc/postgresql/seawall.toml"];
const REGIONS_RUNBOOK: &str = "follow \"Everything is lost\" in docs/operations/disaster-recovery.md";

#[derive(Clone)]
pub(super) struct Role {
    pub(super) file: PathBuf,
    pub(super) config: Config,
}

#[derive(Default)]
pub(super) struct Roles {
    pub(super) seawall: Option<Role>,
    pub(super) database: Option<Role>,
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
        }

        let mut roles = Roles::default();
        for file in files {
            let config = Config::load_for(Some(&file), &[], &[])?;
            roles.add(&Role { file, config })?;
        }
        if roles.seawall.is_none() && roles.database.is_none() {
            return Err(Failure::Failed(format!(
                "no configuration sets store.url or backup.postgres.data_dir; install this host's directory from \
                 `seawall cluster init`, or pass --config. For one machine, use `seawall restore`; with regions, \
                 {REGIONS_RUNBOOK}"
            )));
        }

        roles.patroni = if args.patroni.is_empty() { roles.patroni_members()? } else { args.patroni.clone() };
        if let Some(database) =
            roles.database.as_ref().filter(|it| it.is_patroni() || !roles.patroni.is_empty())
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
        if role.has_regions() {
            return Err(Failure::Failed(format!(
                "{file} belongs to a cluster with regions; {REGIONS_RUNBOOK}"
            )));
        }

        let Config { store, backup, .. } = &role.config;
        let slots =
            [(&mut self.seawall, !store.url.is_empty()), (&mut self.database, backup.postgres.is_enabled())];
        for (slot, _) in slots.into_iter().filter(|(_, applies)| *applies) {
            if !backup.is_enabled() {
                return Err(Failure::Failed(format!("{file} has no backup.url; set it as on the old host")));
            }
            if let Some(other) = slot.replace(role.clone()) {
                let other = other.file.display();
                return Err(Failure::Usage(format!(
                    "{other} and {file} configure the same part; choose with --config"
                )));
            }
        }
        Ok(())
    }

    fn patroni_members(&self) -> Result<Vec<String>, Failure> {
        // Release 0.2.0 wrote no such list.
        let list = self.database.as_ref().map(|role| role.file.with_file_name(patroni::MEMBERS));
        if let Some(list) = list.filter(|list| list.exists()) {
            return Ok(directory::read(&list)?.split_whitespace().map(str::to_owned).collect());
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

    /// A database host then has a `backup-REGION.toml` for each home.
    fn has_regions(&self) -> bool {
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        !self.config.store.region.is_empty() || (self.is_patroni() && name.starts_with("backup-"))
    }
}

/// The host of `HOST:PORT` or `[HOST]:PORT`.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}
