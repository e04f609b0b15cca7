//! Purges files that still exist from the CDNs, because they are no longer public.

use seawall_store::Sql;
use seawall_store::limits::BATCH_OPS_MAX;
use seawall_store::outbox::Outbox;

use crate::table::{parse_file, read};
use crate::{Error, Media, Owner};

const FILES_PER_READ: i64 = 250;

const OF_OWNER: Sql = Sql {
    name: "a page of an owner's files",
    text: "SELECT file, id FROM media_files WHERE hk = $1 AND owner = $2 AND id > $3 AND state = 0 ORDER BY id LIMIT $4",
};

impl Media {
    /// Queues a purge of each of an owner's files. `outbox` must deliver through [`Media::purges`].
    pub async fn purge_owner(&self, outbox: &Outbox, owner: Owner) -> Result<(), Error> {
        if self.purges.is_empty() {
            return Ok(());
        }

        let mut after = String::new();
        loop {
            let args = vec![owner.hk.into(), owner.id.into(), after.as_str().into(), FILES_PER_READ.into()];
            let rows = read(self.table.shards.of(owner.hk), &OF_OWNER, args).await?;
            if rows.is_empty() {
                return Ok(());
            }

            let mut ops = Vec::new();
            for row in rows.iter() {
                let purge = self.purges.enqueue(outbox, owner.hk, &parse_file(row)?);
                if !ops.is_empty() && ops.len() + purge.len() > BATCH_OPS_MAX {
                    break;
                }
                ops.extend(purge);
                after = row.text(1)?.to_owned();
            }
            self.table.write(owner.hk, ops).await?.then_some(()).ok_or(Error::Busy)?;
        }
    }
}
