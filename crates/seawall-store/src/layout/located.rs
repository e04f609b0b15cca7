//! Where the shards of a set were found.

use super::Layout;
use crate::installation;
use crate::sql::location::ShardLocation;

/// A set whose shards exist and are migrated.
pub(crate) struct Located {
    pub(crate) layout: Layout,
    pub(crate) locations: Vec<ShardLocation>,
    pub(crate) identity: Option<installation::Identity>,
}
