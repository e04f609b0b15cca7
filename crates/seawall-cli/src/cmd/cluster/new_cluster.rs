//! The directories of Seawall's hosts in a new cluster.

use std::path::Path;

use seawall_net::tls::PEER_NAME;
use seawall_store::installation::InstallationId;
use toml::Table;

use super::authority::{Authority, CA_CERTIFICATE};
use super::database::Databases;
use super::directory::{self, ADMIN_TOKEN, METRICS_TOKEN, Manifest};
use super::init::InitArgs;
use super::{host, random_hex};
use crate::config::Config;
use crate::exit::Failure;

const TEMPLATE: &str = include_str!("template.toml");
// A symbolic link to the packages' unit: `cargo package` includes only files inside the crate.
pub(super) const UNIT: &str = include_str!("seawall.service");

/// Changes the configuration of the named host.
type Adjust<'a> = &'a dyn Fn(&mut Table, &str) -> Result<(), Failure>;

pub(super) struct NewCluster<'a> {
    pub(super) root: &'a Path,
    pub(super) authority: &'a Authority,
    pub(super) manifest: &'a Manifest,
    pub(super) args: &'a InitArgs,
    /// The contents of `tokens.jsonl`.
    pub(super) tokens: String,
    installation: InstallationId,
}

impl<'a> NewCluster<'a> {
    /// Writes the operator's tokens, and each host's.
    pub(super) fn new(
        root: &'a Path,
        authority: &'a Authority,
        manifest: &'a Manifest,
        args: &'a InitArgs,
    ) -> Result<NewCluster<'a>, Failure> {
        let mut tokens = host::write_token(&root.join(ADMIN_TOKEN), "admin", &["all:admin"])?.to_line();
        tokens += &host::write_token(&root.join(METRICS_TOKEN), "metrics", &["all:metrics"])?.to_line();
        for name in &manifest.hosts {
            directory::create(&root.join(name))?;
            tokens += &host::write_own_token(&root.join(name), name, manifest.regions)?.to_line();
        }
        let installation = InstallationId::random().map_err(Failure::internal)?;
        Ok(NewCluster { root, authority, manifest, args, tokens, installation })
    }

    /// Completes the directories of `hosts`, which form one registry cluster. Returns the first one's configuration.
    pub(super) fn write_hosts(
        &self,
        hosts: &[String],
        databases: &Databases,
        adjust: Adjust<'_>,
    ) -> Result<Config, Failure> {
        let domain = &self.manifest.domain;
        let template = TEMPLATE.replace("{domain}", domain).replace("{peer_name}", PEER_NAME);
        let mut shared: Table = template.parse().map_err(Failure::internal)?;
        host::set(&mut shared, "up.installation", self.installation.to_string())?;
        for (key, value) in &databases.keys {
            host::set(&mut shared, key, value.clone())?;
        }
        let mut secrets = databases.files.clone();
        secrets.insert(host::TOKENS.into(), self.tokens.clone().into());
        secrets.insert("raft.key".into(), (random_hex()? + "\n").into());
        secrets.insert("ticket.key".into(), (random_hex()? + "\n").into());

        let mut first = None;
        for name in hosts {
            let dir = self.root.join(name);
            secrets.iter().try_for_each(|(file, contents)| directory::write(&dir.join(file), contents))?;
            directory::write_public(&dir.join(CA_CERTIFICATE), self.authority.certificate())?;
            directory::write_public(&dir.join("seawall.service"), UNIT)?;
            host::write_certificates(&dir, name, domain, self.authority)?;
            let mut own = shared.clone();
            adjust(&mut own, name)?;
            first = first.or(Some(host::write_config(&dir, &own, name, hosts)?));
        }
        first.ok_or_else(|| Failure::internal("a cluster without hosts"))
    }
}
