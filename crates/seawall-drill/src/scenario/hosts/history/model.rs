//! What one channel must contain. The channel has one client, which sends one request at a time, so the model is exact.

use std::collections::{BTreeMap, BTreeSet};

/// Messages in a full page.
pub(super) const PAGE: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Anomaly {
    Lost,
    /// Repeated, out of order, or never sent under this id.
    Doubled,
    /// Deleted, or with a text that an edit has replaced.
    Resurrected,
}

#[derive(Default)]
pub(super) struct Model {
    /// The texts that each message may have: several after a write whose outcome is unknown. `None` is deleted.
    messages: BTreeMap<u64, Vec<Option<String>>>,
    /// The texts of sends whose outcome is unknown.
    unconfirmed: BTreeSet<String>,
    /// With the message's id.
    pub(super) anomalies: BTreeSet<(Anomaly, u64)>,
}

impl Model {
    /// `id` is `None` if the send failed.
    pub(super) fn sent(&mut self, id: Option<u64>, text: String) {
        if let Some(id) = id {
            self.messages.insert(id, vec![Some(text)]);
        } else {
            self.unconfirmed.insert(text);
        }
    }

    pub(super) fn changed(&mut self, id: u64, text: Option<String>, is_acknowledged: bool) {
        let texts = self.messages.entry(id).or_default();
        if is_acknowledged {
            texts.clear();
        }
        texts.push(text);
    }

    /// The messages that exist and whose text is known, oldest first.
    pub(super) fn ids(&self) -> Vec<u64> {
        self.messages.iter().filter(|(_, texts)| matches!(texts[..], [Some(_)])).map(|(id, _)| *id).collect()
    }

    /// Checks the ids and texts of the page that precedes `before`, newest first.
    pub(super) fn check(&mut self, before: u64, page: &[(u64, String)]) {
        let mut oldest = before;
        for (id, text) in page {
            if self.unconfirmed.remove(text) {
                self.sent(Some(*id), text.clone());
            }
            let anomaly = match self.messages.get(id).filter(|_| *id < oldest) {
                None => Some(Anomaly::Doubled),
                Some(texts) if texts.iter().flatten().any(|allowed| allowed == text) => None,
                Some(_) => Some(Anomaly::Resurrected),
            };
            self.anomalies.extend(anomaly.map(|anomaly| (anomaly, *id)));
            oldest = oldest.min(*id);
        }

        // A short page says that nothing older exists.
        let start = if page.len() < PAGE { 0 } else { oldest };
        for (id, texts) in self.messages.range(start..before) {
            if !texts.contains(&None) && !page.iter().any(|(shown, _)| shown == id) {
                self.anomalies.insert((Anomaly::Lost, *id));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Anomaly::{Doubled, Lost, Resurrected};
    use super::*;

    #[test]
    fn history_model_reports_each_wrong_page() {
        for (page, expected) in [
            (vec![(1, "edited")], None),
            (vec![(4, "unconfirmed"), (3, "first"), (1, "edited")], None),
            (vec![], Some((Lost, 1))),
            (vec![(1, "edited"), (1, "edited")], Some((Doubled, 1))),
            (vec![(5, "unconfirmed"), (4, "unconfirmed"), (1, "edited")], Some((Doubled, 4))),
            (vec![(1, "first")], Some((Resurrected, 1))),
            (vec![(2, "first"), (1, "edited")], Some((Resurrected, 2))),
        ] {
            let mut model = Model::default();
            (1..=3).for_each(|id| model.sent(Some(id), "first".to_owned()));
            model.changed(1, Some("edited".to_owned()), true);
            model.changed(2, None, true);
            model.changed(3, None, false);
            model.sent(None, "unconfirmed".to_owned());

            let page: Vec<_> = page.into_iter().map(|(id, text)| (id, text.to_owned())).collect();
            model.check(9, &page);
            assert_eq!(model.anomalies, BTreeSet::from_iter(expected), "{page:?}");
        }
    }
}
