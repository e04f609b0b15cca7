//! Silences, in one record that every operator changes by compare-and-set.
//!
//! Each operator works from its last copy, so sending never waits for the registry. The copy is also in a file,
//! because the work that a silence covers may restart both the operator and the registry.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::problem::Problem;
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::evaluator::after;
use super::{Alert, saved};
use crate::Context;
use crate::records::{Condition, RecordError};
use crate::tsdb::labels::is_label_name;

const KEY: &str = "alerts/silences";
/// With [`SILENCE_BYTES_MAX`], they fit into one record.
const SILENCES_MAX: usize = 60;
const SILENCE_BYTES_MAX: usize = 1024;
const DURATION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
const ATTEMPTS_MAX: usize = 3;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The longest that a starting operator's alerts wait for the silences.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the alerts that have all of its labels from being sent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Silence {
    pub id: String,
    pub matchers: BTreeMap<String, String>,
    pub ends_ms: i64,
    pub comment: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSilence {
    matchers: BTreeMap<String, String>,
    #[serde(with = "seawall_policy::duration")]
    duration: Duration,
    #[serde(default)]
    comment: String,
}

impl Silence {
    pub(super) fn new(request: NewSilence, id: String, now: Wall) -> Result<Silence, Problem> {
        let NewSilence { matchers, duration, comment } = request;
        if matchers.is_empty() || matchers.iter().any(|(key, value)| !is_label_name(key) || value.is_empty())
        {
            return Err(Problem::bad_request("name one or more labels with their values, as in pool=shop"));
        }
        if !(Duration::from_secs(1)..=DURATION_MAX).contains(&duration) {
            return Err(Problem::bad_request("a silence lasts from 1s to 720h"));
        }

        let silence = Silence { id, matchers, ends_ms: after(now, duration).0, comment };
        if json!(silence).to_string().len() > SILENCE_BYTES_MAX {
            let message =
                format!("a silence has at most {SILENCE_BYTES_MAX} bytes; shorten its comment or labels");
            return Err(Problem::bad_request(message));
        }
        Ok(silence)
    }

    pub fn matches(&self, alert: &Alert) -> bool {
        self.matchers.iter().all(|(key, value)| alert.labels.get(key) == Some(value.as_str()))
    }

    pub(super) fn to_json(&self) -> Value {
        let ends_at = Wall(self.ends_ms).to_string();
        json!({ "id": self.id, "matchers": self.matchers, "ends_at": ends_at, "comment": self.comment })
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Silences {
    context: Context,
    cache: Arc<Mutex<Cache>>,
    /// Locked while it is written.
    file: Arc<Mutex<PathBuf>>,
}

#[derive(Default)]
struct Cache {
    silences: Vec<Silence>,
    is_loaded: bool,
    /// Counts this operator's changes, so that a read from before one does not undo it.
    writes: u64,
}

impl Cache {
    fn record_write(&mut self, silences: Vec<Silence>) {
        self.silences = silences;
        self.writes += 1;
    }
}

enum Edit<'a> {
    Add(&'a Silence),
    Remove(&'a str),
}

impl Edit<'_> {
    /// Returns the silence that was added or removed.
    fn apply(&self, silences: &mut Vec<Silence>, now: Wall) -> Result<Silence, Problem> {
        drop_expired(silences, now);
        match *self {
            // The request to the registry may have been repeated.
            Edit::Add(silence) if silences.contains(silence) => Ok(silence.clone()),
            Edit::Add(_) if silences.len() >= SILENCES_MAX => {
                Err(Problem::bad_request(format!("there are {SILENCES_MAX} silences already; end one")))
            }
            Edit::Add(silence) => {
                silences.push(silence.clone());
                Ok(silence.clone())
            }
            Edit::Remove(id) => {
                let index = silences.iter().position(|silence| silence.id == id);
                let index =
                    index.ok_or_else(|| Problem::not_found("no silence has this id; it may have ended"))?;
                Ok(silences.remove(index))
            }
        }
    }
}

fn drop_expired(silences: &mut Vec<Silence>, now: Wall) {
    silences.retain(|silence| now.0 < silence.ends_ms);
}

impl Silences {
    pub(super) fn start(context: &Context, interval: Duration, data_dir: &Path) -> Silences {
        let file = data_dir.join("operator/silences.json");
        let load = || Mutex::new(Cache { silences: saved::read_silences(&file), ..Cache::default() });
        let cache = context.lifecycle.kept_or(load);

        let silences = Silences { context: context.clone(), cache, file: Arc::new(Mutex::new(file)) };
        context
            .host
            .tasks
            .critical("operator-silences", silences.clone().poll(interval.min(POLL_INTERVAL_MAX)));
        silences
    }

    /// Whether the first read has ended, if only in a failure.
    pub(super) fn is_loaded(&self) -> bool {
        self.cache.lock().is_loaded
    }

    pub(super) fn active(&self) -> Vec<Silence> {
        let mut silences = self.cache.lock().silences.clone();
        drop_expired(&mut silences, self.context.host.clock.wall());
        silences
    }

    pub(super) async fn add(&self, silence: &Silence) -> Result<Silence, Problem> {
        self.update(Edit::Add(silence)).await
    }

    pub(super) async fn remove(&self, id: &str) -> Result<Silence, Problem> {
        self.update(Edit::Remove(id)).await
    }

    async fn poll(self, interval: Duration) {
        loop {
            let writes = self.cache.lock().writes;
            // The collector reports a registry that cannot be read.
            let read = tokio::time::timeout(POLL_TIMEOUT, self.read()).await;
            let mut has_changed = false;
            {
                let mut cache = self.cache.lock();
                cache.is_loaded = true;
                if let Ok(Ok((silences, _))) = read
                    && cache.writes == writes
                {
                    has_changed = cache.silences != silences;
                    cache.silences = silences;
                }
            }
            if has_changed {
                self.save().await;
            }

            if !self.context.host.tasks.sleep(interval).await {
                return;
            }
        }
    }

    async fn save(&self) {
        let silences = self.clone();
        let write = move || {
            let file = silences.file.lock();
            saved::write_silences(&file, &silences.active())
        };
        if let Ok(Err(error)) = self.context.host.tasks.blocking(write).await {
            tracing::warn!(%error, "cannot save the silences for the next start");
        }
    }

    /// Also returns the record's version. A damaged record silences nothing, and the next change replaces it.
    async fn read(&self) -> Result<(Vec<Silence>, u64), RecordError> {
        let Some(record) = self.context.records.get(KEY).await? else { return Ok((Vec::new(), 0)) };
        let mut silences: Vec<Silence> = serde_json::from_value(record.value).unwrap_or_default();
        silences.truncate(SILENCES_MAX);
        Ok((silences, record.version))
    }

    async fn update(&self, edit: Edit<'_>) -> Result<Silence, Problem> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut silences, version) =
                self.read().await.map_err(|error| Problem::unavailable(error.to_string()))?;
            let edited = edit.apply(&mut silences, self.context.host.clock.wall())?;

            let value = json!(silences);
            match self.context.records.put(KEY, &value, Condition::version(version)).await {
                Ok(_) => {
                    self.cache.lock().record_write(silences);
                    self.save().await;
                    return Ok(edited);
                }
                Err(RecordError::Conflict) => {}
                Err(error) => return Err(Problem::outcome_unknown(error.to_string())),
            }
        }
        Err(Problem::unavailable(RecordError::Conflict.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn silence(id: usize, matchers: Value, duration: &str) -> Result<Silence, Problem> {
        let request = serde_json::from_value(json!({ "matchers": matchers, "duration": duration })).unwrap();
        Silence::new(request, id.to_string(), Wall(0))
    }

    #[test]
    fn silence_names_a_label_and_has_an_end() {
        for (matchers, duration) in [
            (json!({}), "1h"),
            (json!({ "pool": "" }), "1h"),
            (json!({ "pool!": "shop" }), "1h"),
            (json!({ "pool": "x".repeat(SILENCE_BYTES_MAX) }), "1h"),
            (json!({ "pool": "shop" }), "0s"),
            (json!({ "pool": "shop" }), "721h"),
        ] {
            assert!(silence(0, matchers.clone(), duration).is_err(), "{matchers} {duration}");
        }
    }

    #[test]
    fn expired_silences_make_room() {
        let numbered = |id| silence(id, json!({ "pool": "shop" }), "1s").unwrap();
        let mut silences = Vec::from_iter((0..SILENCES_MAX).map(numbered));
        let next = numbered(SILENCES_MAX);
        assert!(Edit::Add(&next).apply(&mut silences, Wall(999)).is_err());

        Edit::Add(&next).apply(&mut silences, Wall(1000)).unwrap();
        assert_eq!(silences, [next]);
    }
}
