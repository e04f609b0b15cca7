//! Graph writes of a single idempotent command.

use seawall_net::resp::Value;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;
use xxhash_rust::xxh3::xxh3_128;

use super::transaction::{End, Write};
use super::{Graph, next_reply, number, unexpected_reply};
use crate::error::FeedError;
use crate::id::Id;

/// The idempotency key of a request. Each step of the request derives its own key from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestKey(u128);

impl RequestKey {
    /// Hashes a client's key, scoped by user and request kind so that equal keys do not collide.
    #[must_use]
    pub fn from_client(user: Option<Id>, kind: &str, key: &[u8]) -> RequestKey {
        let mut bytes = user.map_or(0, Id::get).to_le_bytes().to_vec();
        bytes.extend_from_slice(kind.as_bytes());
        bytes.push(0);
        bytes.extend_from_slice(key);
        RequestKey(xxh3_128(&bytes))
    }

    /// Builds a key from two numbers, for a request without a client key. Internal retries still need one.
    #[must_use]
    pub fn from_parts(high: u64, low: u64) -> RequestKey {
        RequestKey(u128::from(high) << 64 | u128::from(low))
    }

    /// Returns the key in the store's format.
    #[must_use]
    pub fn bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    pub(super) fn step(self, name: &str) -> String {
        format!("feed:{:032x}:{name}", self.0)
    }
}

/// Field names with optional values.
pub(super) type Fields<'a> = &'a [(&'a str, Option<&'a str>)];

impl Graph {
    /// Creates an object, on the shard of `near` if given.
    ///
    /// # Errors
    /// [`FeedError::KeyReused`], or as [`Graph::write`].
    pub async fn add(
        &self,
        kind: &str,
        near: Option<Id>,
        fields: Fields<'_>,
        key: RequestKey,
        deadline: Deadline,
    ) -> Result<Id, FeedError> {
        let id = self.write_one(Write::Add { kind, near, fields }, Some(key), deadline).await?;
        Id::try_from(id).map_err(|_| unexpected_reply())
    }

    /// Sets fields of an object and removes those that are `None`. Returns false if the object does not
    /// exist.
    pub async fn update(&self, id: Id, fields: Fields<'_>, deadline: Deadline) -> Result<bool, FeedError> {
        let (set, unset): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, value)| value.is_some());
        let mut command = Pipeline::new();
        let unsets = if unset.is_empty() { 0 } else { 2 + unset.len() };
        let sets = if set.is_empty() { 0 } else { 1 + 2 * set.len() };
        command.command(2 + unsets + sets).arg("OBJ.UPDATE").number(id.get());
        if !unset.is_empty() {
            command.arg("UNSET").number(unset.len() as u64);
            for (name, _) in unset {
                command.arg(name);
            }
        }
        if !set.is_empty() {
            command.arg("FIELDS");
            for (name, value) in set {
                command.arg(name).arg(value.unwrap_or_default());
            }
        }
        let response = self.write(&command, deadline).await?;
        match response.values().next() {
            Some(Value::Error(message)) if message.starts_with(b"NOTFOUND") => Ok(false),
            _ => next_reply(&mut response.values()).map(|_| true),
        }
    }

    /// Deletes an object. Returns false if it did not exist.
    pub async fn delete(&self, id: Id, deadline: Deadline) -> Result<bool, FeedError> {
        Ok(self.write_one(Write::Delete(id), None, deadline).await? != 0)
    }

    /// Deletes an object, if it exists. The graph then deletes its associations in the background.
    pub(crate) async fn delete_cascading(&self, id: Id, deadline: Deadline) -> Result<(), FeedError> {
        let mut command = Pipeline::new();
        command.command(3).arg("OBJ.DELETE").number(id.get()).arg("CASCADE");
        let response = self.write(&command, deadline).await?;
        number(&mut response.values()).map(drop)
    }

    /// Adds or overwrites an association. Returns true if it is new, or was created by an earlier request
    /// with the same key.
    ///
    /// # Errors
    /// [`FeedError::KeyReused`], or as [`Graph::write`].
    pub async fn link(
        &self,
        from: Id,
        kind: &str,
        to: Id,
        fields: Fields<'_>,
        key: RequestKey,
        deadline: Deadline,
    ) -> Result<bool, FeedError> {
        let link = Write::Link { from: End::Existing(from), kind, to: End::Existing(to), fields };
        Ok(self.write_one(link, Some(key), deadline).await? != 0)
    }

    /// Deletes an association. Returns false if it did not exist.
    pub async fn unlink(&self, from: Id, kind: &str, to: Id, deadline: Deadline) -> Result<bool, FeedError> {
        Ok(self.write_one(Write::Unlink(from, kind, to), None, deadline).await? != 0)
    }

    pub(super) async fn write_one(
        &self,
        write: Write<'_>,
        key: Option<RequestKey>,
        deadline: Deadline,
    ) -> Result<i64, FeedError> {
        let mut command = Pipeline::new();
        write.encode(key, false, &mut command);
        let response = self.write(&command, deadline).await?;
        number(&mut response.values())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_scoped_by_user_kind_and_step() {
        let key_for = |user: u64| RequestKey::from_client(Id::try_from(user).ok(), "post", b"k");
        assert_eq!(key_for(1), key_for(1));
        assert_ne!(key_for(1), key_for(2));
        assert_ne!(key_for(1), RequestKey::from_client(Id::try_from(1_u64).ok(), "follow", b"k"));
        assert_ne!(key_for(1).step("post"), key_for(1).step("authored"));
        assert!(key_for(1).step("interacted_by").len() <= 255);
    }
}
