//! Checks that an acknowledged write is on disk. By default both engines sync only every 10 s, so a power failure
//! could lose segments whose rows have left SQL.

use std::sync::Arc;

use scylla::cluster::Node;
use scylla::statement::Consistency;

use crate::{Client, Error};

/// Cassandra's and ScyllaDB's table of a node's settings, with the modes that sync before they acknowledge. ScyllaDB's
/// values are JSON.
const SETTINGS: [(&str, &[&str]); 2] =
    [("system_views.settings", &["batch", "group"]), ("system.config", &["\"batch\""])];

impl Client {
    /// Checks the keyspace and every local node that responds. At least one must.
    pub async fn check_durability(&self) -> Result<(), Error> {
        let keyspace = &self.keyspace;
        let select =
            format!("SELECT durable_writes FROM system_schema.keyspaces WHERE keyspace_name = '{keyspace}'");
        if self.connection.read::<(bool,)>(select, Consistency::LocalOne).await?.contains(&(false,)) {
            return Err(refusal(&format!("keyspace {keyspace} has durable_writes = false; set it to true")));
        }

        let mut result =
            Err(Error::Unavailable("no node of the history tier reports its settings".to_owned()));
        for node in self.connection.connected_local_nodes().await? {
            match self.check_commit_log(&node).await {
                Ok(()) => result = Ok(()),
                Err(Error::Unavailable(_)) => {}
                Err(error) => return Err(error),
            }
        }
        result
    }

    async fn check_commit_log(&self, node: &Arc<Node>) -> Result<(), Error> {
        let address = node.address.ip();
        let mut causes = Vec::new();
        for (table, durable_modes) in SETTINGS {
            let select = format!("SELECT value FROM {table} WHERE name = 'commitlog_sync'");
            match self.connection.read_text_from(node, select).await {
                Ok(mode) if durable_modes.contains(&mode.as_str()) => return Ok(()),
                Ok(mode) => {
                    return Err(refusal(&format!(
                        "node {address} has commitlog_sync = {mode}; set it to batch"
                    )));
                }
                Err(Error::Rejected(cause) | Error::Malformed(cause)) => {
                    causes.push(format!("{table}: {cause}"))
                }
                Err(error) => return Err(error),
            }
        }
        let causes = causes.join("; ");
        Err(refusal(&format!(
            "cannot read commitlog_sync of node {address}; grant SELECT on its table ({causes})"
        )))
    }
}

fn refusal(cause: &str) -> Error {
    Error::Config(format!("messages stay in SQL, since a power failure could lose them: {cause}"))
}
