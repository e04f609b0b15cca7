//! The key that signs attachments' URLs. It is a row, so all processes share it and backups include it.
//!
//! Losing it costs little: the URLs that were handed out end, and each message gets new ones when it is read.

use seawall_store::{Batch, Op, Sql};

use super::{Storage, StorageError};
use crate::attachments::{self, Signer};
use crate::model::Message;

const KEY_HK: i64 = i64::MIN;

const KEY: Sql = Sql {
    name: "the attachments' signing key",
    text: "SELECT value FROM chat_settings WHERE hk = $1 AND name = 'attachments'",
};
const KEY_PUT: Sql = Sql {
    name: "put the attachments' signing key",
    text: "INSERT INTO chat_settings (hk, name, value) VALUES ($1, 'attachments', $2) ON CONFLICT (hk, name) DO NOTHING",
};

impl Storage {
    /// The signer, if a key has been created. Once it is found, it stays in memory.
    pub(crate) async fn existing_signer(&self) -> Result<Option<&Signer>, StorageError> {
        if self.signer.get().is_none()
            && let Some(row) = self.read(&KEY, KEY_HK, Vec::new()).await?.rows.first()
        {
            let secret = row.text(0)?;
            self.signer.get_or_init(|| Signer::new(secret));
        }
        Ok(self.signer.get())
    }

    /// The first process that needs a key creates it.
    pub(crate) async fn signer(&self) -> Result<&Signer, StorageError> {
        if let Some(signer) = self.existing_signer().await? {
            return Ok(signer);
        }

        let secret =
            seawall_net::random::hex_id().map_err(|fault| StorageError::Failed(fault.to_string()))?;
        let put = Op::any(&KEY_PUT, vec![KEY_HK.into(), secret.into()]);
        self.write_resolved(Batch::new(KEY_HK, vec![put])).await?;
        self.existing_signer().await?.ok_or(StorageError::Busy)
    }

    /// Gives a message that was read from the store fresh URLs.
    pub(super) async fn sign_urls(&self, message: &mut Message) -> Result<(), StorageError> {
        if attachments::has_signatures(message) {
            attachments::renew_signatures(message, Box::pin(self.signer()).await?, self.now());
        }
        Ok(())
    }

    /// The same for cached messages. If they have signatures, reading them has loaded the key.
    pub(super) fn with_fresh_urls(&self, mut messages: Vec<Message>) -> Vec<Message> {
        if let Some(signer) = self.signer.get() {
            let now = self.now();
            messages.iter_mut().for_each(|message| attachments::renew_signatures(message, signer, now));
        }
        messages
    }
}
