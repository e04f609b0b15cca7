//! Lets log records that no restore needs wait for the next real change, so that they cause no upload of their own.

use std::collections::BTreeMap;

use seawall_store::log::peek_record;

use super::plain::Plain;

/// Bounds what the next real change has to wait for.
const WAITING_BYTES_MAX: u64 = 16 << 20;

/// Says whether a record of the registry's log can wait.
pub type CanWait = fn(Vec<u8>) -> bool;

#[derive(Default)]
pub(super) struct Deferred {
    pub(super) can_wait: Option<CanWait>,
    /// How far each log was read since the last checkpoint.
    checked: BTreeMap<String, u64>,
}

impl Deferred {
    /// Whether all of `log` after its first `sent` bytes can wait. What cannot be read or parsed cannot.
    pub(super) fn covers(&mut self, name: &str, log: &Plain, sent: u64) -> bool {
        let Some(can_wait) = self.can_wait else { return false };
        let checked = self.checked.entry(name.to_owned()).or_insert(sent);
        let mut bytes = Vec::new();
        if !(*checked..=sent + WAITING_BYTES_MAX).contains(&log.len)
            || log.read(*checked, &mut bytes).is_err()
        {
            return false;
        }

        let mut rest = &bytes[..];
        while let Some((record, len)) = peek_record(rest)
            && can_wait(record)
        {
            rest = &rest[len..];
            *checked += len as u64;
        }
        *checked == log.len
    }

    pub(super) fn on_checkpoint(&mut self) {
        self.checked.clear();
    }
}
