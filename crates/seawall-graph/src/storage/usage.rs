//! Finds the types that have stored rows. No index covers them, so these statements scan their
//! tables. They run only for a schema change that drops or redefines something, and hit the read timeout on a
//! large graph. `hk` is the shard-key hash.

use seawall_store::Sql;

use super::rows::int;
use super::{Storage, StorageError};
use crate::schema::TypesInUse;

/// A deleted object keeps a row without data, which no schema can misread.
const OBJECT_TYPES: Sql = Sql {
    name: "object types in use",
    text: "SELECT DISTINCT otype FROM graph_objects WHERE hk >= $1 AND data IS NOT NULL",
};
/// An intent counts, because repair turns it into associations.
const ASSOC_TYPES: Sql = Sql {
    name: "association types in use",
    text: "SELECT atype FROM graph_lists WHERE hk >= $1 AND count > 0
           UNION SELECT atype FROM graph_intents WHERE hk >= $1
           UNION SELECT to_atype FROM graph_intents WHERE hk >= $1 AND to_atype IS NOT NULL",
};

impl Storage {
    /// The types that have rows on any shard.
    pub async fn types_in_use(&self) -> Result<TypesInUse, StorageError> {
        let mut in_use = TypesInUse::default();
        for shard in self.set.iter() {
            for (sql, numbers) in
                [(&OBJECT_TYPES, &mut in_use.objects), (&ASSOC_TYPES, &mut in_use.associations)]
            {
                for row in self.read(shard, sql, vec![shard.hk_min().into()]).await?.rows {
                    numbers.insert(int(&row, 0)?);
                }
            }
        }
        Ok(in_use)
    }
}
