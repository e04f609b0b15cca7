//! Decides whether an item that Consul does not list has been deleted there.
//!
//! Consul shortens a list to what the token may read, and older versions do not say so. A Consul that has lost its
//! data also responds with 200. So a list counts only if the same cluster showed the same unrestricted token before
//! and after it.

use super::consul::Visibility;
use super::{Consul, Import};
use crate::exit::Failure;

impl Import<'_> {
    /// Call it before a pass reads anything.
    pub(super) async fn check_source(&mut self, consul: &Consul) -> Result<(), Failure> {
        self.visibility = self.inspect(consul).await?;
        if self.visibility == Visibility::Partial {
            let reason =
                "Consul may hide items from its token; use one that has only the policy global-management";
            self.report.problem("all", "deletions", reason)?;
        }
        Ok(())
    }

    /// Call it after reading the list that lacks an item.
    pub(super) async fn may_delete(&mut self, consul: &Consul) -> Result<bool, Failure> {
        if self.visibility == Visibility::Partial || self.report.is_filtered {
            return Ok(false);
        }
        if self.inspect(consul).await? != self.visibility {
            return Err(Failure::Failed("Consul's token changed during the import".to_owned()));
        }
        Ok(true)
    }

    async fn inspect(&mut self, consul: &Consul) -> Result<Visibility, Failure> {
        let visibility = consul.visibility().await?;
        if visibility == Visibility::Partial {
            return Ok(visibility);
        }

        let identity = consul.identity().await?;
        if !identity.continues(self.ledger.source()) {
            let message = "this is another Consul than before, or it has lost its data; check --from and --dc, \
                           or use a new --state directory";
            return Err(Failure::Failed(message.to_owned()));
        }
        self.ledger.set_source(identity);
        Ok(visibility)
    }
}
