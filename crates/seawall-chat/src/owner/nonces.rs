//! Decides when a message's nonce has expired.
//!
//! A message's id has its wall time, by which it looks old if the clock is ahead now or was behind then. So the monotonic
//! clock must agree: this process remembers when it made its own ids, and any other message is older than the term. Early
//! in a term that proves nothing, so the request itself must look like a retry.

use std::collections::VecDeque;

use parking_lot::Mutex;
use seawall_policy::{Clock, Mono};
use serde_json::{Value, json};

use super::limits::NONCE_TTL;
use crate::command::MessageFields;
use crate::id::Id;
use crate::model::Message;
use crate::rich;

/// One for each second of [`NONCE_TTL`], with room for guilds whose ids are ahead of the clock.
const SECONDS_MAX: usize = 2048;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NonceAge {
    Recent,
    Expired,
    /// Only the wall clock says that it has expired.
    Unknown,
}

/// One message of each recent second and worker, and when such an id was last made.
#[derive(Default)]
pub(super) struct NonceAges(Mutex<VecDeque<(Id, Mono)>>);

impl NonceAges {
    pub(super) fn record(&self, message: Id, now: Mono) {
        let mut recent = self.0.lock();
        if let Some(index) = position(&recent, message) {
            recent.remove(index);
        } else if recent.len() == SECONDS_MAX {
            recent.pop_front();
        }
        recent.push_back((message, now));
    }

    pub(super) fn age(&self, message: Id, term_start: Mono, clock: &dyn Clock) -> NonceAge {
        if clock.wall().0.saturating_sub(message.time().0) <= NONCE_TTL.as_millis() as i64 {
            return NonceAge::Recent;
        }
        let is_recent = |at| clock.now().since(at) <= NONCE_TTL;
        let recent = self.0.lock();
        match position(&recent, message) {
            Some(index) if is_recent(recent[index].1) => NonceAge::Recent,
            None if is_recent(term_start) => NonceAge::Unknown,
            _ => NonceAge::Expired,
        }
    }
}

/// Compares the worker too, because a process whose clock is behind continues in the second of the guild's newest id.
fn position(recent: &VecDeque<(Id, Mono)>, message: Id) -> Option<usize> {
    let key = |id: Id| (id.time().0 / 1000, id.worker());
    recent.iter().rposition(|(id, _)| key(*id) == key(message))
}

/// Whether sending `fields` repeats the request for a message of [`NonceAge::Unknown`].
pub(super) fn is_retry(stored: &Message, fields: &MessageFields) -> bool {
    !fields.nonce.as_ref().is_some_and(is_counter) && has_same_content(stored, fields)
}

/// A client that restarts with the server may count from 0 and greet with the same words again. To lose that message
/// is worse than to duplicate a retry under a wrong clock.
fn is_counter(nonce: &Value) -> bool {
    nonce.to_string().trim_matches('"').parse::<u32>().is_ok()
}

fn has_same_content(stored: &Message, fields: &MessageFields) -> bool {
    let embeds = rich::stored_embeds(fields.embeds.clone());
    let components = rich::stored_components(fields.components.clone());
    stored.content == fields.content
        && stored.message_reference.as_ref().and_then(|reference| reference.message_id) == fields.reply_to
        && comparable(&stored.attachments, &stored.embeds, &stored.components)
            == comparable(&fields.attachments, &embeds, &components)
}

/// Leaves out the files' ids and URLs, which differ with each upload.
fn comparable(attachments: &[Value], embeds: &[Value], components: &[Value]) -> String {
    let files = Vec::from_iter(attachments.iter().map(|file| [&file["filename"], &file["size"]]));
    let urls = attachments.iter().filter_map(|file| file["url"].as_str());
    urls.fold(json!([files, embeds, components]).to_string(), |text, url| text.replace(url, ""))
}

#[cfg(test)]
mod tests {
    use seawall_testkit::clock::TestClock;

    use super::*;
    use crate::id::IdGenerator;

    #[test]
    fn id_from_a_clock_that_is_behind_expires_with_the_age_of_the_term() {
        let clock = TestClock::new();
        let ages = NonceAges::default();
        let wall = clock.wall();
        let [own, other] = [0, 1].map(|worker| IdGenerator::new(worker).next_after(Id(0), wall));
        ages.record(own, clock.now());

        clock.advance(NONCE_TTL * 2);
        let term_start = clock.now();
        assert_eq!(ages.age(own, term_start, &*clock), NonceAge::Expired);
        assert_eq!(ages.age(other, term_start, &*clock), NonceAge::Unknown);

        clock.advance(NONCE_TTL * 2);
        assert_eq!(ages.age(other, term_start, &*clock), NonceAge::Expired);
    }

    #[test]
    fn only_a_small_number_can_come_from_a_counter() {
        let nonces = [json!(0), json!("17"), json!("1456019838271488000"), json!("order-17")];
        assert_eq!(nonces.each_ref().map(is_counter), [true, true, false, false]);
    }

    #[test]
    fn uploads_are_compared_without_their_urls() {
        let upload = |url: &str, size: u64| {
            let file = json!({"filename": "a.png", "size": size, "url": url});
            comparable(&[file], &[json!({"image": {"url": url}})], &[])
        };
        assert_eq!(upload("/1/a.png", 5), upload("/2/a.png", 5));
        assert_ne!(upload("/1/a.png", 5), upload("/2/a.png", 6));
    }
}
