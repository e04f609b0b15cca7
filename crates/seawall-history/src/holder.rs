//! Records which installation and generation may add and delete segments.
//!
//! Reads need no such check: an index names only its own segments. The record is a plain write, so two claims can
//! race. The loser notices before its next step, and catalogs are per installation, so neither deletes the other's data.

use scylla::statement::Consistency;
use seawall_store::installation::{Identity, Refusal, Relation};

use crate::{Client, Error};

impl Client {
    /// `None` if the keyspace is unclaimed or does not exist.
    pub async fn holder(&self) -> Result<Option<Identity>, Error> {
        let select = format!("SELECT value FROM {} WHERE name = 'holder'", self.table("settings"));
        let rows = match self.connection.read::<(String,)>(select, Consistency::LocalQuorum).await {
            Err(error @ Error::Rejected(_)) => {
                let has_table = self.schema_names("table").await?.iter().any(|table| table == "settings");
                return if has_table { Err(error) } else { Ok(None) };
            }
            rows => rows?,
        };
        rows.first().map(|(holder,)| serde_json::from_str(holder).map_err(Error::malformed)).transpose()
    }

    /// Fails unless `own` is the holder.
    pub async fn check_holder(&self, own: &Identity) -> Result<(), Error> {
        let holder = self.holder().await?.ok_or(Error::Unclaimed)?;
        if holder.relation_to(own) == Relation::Same { Ok(()) } else { Err(self.refusal(own, &holder)) }
    }

    /// Makes `own` the holder, unless the keyspace is another installation's.
    pub async fn take_over(&self, own: &Identity) -> Result<(), Error> {
        if let Some(holder) = self.holder().await?
            && holder.relation_to(own) == Relation::Foreign
        {
            return Err(self.refusal(own, &holder));
        }

        let insert = format!("INSERT INTO {} (name, value) VALUES ('holder', ?)", self.table("settings"));
        let value = serde_json::to_string(own).map_err(Error::malformed)?;
        self.connection.write(insert, (value,)).await?;
        self.check_holder(own).await
    }

    fn refusal(&self, own: &Identity, holder: &Identity) -> Error {
        let remedy = if holder.relation_to(own) == Relation::Foreign {
            "choose another chat.history.keyspace"
        } else {
            "if that one is gone for good, run `seawall history restore --take-over`"
        };
        Refusal::new("the chat database", own, format!("keyspace {}", self.keyspace), holder, remedy).into()
    }
}
