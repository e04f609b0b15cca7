//! Detects clones of the database, which have the original's identity.
//!
//! A database commits a new random heartbeat regularly, and then publishes it in the keyspace. So one that finds a
//! heartbeat that it never committed has a clone. Neither can tell which is the original, so the finding is recorded for
//! both, until the next take-over.

use seawall_store::installation::Identity;
use serde::{Deserialize, Serialize};

use crate::{Client, Error};

/// Heartbeats that a failover may lose. A database that lacks more counts as a clone.
const LOST_MAX: i64 = 5;
/// The setting that every take-over changes.
pub(crate) const CLAIM: &str = "claim";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Also its write timestamp, so that a late write cannot replace a later heartbeat.
    pub number: i64,
    pub random: u64,
    /// The history of the shard that committed it, which changes when commits may be lost.
    pub history: u64,
    /// When the directory of the SQLite shards was created, in microseconds. Copying the files changes it.
    pub directory: Option<u64>,
    /// Identifies the PostgreSQL database. A logical copy changes it, and a failover does not.
    pub database: Option<i64>,
}

/// What the keyspace's heartbeat is to the database's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Published {
    Current,
    /// The database's is yet to be published.
    Behind,
    /// A failover has lost it. If it is a running clone's after all, that one notices the next.
    Lost,
    ByClone,
}

impl Heartbeat {
    /// `history` is the shard's present one.
    #[must_use]
    pub fn compare(self, published: Option<Heartbeat>, history: u64) -> Published {
        let Some(published) = published else { return Published::Behind };
        if self.directory.zip(published.directory).is_some_and(|(own, other)| own != other)
            || self.database.zip(published.database).is_some_and(|(own, other)| own != other)
        {
            return Published::ByClone;
        }
        match published.number.saturating_sub(self.number) {
            -1 => Published::Behind,
            0 if published.random == self.random => Published::Current,
            1..=LOST_MAX if self.history != history => Published::Lost,
            _ => Published::ByClone,
        }
    }
}

/// A generation's use of the keyspace from one take-over to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim(String);

impl Claim {
    fn setting(&self, name: &str) -> String {
        format!("{name} {}", self.0)
    }
}

impl Client {
    /// `None` unless `own` is the holder.
    pub async fn claim_of(&self, own: &Identity) -> Result<Option<Claim>, Error> {
        match self.check_holder(own).await {
            Err(Error::NotHolder(_) | Error::Unclaimed) => return Ok(None),
            checked => checked?,
        }
        let id: u64 = self.setting(CLAIM).await?.unwrap_or_default();
        Ok(Some(Claim(format!("{} {id}", own.label()))))
    }

    pub async fn heartbeat(&self, claim: &Claim) -> Result<Option<Heartbeat>, Error> {
        self.setting(&claim.setting("heartbeat")).await
    }

    pub async fn publish(&self, claim: &Claim, heartbeat: Heartbeat) -> Result<(), Error> {
        let insert =
            format!("INSERT INTO {} (name, value) VALUES (?, ?) USING TIMESTAMP ?", self.table("settings"));
        let value = serde_json::to_string(&heartbeat).map_err(Error::malformed)?;
        self.connection.write(insert, (claim.setting("heartbeat"), value, heartbeat.number)).await
    }

    pub async fn has_clone(&self, claim: &Claim) -> Result<bool, Error> {
        Ok(self.setting::<bool>(&claim.setting("clone")).await?.is_some())
    }

    pub async fn record_clone(&self, claim: &Claim) -> Result<(), Error> {
        self.put_setting(&claim.setting("clone"), true.to_string()).await
    }
}

#[cfg(test)]
mod tests {
    use super::Published::{Behind, ByClone, Current, Lost};
    use super::*;

    #[test]
    fn only_a_crash_or_a_failover_explains_another_heartbeat() {
        let own = Heartbeat { number: 10, random: 1, history: 0, directory: Some(1), database: Some(1) };
        let other = |number| Some(Heartbeat { number, random: 2, ..own });
        for (published, history, expected) in [
            (None, 0, Behind),
            (other(9), 0, Behind),
            (Some(own), 0, Current),
            (Some(Heartbeat { directory: None, ..own }), 0, Current),
            (Some(Heartbeat { directory: Some(2), ..own }), 0, ByClone),
            (Some(Heartbeat { database: None, ..own }), 0, Current),
            (Some(Heartbeat { database: Some(2), ..own }), 7, ByClone),
            (Some(Heartbeat { database: Some(2), number: 11, ..own }), 7, ByClone),
            (other(8), 0, ByClone),
            (other(10), 0, ByClone),
            // A lost heartbeat that won a tie looks the same as that of a clone which has stopped since.
            (other(10), 7, ByClone),
            (other(11), 0, ByClone),
            (other(15), 7, Lost),
            (other(16), 7, ByClone),
        ] {
            assert_eq!(own.compare(published, history), expected, "{published:?} in history {history}");
        }
    }
}
