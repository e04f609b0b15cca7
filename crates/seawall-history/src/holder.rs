//! Records which installation and generation may add and delete segments.
//!
//! Reads need no such check: an index names only its own segments. The record is a plain write, so two claims can
//! race. The loser notices before its next step, and catalogs are per installation, so neither deletes the other's data.

use scylla::statement::Consistency;
use seawall_store::installation::{Identity, Refusal, Relation};
use serde::de::DeserializeOwned;

use crate::heartbeat::CLAIM;
use crate::{Client, Error};

impl Client {
    /// `None` if the keyspace is unclaimed or does not exist.
    pub async fn holder(&self) -> Result<Option<Identity>, Error> {
        match self.setting("holder").await {
            Err(error @ Error::Rejected(_)) => {
                let has_table = self.schema_names("table").await?.iter().any(|table| table == "settings");
                if has_table { Err(error) } else { Ok(None) }
            }
            holder => holder,
        }
    }

    /// Fails unless `own` is the holder.
    pub async fn check_holder(&self, own: &Identity) -> Result<(), Error> {
        let holder = self.holder().await?.ok_or(Error::Unclaimed)?;
        if holder.relation_to(own) == Relation::Same { Ok(()) } else { Err(self.refusal(own, &holder)) }
    }

    /// Makes `own` the holder and forgets its clones, unless the keyspace is another installation's.
    pub async fn take_over(&self, own: &Identity) -> Result<(), Error> {
        if let Some(holder) = self.holder().await?
            && holder.relation_to(own) == Relation::Foreign
        {
            return Err(self.refusal(own, &holder));
        }

        let random = seawall_net::random::bytes().map_err(|fault| Error::Unavailable(fault.to_string()))?;
        self.put_setting(CLAIM, u64::from_le_bytes(random).to_string()).await?;
        let holder = serde_json::to_string(own).map_err(Error::malformed)?;
        self.put_setting("holder", holder).await?;
        self.check_holder(own).await
    }

    pub(crate) async fn setting<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        let select = format!("SELECT value FROM {} WHERE name = '{name}'", self.table("settings"));
        let rows = self.connection.read::<(String,)>(select, Consistency::LocalQuorum).await?;
        rows.first().map(|(json,)| serde_json::from_str(json).map_err(Error::malformed)).transpose()
    }

    pub(crate) async fn put_setting(&self, name: &str, json: String) -> Result<(), Error> {
        let insert = format!("INSERT INTO {} (name, value) VALUES ('{name}', ?)", self.table("settings"));
        self.connection.write(insert, (json,)).await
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
