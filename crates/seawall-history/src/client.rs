//! The keyspace's tables, and the reads and writes of segments.
//!
//! A read names one row by its full key, so it meets no empty bucket and no tombstone.

use std::collections::HashMap;

use bytes::Bytes;
use scylla::statement::Consistency;
use seawall_store::installation::Identity;

use crate::connection::Connection;
use crate::{Config, Error, NodeStatus, Segment, Unused};

/// Each table with its definition.
const TABLES: [(&str, &str); 3] = [
    ("segments", "channel bigint, bucket bigint, id bigint, body blob, PRIMARY KEY ((channel, bucket), id)"),
    (
        "catalog",
        "installation text, slot int, id bigint, segment text, unused_since bigint, unused_period int,
         PRIMARY KEY ((installation, slot), id)",
    ),
    ("settings", "name text PRIMARY KEY, value text"),
];

/// A client of one keyspace.
pub struct Client {
    pub(crate) connection: Connection,
    pub(crate) keyspace: String,
    replication_factor: u32,
}

impl Client {
    /// Reads the files that `config` names. The client connects when it is first used.
    pub fn new(config: &Config) -> Result<Client, Error> {
        if let Some(problem) = config.check().pop() {
            return Err(Error::Config(problem));
        }
        Ok(Client {
            connection: Connection::new(config)?,
            keyspace: config.keyspace.clone(),
            replication_factor: config.replication_factor,
        })
    }

    /// Connects now, unless it has before.
    pub async fn connect(&self) -> Result<(), Error> {
        self.connection.session().await.map(drop)
    }

    /// Empty until the client has connected.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeStatus> {
        self.connection.nodes()
    }

    /// The keyspace's replication factor in `datacenter`, or 0 if it has none there.
    pub async fn replicas(&self, datacenter: &str) -> Result<u32, Error> {
        let select = format!(
            "SELECT replication FROM system_schema.keyspaces WHERE keyspace_name = '{}'",
            self.keyspace
        );
        let rows = self.connection.read::<(HashMap<String, String>,)>(select, Consistency::LocalOne).await?;
        let factor =
            rows.first().and_then(|(options,)| options.get(datacenter).or(options.get("replication_factor")));
        Ok(factor.and_then(|text| text.parse().ok()).unwrap_or(0))
    }

    /// Creates the keyspace and the tables that are missing. It looks first, because even `IF NOT EXISTS` needs the
    /// permission to create. Only one process may call it at a time.
    pub async fn create_schema(&self) -> Result<(), Error> {
        if self.schema_names("keyspace").await?.is_empty() {
            self.check_node_count()?;
            let create = format!(
                "CREATE KEYSPACE IF NOT EXISTS \"{}\"
                 WITH replication = {{'class': 'NetworkTopologyStrategy', 'replication_factor': {}}}",
                self.keyspace, self.replication_factor
            );
            self.connection.change_schema(create).await?;
        }

        let existing = self.schema_names("table").await?;
        for (name, definition) in TABLES {
            if !existing.iter().any(|table| table == name) {
                let create = format!("CREATE TABLE IF NOT EXISTS {} ({definition})", self.table(name));
                self.connection.change_schema(create).await?;
            }
        }
        Ok(())
    }

    /// Only a read of all replicas shows that a segment is lost. And a keyspace keeps its replication, so correcting the
    /// setting afterwards would not help.
    fn check_node_count(&self) -> Result<(), Error> {
        let factor = self.replication_factor;
        let nodes = self.connection.local_node_count();
        if nodes >= factor as usize {
            return Ok(());
        }
        Err(Error::Config(format!(
            "chat.history.replication_factor is {factor}, but the datacenter's number of nodes is {nodes}; add nodes or \
             lower it"
        )))
    }

    /// A segment's body, checked against its checksum.
    pub async fn get(&self, segment: &Segment) -> Result<Bytes, Error> {
        // Another datacenter may have written it a moment ago. So it is missing only if no replica has it.
        for consistency in [Consistency::LocalQuorum, Consistency::All] {
            match self.read_body(segment, consistency).await? {
                Some(body) if segment.matches(&body) => return Ok(body.into()),
                Some(_) => return Err(Error::Corrupt(segment.name())),
                None => {}
            }
        }
        Err(Error::Missing(segment.name()))
    }

    /// Stores a new segment on a local quorum. Its version is the write timestamp, which is below that of any
    /// deletion, so a late replay cannot bring it back.
    pub async fn put(&self, owner: &Identity, segment: &Segment, body: &[u8]) -> Result<(), Error> {
        self.announce(owner, segment, body).await?;

        let insert = format!("{} USING TIMESTAMP ?", self.insert());
        self.connection
            .write(insert, (segment.channel, segment.bucket, segment.id, body, segment.version))
            .await
    }

    /// Stores a segment again, also if it was deleted or is corrupt, and reads it back.
    pub async fn restore(&self, owner: &Identity, segment: &Segment, body: &[u8]) -> Result<(), Error> {
        self.announce(owner, segment, body).await?;

        self.connection.write(self.insert(), (segment.channel, segment.bucket, segment.id, body)).await?;
        self.get(segment).await.map(drop)
    }

    /// Stores a `body` that [`Client::get`] has returned again, unless a read of all replicas returns it too. Returns
    /// whether it wrote.
    ///
    /// A deletion may have reached only a replica that `get` did not ask, and its tombstone would spread later. The
    /// write has the present time, so it outranks that tombstone, but not a later one.
    pub async fn restore_unless_confirmed(
        &self,
        owner: &Identity,
        segment: &Segment,
        body: &[u8],
    ) -> Result<bool, Error> {
        // A replica that does not respond may have a tombstone.
        let found = self.read_body(segment, Consistency::All).await.ok().flatten();
        if found.as_deref() == Some(body) {
            return Ok(false);
        }
        self.restore(owner, segment, body).await?;
        Ok(true)
    }

    /// Deletes a segment. Its catalog entry goes last, since nothing else leads to it.
    pub async fn delete(&self, owner: &Identity, segment: &Segment) -> Result<(), Error> {
        let delete = format!("DELETE FROM {} WHERE {}", self.table("segments"), key(segment));
        self.connection.write(delete, ()).await?;
        self.unlist(owner, segment).await
    }

    async fn read_body(&self, segment: &Segment, consistency: Consistency) -> Result<Option<Vec<u8>>, Error> {
        let select = format!("SELECT body FROM {} WHERE {}", self.table("segments"), key(segment));
        let mut rows = self.connection.read::<(Option<Vec<u8>>,)>(select, consistency).await?;
        Ok(rows.pop().and_then(|(body,)| body))
    }

    /// Lists a segment before it is written, so that no crash leaves one that the collector cannot find.
    async fn announce(&self, owner: &Identity, segment: &Segment, body: &[u8]) -> Result<(), Error> {
        if !segment.matches(body) {
            return Err(Error::Corrupt(segment.name()));
        }
        self.mark(owner, segment, Unused::default()).await
    }

    /// The keyspace's own name, or those of its tables, by `kind`.
    pub(crate) async fn schema_names(&self, kind: &str) -> Result<Vec<String>, Error> {
        let select = format!(
            "SELECT {kind}_name FROM system_schema.{kind}s WHERE keyspace_name = '{}'",
            self.keyspace
        );
        let rows = self.connection.read::<(String,)>(select, Consistency::LocalOne).await?;
        Ok(rows.into_iter().map(|(name,)| name).collect())
    }

    pub(crate) fn table(&self, name: &str) -> String {
        format!("\"{}\".{name}", self.keyspace)
    }

    fn insert(&self) -> String {
        format!("INSERT INTO {} (channel, bucket, id, body) VALUES (?, ?, ?, ?)", self.table("segments"))
    }
}

fn key(segment: &Segment) -> String {
    format!("channel = {} AND bucket = {} AND id = {}", segment.channel, segment.bucket, segment.id)
}
