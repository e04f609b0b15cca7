//! Sends a channel's messages in batches, with the ids that they have here.

use std::collections::{HashMap, HashSet};

use seawall_chat::id::Id;
use seawall_chat::import::{Author, BATCH_MAX, Entry, Omission, Outcome, Request, ThreadRef, message_id};
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use serde_json::Value;

use super::files::Files;
use super::import::{Import, PLANNED};
use super::outline::{Channel, FileRef, Kind, Record};
use super::source::Item;
use super::structure::Ids;
use crate::exit::Failure;

/// A batch ends at this many files, because the server deletes an upload that has no message after an hour.
const BATCH_FILES_MAX: usize = 10;
/// An upper estimate of an attachment as JSON.
const ATTACHMENT_BYTES: usize = 4096;

pub(super) fn send<'a>(
    import: &'a Import<'a>,
    ids: &Ids,
    files: &mut Files<'a>,
    channel: &Channel,
) -> Result<(), Failure> {
    let Some(&id) = ids.channels.get(&channel.key) else {
        import.report.advance(channel.messages);
        return Ok(());
    };

    let mut sender =
        Sender { import, ids, files, channel: id, clock: SystemClock::new(), batch: Batch::default() };
    import.source.read(&channel.parts, &mut |item| sender.push(channel, item))?;
    sender.flush()?;

    if channel.kind == Kind::Text && channel.messages > 0 && !import.args.dry_run {
        import.api.call::<()>(&Request::Finish { channel: id })?;
    }
    Ok(())
}

struct Pending {
    label: String,
    entry: Entry,
    files: Vec<FileRef>,
}

#[derive(Default)]
struct Batch {
    messages: Vec<Pending>,
    bytes: usize,
    files: usize,
}

struct Sender<'a, 'b> {
    import: &'a Import<'a>,
    ids: &'b Ids,
    files: &'b mut Files<'a>,
    channel: Id,
    clock: SystemClock,
    batch: Batch,
}

impl Sender<'_, '_> {
    fn push(&mut self, channel: &Channel, Item { label, record, skipped, .. }: Item) -> Result<(), Failure> {
        let report = &self.import.report;
        report.advance(1);
        skipped.into_iter().for_each(|reason| report.skip(&label, reason));

        let Some(mut record) = record else { return Ok(()) };
        record.is_pinned |= channel.pins.contains(&record.id);
        if channel.kind == Kind::Text
            && let Some(thread) = record.thread.take_if(|thread| !channel.threads.contains(&thread.id))
        {
            record.reply_to = record.reply_to.or((thread.id != record.id).then_some(thread.id));
            report.skip(&label, Omission::Thread);
        }

        let files = std::mem::take(&mut record.files);
        let Ok(entry) = self.translate(record, &label).inspect_err(|reason| report.skip(&label, reason))
        else {
            return Ok(());
        };

        let bytes =
            serde_json::to_vec(&entry).map_err(Failure::internal)?.len() + files.len() * ATTACHMENT_BYTES;
        let is_full = self.batch.messages.len() == BATCH_MAX || self.batch.files >= BATCH_FILES_MAX;
        if is_full || self.batch.bytes + bytes > self.import.limits.body / 2 {
            self.flush()?;
        }

        self.batch.bytes += bytes;
        self.batch.files += files.len();
        self.batch.messages.push(Pending { label, entry, files });
        Ok(())
    }

    fn translate(&self, record: Record, label: &str) -> Result<Entry, Omission> {
        let author = match record.author {
            Author::User(key) => Author::User(*self.ids.people.get(&key).ok_or(Omission::DeletedAuthor)?),
            Author::Webhook(name) => Author::Webhook(name),
        };

        let mut reactions = Vec::new();
        for (emoji, key) in record.reactions {
            match self.ids.people.get(&key) {
                Some(user) => reactions.push((emoji, *user)),
                None => self.import.report.skip(label, Omission::DeletedReactor),
            }
        }

        let here = |id: Id| message_id(self.channel, id);
        let mut entry: Entry = Entry {
            edited_at: record.edited_at,
            is_pinned: record.is_pinned,
            reply_to: record.reply_to.map(here),
            thread: record.thread.map(|thread| ThreadRef { id: here(thread.id), name: thread.name }),
            flags: record.flags,
            embeds: record.embeds,
            components: record.components,
            reactions,
            ..Entry::new(here(record.id), author, translate_mentions(&record.content, self.ids))
        };
        for part in entry.embeds.iter_mut().chain(&mut entry.components) {
            translate_texts(part, self.ids);
        }
        for omission in entry.clean(self.clock.wall())? {
            self.import.report.skip(label, omission);
        }
        Ok(entry)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let Import { api, report, args, .. } = self.import;
        let channel = self.channel;
        let batch = std::mem::take(&mut self.batch).messages;

        let mut known = HashSet::<Id>::new();
        if channel != PLANNED && !batch.is_empty() {
            known = api.call(&Request::FindMessages {
                channel,
                ids: batch.iter().map(|it| it.entry.id).collect(),
            })?;
        }

        let mut labels = HashMap::new();
        let mut entries = Vec::new();
        for Pending { label, mut entry, files } in batch {
            if !known.insert(entry.id) {
                report.totals().existing += 1;
            } else if self.files.attach(channel, &mut entry, &files, &label)? {
                labels.insert(entry.id, label);
                entries.push(entry);
            } else {
                report.totals().postponed += 1;
            }
        }

        if args.dry_run || entries.is_empty() {
            report.totals().messages += entries.len() as u64;
            return Ok(());
        }
        let outcome: Outcome = api.call(&Request::Messages { channel, entries })?;
        report.totals().messages += outcome.imported;
        report.totals().existing += outcome.existing;
        for (id, omission) in outcome.omissions {
            report.skip(labels.get(&id).map_or("", String::as_str), omission);
        }
        Ok(())
    }
}

fn translate_texts(part: &mut Value, ids: &Ids) {
    match part {
        Value::String(text) => *text = translate_mentions(text, ids),
        Value::Array(list) => list.iter_mut().for_each(|part| translate_texts(part, ids)),
        Value::Object(fields) => fields.values_mut().for_each(|part| translate_texts(part, ids)),
        _ => {}
    }
}

pub(super) fn translate_mentions(text: &str, ids: &Ids) -> String {
    let mut parts = text.split('<');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('>').and_then(|(inner, rest)| Some((mention(inner, ids)?, rest))) {
            Some((mention, rest)) => out.extend([mention.as_str(), rest]),
            None => out.extend(["<", part]),
        }
    }
    out
}

/// `inner` is the text between angle brackets. A mention of something that was not imported becomes its label.
fn mention(inner: &str, ids: &Ids) -> Option<String> {
    let (target, label) = inner.split_once('|').unwrap_or((inner, ""));
    let kinds = [("@&", &ids.roles), ("@!", &ids.people), ("@", &ids.people), ("#", &ids.channels)];
    let (sign, known) = kinds.into_iter().find(|(sign, _)| target.starts_with(*sign))?;
    match known.get(&target[sign.len()..]) {
        Some(id) => Some(format!("<{sign}{id}>")),
        None => (!label.is_empty()).then(|| format!("{sign}{label}")),
    }
}
