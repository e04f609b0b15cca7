//! Which process serves: one row on the first database, changed only by who has seen what stands there.

use seawall_cluster::election::Lease;
use seawall_policy::Wall;
use seawall_store::Sql;

use super::{Storage, Trouble, any, batch, one, read_shard};

const FIND: Sql =
    Sql { name: "the lease", text: "SELECT holder, address, renewed_at FROM feed_lease WHERE hk = $1" };
const FIRST: Sql = Sql {
    name: "the first lease",
    text: "INSERT INTO feed_lease (hk, holder, address, renewed_at) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk) DO NOTHING",
};
const TAKE: Sql = Sql {
    name: "take the lease",
    text: "UPDATE feed_lease SET holder = $2, address = $3, renewed_at = $4
           WHERE hk = $1 AND holder = $5 AND renewed_at = $6",
};
const RELEASE: Sql =
    Sql { name: "release the lease", text: "DELETE FROM feed_lease WHERE hk = $1 AND holder = $2" };

impl Storage {
    /// The lease as it stands.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn lease(&self) -> Result<Option<Lease>, Trouble> {
        let first = self.shards.get(0);
        let rows = read_shard(first, &FIND, vec![first.hk_min().into()]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let (holder, address) = (row.text(0)?.to_owned(), row.text(1)?.to_owned());
        Ok(Some(Lease { holder, address, key: String::new(), renewed_at: Wall(row.int(2)?) }))
    }

    /// Takes or renews the lease if what stands there is still `seen`. False: somebody else was first.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn lease_take(&self, new: &Lease, seen: Option<&Lease>) -> Result<bool, Trouble> {
        let hk = self.shards.get(0).hk_min();
        let mut args =
            vec![hk.into(), new.holder.as_str().into(), new.address.as_str().into(), new.renewed_at.0.into()];
        let op = match seen {
            None => one(&FIRST, args),
            Some(seen) => {
                args.extend([seen.holder.as_str().into(), seen.renewed_at.0.into()]);
                one(&TAKE, args)
            }
        };
        match self.write(batch(hk, None, vec![op]), self.soon()).await {
            Ok(_) => Ok(true),
            // A second try after an unknown first one meets its own work.
            Err(Trouble::Conflict) => Ok(self.lease().await?.as_ref() == Some(new)),
            Err(trouble) => Err(trouble),
        }
    }

    /// Gives the lease back, if it is still `holder`'s.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn lease_release(&self, holder: &str) -> Result<(), Trouble> {
        let hk = self.shards.get(0).hk_min();
        let release = any(&RELEASE, vec![hk.into(), holder.into()]);
        self.write(batch(hk, None, vec![release]), self.soon()).await.map(|_| ())
    }
}
