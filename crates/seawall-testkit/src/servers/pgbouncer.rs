//! Starts Debian's PgBouncer in transaction mode, in front of a test cluster.

use super::postgres::{Cluster, USER, as_user, owned_temp_dir};
use super::program::Program;
use super::{Server, free_address, write};
use crate::ServerError;

const PGBOUNCER: Program = Program { name: "pgbouncer" };

/// A running PgBouncer. Dropping it stops it.
#[derive(Debug)]
pub struct PgBouncer(Server);

impl PgBouncer {
    /// Serves every database of `cluster`, with `name = value` settings on top of the defaults.
    ///
    /// Server connections are used in turn, so that a client that relies on session state fails.
    pub async fn start(cluster: &Cluster, settings: &[&str]) -> Result<PgBouncer, ServerError> {
        let (dir, user) = owned_temp_dir()?;
        let address = free_address()?;
        let (config, users) = (dir.path().join("pgbouncer.ini"), dir.path().join("users.txt"));
        write(&users, &format!("\"{USER}\" \"\"\n"))?;
        let text = format!(
            "[databases]\n* = host=127.0.0.1 port={}\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\n\
             auth_type = trust\nauth_file = {}\npool_mode = transaction\nserver_round_robin = 1\n{}\n",
            cluster.address().port(),
            address.port(),
            users.display(),
            settings.join("\n"),
        );
        write(&config, &text)?;
        let command = as_user(user, (PGBOUNCER.find()?, vec![config.into()]))?;
        Server::start_listening("pgbouncer", command, dir, address, &[address]).await.map(PgBouncer)
    }

    /// The connection URL of a database.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("postgres://{USER}@{}/{database}", self.0.address())
    }
}
