//! The directories of Seawall's hosts in a new cluster.

use std::path::Path;

use seawall_store::installation::InstallationId;
use toml::Table;

use crate::authority::{Authority, CA_CERTIFICATE};
use crate::database::Databases;
use crate::directory::{self, ADMIN_TOKEN, METRICS_TOKEN, Manifest};
use crate::error::Error;
use crate::{host, random_hex, template};

// A symbolic link to the packages' unit: `cargo package` includes only files inside the crate.
const UNIT: &str = include_str!("templates/seawall.service");

/// Changes the configuration of the named host.
type Adjust<'a> = &'a dyn Fn(&mut Table, &str) -> Result<(), Error>;

/// Settings of the servers that Patroni runs.
#[derive(Clone, Copy)]
pub struct PostgresOptions<'a> {
    /// Where PostgreSQL's programs are.
    pub bin_dir: &'a str,
    pub backup_url: Option<&'a str>,
}

pub(crate) struct NewCluster<'a> {
    pub(crate) root: &'a Path,
    pub(crate) authority: &'a Authority,
    pub(crate) manifest: &'a Manifest,
    pub(crate) options: PostgresOptions<'a>,
    /// The contents of `tokens.jsonl`.
    pub(crate) tokens: String,
    installation: InstallationId,
}

impl<'a> NewCluster<'a> {
    /// Writes the operator's tokens, and each host's.
    pub(crate) fn new(
        root: &'a Path,
        authority: &'a Authority,
        manifest: &'a Manifest,
        options: PostgresOptions<'a>,
    ) -> Result<NewCluster<'a>, Error> {
        let mut tokens = host::write_token(&root.join(ADMIN_TOKEN), "admin", &["all:admin"])?.to_line();
        tokens += &host::write_token(&root.join(METRICS_TOKEN), "metrics", &["all:metrics"])?.to_line();
        for name in &manifest.hosts {
            directory::create(&root.join(name))?;
            tokens += &host::write_own_token(&root.join(name), name, manifest.regions)?.to_line();
        }
        let installation = InstallationId::random().map_err(Error::internal)?;
        Ok(NewCluster { root, authority, manifest, options, tokens, installation })
    }

    /// Completes the directories of `hosts`, which form one registry cluster.
    pub(crate) fn write_hosts(
        &self,
        hosts: &[String],
        databases: &Databases,
        adjust: Adjust<'_>,
    ) -> Result<(), Error> {
        let domain = &self.manifest.domain;
        let mut shared = template::render(domain)?;
        host::set(&mut shared, "up.installation", self.installation.to_string())?;
        for (key, value) in &databases.keys {
            host::set(&mut shared, key, value.clone())?;
        }
        let mut secrets = databases.files.clone();
        secrets.insert(host::TOKENS.into(), self.tokens.clone().into());
        secrets.insert("raft.key".into(), (random_hex()? + "\n").into());
        secrets.insert("ticket.key".into(), (random_hex()? + "\n").into());

        for name in hosts {
            let dir = self.root.join(name);
            secrets.iter().try_for_each(|(file, contents)| directory::write(&dir.join(file), contents))?;
            directory::write_public(&dir.join(CA_CERTIFICATE), self.authority.certificate())?;
            directory::write_public(&dir.join("seawall.service"), unit())?;
            host::write_certificates(&dir, name, domain, self.authority)?;
            let mut own = shared.clone();
            adjust(&mut own, name)?;
            host::write_config(&dir, &own, name, hosts)?;
        }
        Ok(())
    }
}

/// Stricter than the package's unit, because `cluster apply` relaxes it on the hosts that have applications.
pub(crate) fn unit() -> String {
    UNIT.replace("MemoryDenyWriteExecute=no", "MemoryDenyWriteExecute=yes")
}
