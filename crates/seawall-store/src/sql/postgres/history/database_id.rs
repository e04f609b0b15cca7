//! Tells a database from its logical copies.

use std::time::Duration;

use super::record::{LINEAGE, Lineage};
use crate::{Shard, Sql, StorageError};

const READ: Sql = Sql { name: "read the shard's lineage", text: "SELECT value FROM sw_meta WHERE name = $1" };

impl Shard {
    /// Identifies the shard's PostgreSQL cluster and database; `None` on SQLite. A restart, a failover and a physical
    /// copy keep it. On a server that hides its system identifier, only the database's OID counts.
    pub async fn database_id(&self, limit: Duration) -> Result<Option<i64>, StorageError> {
        if self.is_local() {
            return Ok(None);
        }

        let rows = self.query(&READ, vec![LINEAGE.into()], limit).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let hash =
            |lineage: Lineage| crate::hk(&[lineage.system, lineage.database].map(i64::to_le_bytes).concat());
        Ok(Lineage::parse(row.text(0)?).map(hash))
    }
}
