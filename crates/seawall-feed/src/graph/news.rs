//! What has changed in the graph, as far as it told us: for answers that are kept, and shown as long as they are the same.
//!
//! The question stands before all others of a pipeline, so what is read behind it holds since that moment at least
//! ([`Stamp`]). A graph is told apart from another, and from itself before it was started again: what one said is not held
//! against what another tells.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use seawall_net::resp::client::Pipeline;
use seawall_net::resp::{Answers, Value};

use super::{array, next, number};
use crate::id::Id;
use crate::refusal::Refusal;

/// Changes remembered. Of what was read before the older half of them nobody knows whether it is still the same.
const CHANGES_MAX: usize = 32_768;

/// What is counted of a post, as lists of the graph: reactions, comments and shares.
pub const COUNTED: [&str; 3] = ["liked_by", "has_comment", "shared_by"];
/// What a reader has to do with a page, as their lists: people they do not see, posts they hid, and reactions.
pub const OWN: [&str; 3] = ["apart", "hides", "likes"];
/// The list that says whether a share in a feed still exists.
pub const SHARES: &str = "shares";

/// Which part of the graph something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum What {
    /// An object.
    Object,
    /// One of [`COUNTED`], [`OWN`] or [`SHARES`]. Changes of others are of no interest.
    List(&'static str),
}

/// When something was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    life: i64,
    number: i64,
}

/// What was told.
#[derive(Debug, Default)]
pub struct News(RwLock<Heard>);

/// What was told, held still.
#[derive(Debug, Default)]
pub struct Heard {
    life: i64,
    /// Everything since is known.
    from: i64,
    at: i64,
    /// By which change something changed last.
    changes: HashMap<(Id, What), i64>,
}

impl News {
    /// Asks what has changed since the last time.
    pub fn ask(&self, ask: &mut Pipeline) {
        let Heard { life, at, .. } = *self.heard();
        ask.command(3).word("GRAPH.CHANGES").number(life.unsigned_abs()).number(at.unsigned_abs());
    }

    /// Takes in the answer. What stands behind it in the same pipeline was read at the moment that is returned; nothing
    /// where the graph does not say, and then nothing that is kept is known to be the same.
    pub fn hear(&self, answers: &mut Answers<'_>) -> Option<Stamp> {
        let told = told(answers);
        let mut heard = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let Ok((stamp, changes)) = told else {
            *heard = Heard::default();
            return None;
        };
        heard.take(stamp, changes);
        Some(stamp)
    }

    /// To compare with what is kept.
    pub fn heard(&self) -> RwLockReadGuard<'_, Heard> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Heard {
    /// Whether none of this has changed since it was read, as far as anybody told.
    #[must_use]
    pub fn is_same(&self, read: Stamp, what: impl IntoIterator<Item = (Id, What)>) -> bool {
        let is_after = |key| self.changes.get(&key).is_some_and(|change| *change > read.number);
        read.life == self.life
            && read.number >= self.from
            && (read.number >= self.at || !what.into_iter().any(is_after))
    }

    /// Answers may come in another order than they were given.
    fn take(&mut self, to: Stamp, changes: Option<Vec<Option<(Id, What)>>>) {
        if to.life != self.life {
            *self = Heard { life: to.life, from: to.number, at: to.number, changes: HashMap::new() };
        }
        let known = self.at;
        self.at = known.max(to.number);
        let Some(changes) = changes else {
            return self.forget(to.number);
        };
        let first = to.number - changes.len() as i64;
        if first > known {
            // Another graph has been heard since this one was asked: what lies between is not known.
            self.forget(first);
        }
        for (number, key) in (first + 1..).zip(changes).filter(|(number, _)| *number > known) {
            if let Some(key) = key {
                self.changes.insert(key, number);
            }
        }
        if self.changes.len() > CHANGES_MAX {
            self.forget(self.from.midpoint(self.at));
        }
    }

    /// Knows nothing any more of what was read before.
    fn forget(&mut self, before: i64) {
        self.from = self.from.max(before);
        self.changes.retain(|_, number| *number > before);
    }
}

type Told = (Stamp, Option<Vec<Option<(Id, What)>>>);

fn told(answers: &mut Answers<'_>) -> Result<Told, Refusal> {
    array(answers)?;
    let stamp = Stamp { life: number(answers)?, number: number(answers)? };
    let Value::Array(words) = next(answers)? else { return Ok((stamp, None)) };
    let change = |_| {
        let id = Id::try_from(number(answers)?).ok();
        let what = match next(answers)? {
            Value::Null => Some(What::Object),
            list => (COUNTED.iter().chain(&OWN).chain(&[SHARES]))
                .find(|known| Some(**known) == list.text())
                .map(|known| What::List(known)),
        };
        Ok(id.zip(what))
    };
    Ok((stamp, Some((0..words / 2).map(change).collect::<Result<_, Refusal>>()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u64) -> Id {
        n.try_into().unwrap()
    }

    fn hear(news: &News, answer: &str) -> Stamp {
        news.hear(&mut Answers::new(answer.replace(' ', "\r\n").as_bytes())).unwrap()
    }

    fn is_same(news: &News, read: Stamp, key: (Id, What)) -> bool {
        news.heard().is_same(read, [key])
    }

    #[test]
    fn what_was_read_is_the_same_until_a_change_of_it_is_told() {
        let (news, post, liked) = (News::default(), (id(7), What::Object), (id(7), What::List("liked_by")));
        let first = hear(&news, "*3 :5 :10 $-1 ");
        assert!(is_same(&news, first, post));
        // Another list of the same object, one that nobody keeps, and the object itself.
        let second = hear(&news, "*3 :5 :12 *4 :7 $8 liked_by :7 $5 likes ");
        assert!(
            is_same(&news, first, post) && !is_same(&news, first, liked) && is_same(&news, second, liked)
        );
        let third = hear(&news, "*3 :5 :14 *4 :7 $-1 :9 $8 authored ");
        assert!(!is_same(&news, second, post) && is_same(&news, third, post));
        // An answer that was given before and comes late.
        hear(&news, "*3 :5 :11 *2 :7 $8 liked_by ");
        assert!(!is_same(&news, second, post) && is_same(&news, third, liked));
    }

    #[test]
    fn after_a_gap_and_with_another_graph_nothing_is_known_to_be_the_same() {
        let (news, post) = (News::default(), (id(7), What::Object));
        let first = hear(&news, "*3 :5 :10 $-1 ");
        let second = hear(&news, "*3 :5 :99 $-1 ");
        assert!(!is_same(&news, first, post) && is_same(&news, second, post));
        let other = hear(&news, "*3 :6 :99 $-1 ");
        assert!(!is_same(&news, second, post) && is_same(&news, other, post));
        // The first one again, answering who asked it at 99 and at 101 before the other was heard.
        let first = hear(&news, "*3 :5 :100 *2 :9 $-1 ");
        hear(&news, "*3 :5 :102 *2 :9 $-1 ");
        assert!(!is_same(&news, first, post), "nobody told what 101 was");
        let other = hear(&news, "*3 :6 :99 $-1 ");
        assert_eq!(news.hear(&mut Answers::new(b"-ERR unknown command\r\n")), None);
        assert!(!is_same(&news, other, post), "a graph that does not say");
    }

    #[test]
    fn what_is_remembered_has_a_bound() {
        let news = News::default();
        let first = hear(&news, "*3 :5 :0 $-1 ");
        let all = CHANGES_MAX as i64 + 1;
        let changes: String = (1..=all).map(|n| format!(":{n} $-1 ")).collect();
        let last = hear(&news, &format!("*3 :5 :{all} *{} {changes}", 2 * all));
        assert!(news.heard().changes.len() <= CHANGES_MAX / 2 + 1);
        let never = (id(1 << 20), What::Object);
        assert!(!is_same(&news, first, never) && is_same(&news, last, never));
    }
}
