//! What links are indexed by. The hashes are part of the stored format.

use std::collections::HashSet;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::link::{LinkState, StoredLink, Verdict};

/// A link has every term of a search that it matches. The reverse need not hold, so each result is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Term {
    Trigram(u64),
    /// A whole value, such as a tag.
    Value(u64),
}

impl Term {
    pub(crate) fn url(url: &str) -> Term {
        Term::value(1, url)
    }

    pub(crate) fn tag(tag: &str) -> Term {
        Term::value(2, &tag.to_lowercase())
    }

    /// Links on the default domain have no such term.
    pub(crate) fn domain(domain: &str) -> Term {
        Term::value(3, domain)
    }

    pub(crate) fn owner(owner: Option<&str>) -> Term {
        Term::value(4, owner.unwrap_or_default())
    }

    /// The term of the links that can be in `state` without an edit. `None` for a state that needs no setting.
    pub(crate) fn state(state: LinkState) -> Option<Term> {
        let name = match state {
            LinkState::Scheduled => "scheduled",
            LinkState::Expired => "expired",
            LinkState::Disabled => "disabled",
            LinkState::Held => "held",
            LinkState::Active | LinkState::Blocked | LinkState::Deleted => return None,
        };
        Some(Term::value(5, name))
    }

    fn value(field: u64, value: &str) -> Term {
        Term::Value(xxh3_64_with_seed(value.as_bytes(), field))
    }

    /// The distinct trigrams of a search in lower case. The last come first, because URLs differ at their ends.
    pub(crate) fn of_search(text: &str) -> Vec<Term> {
        let mut seen = HashSet::new();
        // The lower case of `Σ` depends on whether the word goes on, so the link may have the other form.
        text.split(['σ', 'ς']).flat_map(trigrams).rev().filter(|term| seen.insert(*term)).collect()
    }

    /// With repetitions.
    pub(super) fn of_link(link: &StoredLink) -> Vec<Term> {
        let text = link.searched_text();
        let mut terms = Vec::with_capacity(text.len());
        terms.extend(trigrams(&text));

        terms.extend([Term::url(&link.url), Term::owner(link.owner.as_deref())]);
        terms.extend(link.id.domain.as_deref().map(Term::domain));
        terms.extend(link.tags.iter().map(|tag| Term::tag(tag)));

        let settings = &link.settings;
        for (state, is_possible) in [
            (LinkState::Scheduled, settings.not_before_ms.is_some()),
            (LinkState::Expired, settings.expires_at_ms.is_some() || settings.max_visits.is_some()),
            (LinkState::Disabled, settings.disabled),
            (LinkState::Held, link.review.as_ref().is_some_and(|review| review.verdict == Verdict::Held)),
        ] {
            if is_possible {
                terms.extend(Term::state(state));
            }
        }
        terms
    }

    pub(super) fn digest(self) -> u64 {
        let (Term::Trigram(digest) | Term::Value(digest)) = self;
        digest
    }
}

/// Of bytes, so that one Chinese character is a trigram.
fn trigrams(text: &str) -> impl DoubleEndedIterator<Item = Term> {
    let words = text.split(|c: char| c.is_whitespace() || c.is_ascii_punctuation());
    words.flat_map(|word| word.as_bytes().windows(3)).map(|trigram| Term::Trigram(xxh3_64(trigram)))
}
