//! Follows a change stream, reading from the database only the payloads that the follower needs, and decoding none.

use seawall_store::{Position, SelectiveReader, Shard};

use super::{Change, ChangeStreamError, READ_TIMEOUT, Storage, StorageError, Summary, parse_event};

/// An entry of a shard's change stream, as stored, with or without its payload.
#[derive(Debug, Clone)]
pub struct EncodedChange(seawall_store::Change);

impl EncodedChange {
    #[must_use]
    pub fn position(&self) -> Position {
        self.0.at
    }

    #[must_use]
    pub fn summary(&self) -> Summary<'_> {
        Summary::of(&self.0.event)
    }

    /// It does if it was needed when it was read.
    #[must_use]
    pub fn has_payload(&self) -> bool {
        self.0.has_body
    }

    /// The payload of an entry that holds imported messages.
    pub(crate) fn imported_messages(&self) -> serde_json::Result<Vec<crate::model::Message>> {
        serde_json::from_slice(&self.0.event.body)
    }

    /// See [`parse_event`]. Fails without the payload.
    pub fn decode(&self) -> Result<Option<Change>, StorageError> {
        parse_event(&self.0.event)
    }
}

/// One follower's reader of a shard.
pub struct ChangeReader {
    shard: Shard,
    reader: SelectiveReader,
}

impl ChangeReader {
    /// See [`SelectiveReader::with_prefetch`].
    pub(crate) fn with_prefetch(self) -> ChangeReader {
        ChangeReader { shard: self.shard, reader: self.reader.with_prefetch() }
    }

    /// The next changes after `from` in commit order, and the position to continue from.
    ///
    /// # Errors
    /// [`ChangeStreamError::TooOld`] if some were already deleted.
    pub async fn read(
        &mut self,
        from: Position,
        is_needed: &(dyn Fn(Summary<'_>) -> bool + Sync),
    ) -> Result<(Vec<EncodedChange>, Position), ChangeStreamError> {
        let needs = |topic: &str, key: &[u8]| is_needed(Summary { topic, key });
        let read = self.reader.read(from, &needs);
        let page = self.shard.timeout(READ_TIMEOUT, read).await.map_err(|_| StorageError::Busy)??;
        Ok((page.changes.into_iter().map(EncodedChange).collect(), page.through))
    }
}

impl Storage {
    #[must_use]
    pub fn change_reader(&self, shard: u32) -> ChangeReader {
        let shard = self.shards.get(shard);
        ChangeReader { shard: shard.clone(), reader: SelectiveReader::new(shard) }
    }

    /// Reads the payloads of some of a shard's changes, in commit order: at least that of the first.
    ///
    /// # Errors
    /// [`ChangeStreamError::TooOld`] if the first was already deleted.
    pub async fn read_payloads(
        &self,
        shard: u32,
        changes: Vec<&mut EncodedChange>,
    ) -> Result<(), ChangeStreamError> {
        let mut changes = Vec::from_iter(changes.into_iter().map(|change| &mut change.0));
        let shard = self.shards.get(shard);
        let read = shard.read_bodies(&mut changes);
        Ok(shard.timeout(READ_TIMEOUT, read).await.map_err(|_| StorageError::Busy)??)
    }
}
