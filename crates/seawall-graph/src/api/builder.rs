//! Collects a transaction's operations for both APIs. New objects get their ids here, so that later operations can
//! refer to them.

use crate::call::{GraphError, Idempotency, Placement, Version, Write};
use crate::id::{Id, LogicalShard};
use crate::leader::Upstream;
use crate::transaction::{OPERATIONS_MAX, Operation, References, Transaction, Update, Values};

pub(super) struct Builder<'a> {
    upstream: &'a Upstream,
    default_shard: LogicalShard,
    pub(super) references: References,
    pub(super) transaction: Transaction,
}

impl<'a> Builder<'a> {
    pub(super) fn new(upstream: &'a Upstream, key: Option<Idempotency>) -> Builder<'a> {
        Builder {
            upstream,
            default_shard: upstream.default_shard(key.as_ref()),
            references: References::default(),
            transaction: Transaction { ops: Vec::new(), key },
        }
    }

    /// Adds an operation of the client's command at `position`, from 1.
    pub(super) fn push(&mut self, position: usize, mut operation: Operation) -> Result<(), GraphError> {
        if self.transaction.ops.len() == OPERATIONS_MAX {
            return Err(GraphError::Invalid(format!(
                "a transaction takes at most {OPERATIONS_MAX} operations"
            )));
        }

        if let Operation::Write(Write::ObjectAdd { placement, .. }) = &mut operation {
            let id = match *placement {
                Placement::Anywhere => self.upstream.new_id(self.default_shard),
                Placement::Near(near) => self.upstream.new_id(near.shard()),
                Placement::Exactly(id) => id,
            };
            *placement = Placement::Exactly(id);
            self.references.insert(position, id);
        }
        self.transaction.ops.push(operation);
        Ok(())
    }

    pub(super) fn update(
        &self,
        id: Id,
        set: Values,
        unset: Vec<Vec<u8>>,
        if_version: Option<Version>,
    ) -> Operation {
        Operation::Update(Update { id, references: self.references.used_by(&set), set, unset, if_version })
    }
}
