//! Atomic writes, by `MULTI` and `EXEC`.
//!
//! During a rolling upgrade the graph may refuse a transaction, or the request may be the retry of one that an earlier
//! release began as single commands. The writes are then sent one by one, with the keys that such a release uses.
//! A graph process that has just started also refuses while it cannot learn the release of a silent member.

use seawall_net::resp::Replies;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::connections::RequestClass;
use super::write::Fields;
use super::{Graph, RequestKey, array, next_reply, number, unexpected_reply};
use crate::error::{FeedError, after_write};
use crate::id::Id;

/// One end of an association.
#[derive(Debug, Clone, Copy)]
pub(crate) enum End {
    Existing(Id),
    /// The object that the transaction's first write adds.
    Added,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Write<'a> {
    Add {
        kind: &'a str,
        near: Option<Id>,
        fields: Fields<'a>,
    },
    Delete(Id),
    /// In a transaction, an existing association is left as it is.
    Link {
        from: End,
        kind: &'a str,
        to: End,
        fields: Fields<'a>,
    },
    Unlink(Id, &'a str, Id),
}

impl From<Id> for End {
    fn from(id: Id) -> End {
        End::Existing(id)
    }
}

impl End {
    fn argument(self) -> String {
        match self {
            End::Existing(id) => id.to_string(),
            End::Added => "$1".to_owned(),
        }
    }

    fn resolve(self, added: Id) -> End {
        if matches!(self, End::Added) { End::Existing(added) } else { self }
    }
}

impl<'a> Write<'a> {
    pub(crate) fn link(from: impl Into<End>, kind: &'a str, to: impl Into<End>) -> Write<'a> {
        Write::Link { from: from.into(), kind, to: to.into(), fields: &[] }
    }

    pub(super) fn encode(self, key: Option<RequestKey>, is_in_transaction: bool, pipeline: &mut Pipeline) {
        let mut words: Vec<String> = match self {
            Write::Add { kind, near: None, .. } => vec!["OBJ.ADD".into(), kind.into()],
            Write::Add { kind, near: Some(near), .. } => {
                vec!["OBJ.ADD".into(), kind.into(), "NEAR".into(), near.to_string()]
            }
            Write::Delete(id) => vec!["OBJ.DELETE".into(), id.to_string()],
            Write::Link { from, kind, to, .. } => {
                vec!["ASSOC.ADD".into(), from.argument(), kind.into(), to.argument()]
            }
            Write::Unlink(from, kind, to) => {
                vec!["ASSOC.DELETE".into(), from.to_string(), kind.into(), to.to_string()]
            }
        };
        if is_in_transaction && matches!(self, Write::Link { .. }) {
            words.push("NX".to_owned());
        }

        if let Write::Add { kind, fields, .. } | Write::Link { kind, fields, .. } = self {
            if let Some(key) = key {
                words.extend(["KEY".to_owned(), key.step(kind)]);
            }
            let present: Vec<[&str; 2]> =
                fields.iter().filter_map(|(name, value)| Some([*name, (*value)?])).collect();
            if !present.is_empty() {
                words.push("FIELDS".to_owned());
                words.extend(present.into_iter().flatten().map(str::to_owned));
            }
        }

        pipeline.command(words.len());
        for word in words {
            pipeline.arg(word);
        }
    }
}

impl Graph {
    /// Commits all writes or none, and returns the reply to the first.
    ///
    /// # Errors
    /// [`FeedError::KeyReused`], or as [`Graph::write`].
    pub(crate) async fn transact(
        &self,
        writes: &[Write<'_>],
        key: Option<RequestKey>,
        deadline: Deadline,
    ) -> Result<i64, FeedError> {
        let mut block = Pipeline::new();
        block.command(1).arg("MULTI");
        for write in writes {
            write.encode(key, true, &mut block);
        }
        block.command(1).arg("EXEC");

        let response = self.send_with_retry(RequestClass::Write, block.len(), &block, deadline).await?;
        let result = first_result(&mut response.values(), writes.len());
        match result {
            // If the key really was reused, the first write fails in the same way.
            Err(FeedError::KeyReused) => Box::pin(self.write_in_order(writes, key, deadline)).await,
            Err(FeedError::Upgrading) => match Box::pin(self.write_in_order(writes, key, deadline)).await {
                // An earlier attempt may have committed as a transaction, and only a transaction can replay that.
                Err(FeedError::KeyReused) => Err(FeedError::OutcomeUnknown),
                result => result,
            },
            result => result,
        }
    }

    /// Creates an object together with the association that lists it.
    pub(crate) async fn add_linked(
        &self,
        add: Write<'_>,
        link: Write<'_>,
        key: RequestKey,
        deadline: Deadline,
    ) -> Result<Id, FeedError> {
        let id = self.transact(&[add, link], Some(key), deadline).await?;
        Id::try_from(id).map_err(|_| unexpected_reply())
    }

    /// Like [`Graph::link`], but an existing association keeps its time. With a new one it would pass a reader's cursor.
    pub(crate) async fn link_once(
        &self,
        from: Id,
        kind: &str,
        to: Id,
        fields: Fields<'_>,
        key: RequestKey,
        deadline: Deadline,
    ) -> Result<bool, FeedError> {
        let link = Write::Link { from: from.into(), kind, to: to.into(), fields };
        Ok(self.transact(&[link], Some(key), deadline).await? != 0)
    }

    async fn write_in_order(
        &self,
        writes: &[Write<'_>],
        key: Option<RequestKey>,
        deadline: Deadline,
    ) -> Result<i64, FeedError> {
        let (first, rest) = writes.split_first().ok_or_else(unexpected_reply)?;
        let reply = self.write_one(*first, key, deadline).await?;

        for write in rest {
            let write = match (*write, Id::try_from(reply)) {
                (Write::Link { from, kind, to, fields }, Ok(added)) => {
                    Write::Link { from: from.resolve(added), kind, to: to.resolve(added), fields }
                }
                (write, _) => write,
            };
            after_write(self.write_one(write, key, deadline).await)?;
        }
        Ok(reply)
    }
}

/// Decodes the replies to `MULTI`, to `writes` commands and to `EXEC`.
fn first_result(replies: &mut Replies<'_>, writes: usize) -> Result<i64, FeedError> {
    for _ in 0..=writes {
        next_reply(replies)?;
    }
    array(replies)?;
    number(replies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn graph_without_transactions_is_recognised() {
        for replies in [
            "-ERR unknown command 'MULTI'\r\n:5\r\n-ERR unknown command 'EXEC'\r\n",
            "+OK\r\n-ERR transactions are not supported, so this command was not run\r\n-EXECABORT\r\n",
            "+OK\r\n+QUEUED\r\n-TRYAGAIN this request needs every graph process to be upgraded, but\r\n",
        ] {
            let mut values = Replies::new(replies.as_bytes());
            assert!(crate::graph::find_transient_error(values.clone(), usize::MAX, 3).is_none(), "{replies}");
            assert_eq!(first_result(&mut values, 1), Err(FeedError::Upgrading), "{replies}");
        }
    }
}
