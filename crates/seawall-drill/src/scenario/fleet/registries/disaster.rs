//! Permanent loss of registry nodes with their disks, and the operator's recovery procedures.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_rig::client::Client;
use seawall_rig::fault::process::{Process, Spec};
use serde::Deserialize;

use super::{Node, POLL_INTERVAL, QUERY_TIMEOUT, READY_TIMEOUT, REAP_TIMEOUT, RegistryCluster, get_json};
use crate::scenario::DrillError;

/// Lists the Raft voters and their ids.
const VOTERS: &str = "/v1/operator/raft/configuration";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Voters {
    servers: Vec<Voter>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Voter {
    #[serde(rename = "ID")]
    id: String,
    address: String,
}

impl RegistryCluster {
    /// Kills the nodes at once and deletes their data.
    pub(in crate::scenario) async fn lose(&mut self, dead: &[usize]) -> Result<(), DrillError> {
        let mut voter_ids = BTreeMap::new();
        for node in &self.nodes {
            voter_ids.extend(node.voters().await);
        }
        for node in dead {
            self.nodes[*node].member.process.kill()?;
        }
        for node in dead {
            let node = &mut self.nodes[*node];
            node.member.process.wait_exit(REAP_TIMEOUT).await?;
            fs::remove_dir_all(&node.data).map_err(DrillError::setup("remove a node's data"))?;
            node.former_id = voter_ids.remove(&node.peers.address().to_string());
        }
        Ok(())
    }

    /// Restarts a lost node with an empty disk. Returns false if it does not become a voter within `timeout`.
    pub(in crate::scenario) async fn replace(
        &mut self,
        node: usize,
        timeout: Duration,
    ) -> Result<bool, DrillError> {
        let node = &mut self.nodes[node];
        node.member.respawn().await?;
        let address = node.peers.address().to_string();
        let waiting = async {
            // Until the replacement joins, its address is listed with the lost node's id.
            while node.voters().await.get(&address).is_none_or(|id| Some(id) == node.former_id.as_ref()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        Ok(tokio::time::timeout(timeout, waiting).await.is_ok())
    }

    /// Whether a node without a leader still serves stale reads.
    pub(in crate::scenario) async fn serves_stale_reads(&self, node: usize) -> bool {
        let mut client = Client::new(self.nodes[node].member.address, QUERY_TIMEOUT);
        let waiting = async {
            while get_json(&mut client, "/v1/status/leader").await.is_none_or(|leader| leader != "") {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            get_json(&mut client, "/v1/catalog/nodes?stale").await.is_some_and(|nodes| nodes.is_array())
        };
        tokio::time::timeout(READY_TIMEOUT, waiting).await.unwrap_or(false)
    }

    /// Runs `seawall registry recover`: the node continues as a single-node cluster with its own data.
    pub(in crate::scenario) async fn recover(&mut self, node: usize) -> Result<(), DrillError> {
        let node = &mut self.nodes[node];
        node.kill().await?;
        node.run(&["recover".into()]).await?;
        node.member.respawn().await
    }

    /// Runs `seawall registry restore`: a lost node starts a new cluster from the newest backup.
    pub(in crate::scenario) async fn restore(&mut self, node: usize) -> Result<(), DrillError> {
        let backups = list_backups(&self.backups).map_err(DrillError::setup("list the backups"))?;
        // Simulate a missing schedule by using the first backup.
        let backup = if self.has_schedule { backups.last() } else { backups.first() };
        let not_found = || io::Error::new(io::ErrorKind::NotFound, "no backup found");
        let backup = backup.ok_or_else(not_found).map_err(DrillError::setup("restore a backup"))?;
        let node = &mut self.nodes[node];
        node.run(&["restore".into(), backup.into()]).await?;
        node.member.respawn().await
    }
}

impl Node {
    /// Voter ids by address, according to this node; empty if it does not respond.
    async fn voters(&self) -> BTreeMap<String, String> {
        let response = get_json(&mut Client::new(self.member.address, QUERY_TIMEOUT), VOTERS).await;
        let voters = response.and_then(|response| serde_json::from_value::<Voters>(response).ok());
        let servers = voters.into_iter().flat_map(|voters| voters.servers);
        servers.map(|voter| (voter.address, voter.id)).collect()
    }

    /// Runs a `seawall registry` subcommand on the data of this stopped node.
    async fn run(&self, subcommand: &[OsString]) -> Result<(), DrillError> {
        let up = &self.member.spec;
        // Reuse the data and configuration arguments that follow `up registry`.
        let end = up.args.iter().position(|arg| arg == "--failpoint").unwrap_or(up.args.len());
        let args = [&["registry".into()][..], subcommand, &up.args[2..end]].concat();
        let mut command = Process::start(&Spec { name: format!("{}-command", up.name), args, ..up.clone() })?;
        if !command.wait_exit(READY_TIMEOUT).await?.success() {
            command.check_alive()?;
        }
        Ok(())
    }
}

/// The backups in `dir`, oldest first.
fn list_backups(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "snapshot"));
    files.sort();
    Ok(files)
}
