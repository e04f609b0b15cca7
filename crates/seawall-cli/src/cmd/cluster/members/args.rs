//! The command lines.

use std::path::{Path, PathBuf};

use clap::Args;
use seawall_deploy::directory::ADMIN_TOKEN;
use seawall_deploy::names;

use super::membership::Membership;
use super::registry::Registry;
use crate::cmd::cluster::{Existing, Validity};
use crate::exit::Failure;

#[derive(Args)]
pub(crate) struct AddArgs {
    /// Name or IP address at which the other hosts reach the new one
    #[arg(value_parser = names::host)]
    pub(super) host: String,
    /// Add it as a database host; it may already be one of Seawall's hosts
    #[arg(long)]
    pub(super) database: bool,
    /// The region that it joins, in a cluster with regions
    #[arg(long)]
    pub(super) region: Option<String>,
    #[command(flatten)]
    pub(super) cluster: RunningCluster,
    /// Do not contact the cluster; each host then needs a new copy of its tokens.jsonl
    #[arg(long, conflicts_with_all = ["token_file", "database"])]
    pub(super) offline: bool,
    #[command(flatten)]
    pub(super) validity: Validity,
}

#[derive(Args)]
pub(crate) struct AddRegionArgs {
    /// A file with one region, written as for `seawall cluster init --regions`
    pub(super) file: PathBuf,
    #[command(flatten)]
    pub(super) cluster: RunningCluster,
    #[command(flatten)]
    pub(super) validity: Validity,
}

#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// The host, which may be running or dead
    #[arg(value_parser = names::host)]
    pub(super) host: String,
    #[command(flatten)]
    pub(super) cluster: RunningCluster,
}

#[derive(Args)]
pub(crate) struct ReplaceArgs {
    /// The host to remove, which may be running or dead
    #[arg(value_parser = names::host)]
    pub(super) old: String,
    /// The host that takes all of its roles
    #[arg(value_parser = names::host)]
    pub(super) new: String,
    #[command(flatten)]
    pub(super) cluster: RunningCluster,
    #[command(flatten)]
    pub(super) validity: Validity,
}

#[derive(Args)]
pub(super) struct RunningCluster {
    #[command(flatten)]
    existing: Existing,
    /// File with a token that may write the registry's shared tokens (default: DIR/admin.token)
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl RunningCluster {
    pub(super) fn dir(&self) -> &Path {
        &self.existing.dir
    }

    pub(super) fn registries(&self, membership: &Membership) -> Result<Vec<Registry>, Failure> {
        let token_file = self.token_file.clone().unwrap_or_else(|| self.dir().join(ADMIN_TOKEN));
        Registry::all(self.dir(), &membership.manifest, &token_file)
    }
}
