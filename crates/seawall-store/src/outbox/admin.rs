//! The operations behind a system's admin routes for undelivered messages. Each system has its own wire format.

use std::collections::BTreeMap;

use super::{Backlog, Message, Outbox, OutboxError};

/// An outbox and the destinations in this process's configuration.
pub struct Admin<'a> {
    outbox: &'a Outbox,
    configured: Vec<&'a str>,
}

/// Why an operation of [`Admin`] failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The destination is not configured and has no messages.
    #[error("there is no such destination")]
    UnknownDestination,
    /// `after` cannot be a message's id.
    #[error("the cursor is not from a previous page")]
    InvalidCursor,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] OutboxError),
}

impl<'a> Admin<'a> {
    /// `configured` are listed and accepted even without messages.
    #[must_use]
    pub fn new(outbox: &'a Outbox, configured: Vec<&'a str>) -> Admin<'a> {
        Admin { outbox, configured }
    }

    /// Whether the destination is in the configuration.
    #[must_use]
    pub fn is_configured(&self, destination: &str) -> bool {
        self.configured.contains(&destination)
    }

    /// The destinations that are configured or have messages.
    pub async fn destinations(&self) -> Result<BTreeMap<String, Backlog>, AdminError> {
        let mut backlogs = self.outbox.backlogs().await?;
        for name in &self.configured {
            backlogs.entry((*name).to_owned()).or_default();
        }
        Ok(backlogs)
    }

    /// A page of [`Outbox::failed`], and the `after` of the next page if there may be one.
    pub async fn failed(
        &self,
        destination: &str,
        after: &str,
        page_size: u32,
    ) -> Result<(Vec<Message>, Option<String>), AdminError> {
        if !after.is_empty() && !is_message_id(after) {
            return Err(AdminError::InvalidCursor);
        }
        let page = self.known(destination).await?.failed(destination, after, page_size).await?;
        let next = page.last().filter(|_| page.len() == page_size as usize).map(|last| last.id.clone());
        Ok((page, next))
    }

    /// See [`Outbox::retry`].
    pub async fn retry(&self, destination: &str) -> Result<u64, AdminError> {
        Ok(self.known(destination).await?.retry(destination).await?)
    }

    /// See [`Outbox::discard`].
    pub async fn discard(&self, destination: &str) -> Result<u64, AdminError> {
        Ok(self.known(destination).await?.discard(destination).await?)
    }

    async fn known(&self, destination: &str) -> Result<&Outbox, AdminError> {
        let is_known =
            self.is_configured(destination) || self.outbox.backlogs().await?.contains_key(destination);
        is_known.then_some(self.outbox).ok_or(AdminError::UnknownDestination)
    }
}

/// Whether `text` has the form of a message's id.
fn is_message_id(text: &str) -> bool {
    let digits = text.strip_prefix("msg_").unwrap_or_default();
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}
