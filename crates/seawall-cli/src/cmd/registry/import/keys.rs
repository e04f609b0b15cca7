//! Copies keys in small batches. Each write is a compare-and-set, so it never replaces what it has not compared.

use std::collections::{HashMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use seawall_cluster::registry::{KeyPath, Operation, Request};
use seawall_registry::machine::reserved;
use serde_json::Value;

use super::ledger::Fingerprint;
use super::report::{Kind, Outcome};
use super::{Consul, Import, is_refused, refusal, send};
use crate::cmd::registry::client::{decode, response_error};
use crate::cmd::registry::{list, text};
use crate::exit::Failure;

/// Operations per transaction (the limit of older Consul versions).
pub(super) const BATCH_KEYS: usize = 64;
/// Bytes of keys and values per transaction, so that their base64 fits in a request.
const BATCH_BYTES: usize = 256 * 1024;
/// The flags with which Consul's clients mark the keys of a lock and of a semaphore.
const LOCK_FLAGS: [u64; 2] = [0x2ddc_cbc0_58a5_0c18, 0xe0f6_9a2b_aa41_4de0];
const UNREADABLE: &str = "the registry's token may not read it";

#[derive(Default)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) value: Vec<u8>,
    pub(super) flags: u64,
    pub(super) is_locked: bool,
    /// 0 if the key does not exist.
    pub(super) modified: u64,
}

impl Entry {
    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&[self.flags.to_be_bytes().as_slice(), self.value.as_slice()].concat())
    }
}

/// Each key's entry, or the reason why the server does not return it.
type Entries = HashMap<String, Result<Entry, String>>;

impl Import<'_> {
    pub(super) async fn keys_from_consul(&mut self, consul: &Consul) -> Result<(), Failure> {
        let prefix = &self.args.prefix;
        let parent = normal_part(prefix);
        let request = KeyPath::new(parent).get();
        let listed = consul.get(&request.clone().names().path, &mut self.report).await?;
        let names: Vec<&str> =
            list(&listed).iter().map(text).filter(|name| name.starts_with(prefix)).collect();
        if names.is_empty() {
            // Consul filters a list without saying so, but refuses the read of a single key.
            let response = consul.send(KeyPath::new(&format!("{parent}any")).get()).await?;
            if response.status() == StatusCode::FORBIDDEN {
                self.report.incomplete(&request.path)?;
            }
        }
        for names in names.chunks(BATCH_KEYS) {
            let mut found = self.read(Some(consul), names).await?;
            let mut entries = Vec::new();
            for &name in names {
                match found.remove(name).unwrap_or_else(|| Err("Consul did not return it".to_owned())) {
                    Ok(entry) => entries.push(entry),
                    Err(reason) if reason.contains("doesn't exist") => {
                        self.report.add(Kind::Key, name, &Outcome::LeftOut("deleted during the import"))?
                    }
                    Err(reason) => self.report.add(Kind::Key, name, &Outcome::NotCopied(reason))?,
                }
            }
            self.copy_keys(entries).await?;
        }
        self.delete_keys(consul, &HashSet::from_iter(names)).await
    }

    /// Deletes the copies of the keys that Consul no longer has.
    async fn delete_keys(&mut self, consul: &Consul, listed: &HashSet<&str>) -> Result<(), Failure> {
        let is_gone = |name: &&String| name.starts_with(&self.args.prefix) && !listed.contains(name.as_str());
        let gone: Vec<String> = self.ledger.names(Kind::Key).filter(is_gone).cloned().collect();
        if gone.is_empty() || !self.may_delete(consul).await? {
            return Ok(());
        }

        for names in gone.chunks(BATCH_KEYS) {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            let existing = self.read(None, &names).await?;
            for name in names {
                let outcome = match existing.get(name) {
                    None => Outcome::NotCopied(UNREADABLE.to_owned()),
                    Some(Err(reason)) => Outcome::NotCopied(reason.clone()),
                    Some(Ok(old)) => self.delete_key(name, old).await?,
                };
                if !matches!(outcome, Outcome::NotCopied(_)) {
                    self.ledger.forget(Kind::Key, name);
                }
                self.report.add(Kind::Key, name, &outcome)?;
            }
        }
        Ok(())
    }

    async fn delete_key(&mut self, name: &str, old: &Entry) -> Result<Outcome, Failure> {
        if old.modified == 0 {
            return Ok(Outcome::Deleted);
        }
        if old.is_locked || !self.ledger.is_copy(Kind::Key, name, old.fingerprint()) {
            return Ok(Outcome::kept());
        }

        self.ledger.intend(Kind::Key, name, Some(old.fingerprint()), None);
        self.ledger.save()?;
        let request = Request::transaction([Operation::delete(name, Some(old.modified))]);
        let response = send(&self.registry, request).await?;
        if is_refused(&response) {
            return Ok(Outcome::NotCopied(refusal(&response)));
        }
        decode(&response).map(|_| Outcome::Deleted)
    }

    /// Reads from Consul, or else from the registry. A transaction has the names in its body, so Consul does not
    /// normalise them as it does a path.
    async fn read(&self, consul: Option<&Consul>, names: &[&str]) -> Result<Entries, Failure> {
        let get = if consul.is_some() { Operation::get } else { Operation::get_or_empty };
        let (mut entries, mut pending) = (Entries::new(), vec![names]);
        while let Some(names) = pending.pop().filter(|names| !names.is_empty()) {
            let request = Request::transaction(names.iter().copied().map(get));
            let response = match consul {
                Some(consul) => consul.send(request).await?,
                None => send(&self.registry, request).await?,
            };
            match names {
                [name] if is_refused(&response) => {
                    drop(entries.insert((*name).to_owned(), Err(refusal(&response))))
                }
                // One key fails the whole transaction, and so do large results.
                _ if is_refused(&response) => pending.extend(names.chunks(names.len().div_ceil(2))),
                _ if response.status() != StatusCode::OK => {
                    return Err(
                        consul.map_or_else(|| response_error(&response), |consul| consul.failure(&response))
                    );
                }
                _ => entries
                    .extend(list(&decode(&response)?["Results"]).iter().map(|result| parse(&result["KV"]))),
            }
        }
        Ok(entries)
    }

    /// Copies at most [`BATCH_KEYS`] entries.
    pub(super) async fn copy_keys(&mut self, entries: Vec<Entry>) -> Result<(), Failure> {
        let names = entries.iter().filter(|entry| left_out(entry).is_none()).map(|entry| entry.key.as_str());
        let existing = self.read(None, &Vec::from_iter(names)).await?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for mut entry in entries {
            let outcome = match (left_out(&entry), existing.get(&entry.key)) {
                (Some(reason), _) => Outcome::LeftOut(reason),
                (_, None) => Outcome::NotCopied(UNREADABLE.to_owned()),
                (_, Some(Err(reason))) => Outcome::NotCopied(reason.clone()),
                (_, Some(Ok(old))) => {
                    entry.modified = old.modified;
                    self.compare_key(&entry, old)
                }
            };
            if self.args.dry_run || !outcome.is_write() {
                self.report.add(Kind::Key, &entry.key, &outcome)?;
                continue;
            }
            let size = entry.key.len() + entry.value.len();
            if bytes + size > BATCH_BYTES {
                self.write(&std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            bytes += size;
            batch.push((entry, outcome));
        }
        self.write(&batch).await
    }

    fn compare_key(&mut self, new: &Entry, old: &Entry) -> Outcome {
        let wanted = new.fingerprint();
        let found = (old.modified != 0).then(|| old.fingerprint());
        if old.is_locked && found != Some(wanted) {
            return Outcome::NotCopied("locked in the registry".to_owned());
        }
        self.ledger.decide(Kind::Key, &new.key, found, wanted, self.args.overwrite)
    }

    fn finish_key(&mut self, key: &str, outcome: &Outcome) -> Result<(), Failure> {
        if outcome.is_write() {
            self.ledger.confirm(Kind::Key, key);
        }
        self.report.add(Kind::Key, key, outcome)
    }

    async fn write(&mut self, batch: &[(Entry, Outcome)]) -> Result<(), Failure> {
        self.ledger.save()?;
        if batch.len() > 1 {
            let operations = batch.iter().map(|(entry, _)| {
                Operation::put(&entry.key, &entry.value, Some(entry.modified)).flags(entry.flags)
            });
            let response = send(&self.registry, Request::transaction(operations)).await?;
            if !is_refused(&response) {
                decode(&response)?;
                return batch.iter().try_for_each(|(entry, outcome)| self.finish_key(&entry.key, outcome));
            }
        }
        // Alone, a value may be larger, and each key gets its own reason.
        for (Entry { key, value, flags, modified, .. }, outcome) in batch {
            let request = KeyPath::new(key).put(value.clone()).flags(*flags).cas(*modified);
            let response = send(&self.registry, request).await?;
            let outcome = match is_refused(&response) {
                true => Outcome::NotCopied(refusal(&response)),
                false if decode(&response)? == true => outcome.clone(),
                false => Outcome::NotCopied("it changed in the registry during the import".to_owned()),
            };
            self.finish_key(key, &outcome)?;
        }
        Ok(())
    }
}

/// The start of `prefix`, up to the first segment that could make Consul redirect to a normalised path.
fn normal_part(prefix: &str) -> &str {
    let normal = prefix
        .split_inclusive('/')
        .take_while(|segment| !matches!(*segment, "/" | "." | "./" | ".." | "../"));
    &prefix[..normal.map(str::len).sum()]
}

fn parse(json: &Value) -> (String, Result<Entry, String>) {
    let key = text(&json["Key"]).to_owned();
    let entry = STANDARD.decode(text(&json["Value"])).map(|value| Entry {
        key: key.clone(),
        value,
        flags: json["Flags"].as_u64().unwrap_or(0),
        is_locked: !text(&json["Session"]).is_empty(),
        modified: json["ModifyIndex"].as_u64().unwrap_or(0),
    });
    (key, entry.map_err(|error| format!("invalid value: {error}")))
}

fn left_out(entry: &Entry) -> Option<&'static str> {
    if reserved::contains(&entry.key) {
        return Some("reserved for Seawall's own records");
    }
    if !entry.is_locked && LOCK_FLAGS.contains(&entry.flags) {
        return Some("part of a lock or a semaphore, and sessions are not copied");
    }
    // Without its session, the value would name a leader that holds no lock.
    entry.is_locked.then_some("locked by a session, and sessions are not copied")
}
