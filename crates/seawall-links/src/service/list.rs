//! Lists and searches links.

use seawall_policy::deadline::Deadline;
use url::Url;

use super::{LinkError, Service};
use crate::caller::Caller;
use crate::link::{LinkId, LinkState, StoredLink, Verdict};
use crate::name::Name;
use crate::storage::{Cursor, Index, Search, Term};
use crate::{redirect, safety};

/// Rows per shard and step once a first step has not filled the page: the store cannot apply the whole filter.
const SCAN_ROWS: usize = 250;
/// Rows that a request examines however short its deadline. With fewer, a caller could count the links that it may not
/// read, or search their text, by whether there is a next page.
const EXAMINED_MIN: usize = 5000;

/// A link must meet every condition that is set. Text is compared without regard to case.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Words that each occur in the code, the URL, the title or a tag; or one short URL.
    pub text: String,
    /// The exact target, as it is stored.
    pub url: String,
    pub tag: Option<String>,
    /// A canonical host name.
    pub domain: Option<String>,
    pub state: Option<LinkState>,
    /// The id of an API key.
    pub owner: Option<String>,
}

/// A page may be short, or empty, although there is a next one.
#[derive(Debug)]
pub struct Page {
    pub links: Vec<StoredLink>,
    /// A cursor for [`super::Cursors::parse`].
    pub next: Option<String>,
}

impl Service {
    /// Returns at most `limit` links after `after`, in the store's key order. Stops early as a search does.
    pub async fn list(
        &self,
        mut after: Option<LinkId>,
        limit: usize,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Page, LinkError> {
        let stop_at = self.clock.now() + deadline.remaining(self.clock.now()) / 2;
        let now = self.clock.wall();
        let mut links = Vec::new();
        let mut rows = limit + 1;
        let mut examined = 0;

        loop {
            let found = self.storage.page(after.as_ref(), rows).await?;
            examined += found.len();
            after = found.get(rows - 1).map(|last| last.id.clone());

            let found = found.into_iter().map(|link| self.abuse.with_blocklist(link));
            links.extend(found.filter(|link| caller.may_access(link, now)));
            if links.len() > limit {
                links.truncate(limit);
                let next = links.last().map(|last| self.cursors.after(&last.id.code, last.id.to_string()));
                return Ok(Page { next: next.transpose()?, links });
            }

            let Some(position) = &after else { return Ok(Page { links, next: None }) };
            if examined >= EXAMINED_MIN && self.clock.now() >= stop_at {
                return Ok(Page { links, next: Some(self.cursors.seal(&position.to_string())?) });
            }
            rows = rows.max(SCAN_ROWS);
        }
    }

    /// Returns at most `limit` matching links, newest first. Stops early after half of the time until `deadline`.
    pub async fn search(
        &self,
        filter: &Filter,
        mut after: Option<Cursor>,
        limit: usize,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Page, LinkError> {
        let stop_at = self.clock.now() + deadline.remaining(self.clock.now()) / 2;
        let sees_no_owner = caller.is_anonymous || caller.is_local();
        let wants_deleted = filter.state == Some(LinkState::Deleted);
        if sees_no_owner && filter.owner.is_some() || caller.is_anonymous && wants_deleted {
            return Ok(Page { links: Vec::new(), next: None });
        }

        let text = fold_sigma(filter.text.to_lowercase());
        let tag = filter.tag.as_deref().map(|tag| tag.trim().to_lowercase());
        let now = self.clock.wall();
        let matches = |link: &StoredLink| {
            caller.may_access(link, now)
                && filter.state.is_none_or(|state| link.state(now) == state)
                && filter.domain.as_ref().is_none_or(|domain| domain == self.domains.host(&link.id))
                && tag.as_ref().is_none_or(|tag| link.tags.iter().any(|own| own.to_lowercase() == *tag))
                && (filter.owner.is_none() || link.owner == filter.owner)
        };
        if let Some((host, code)) = self.parse_short_url(&filter.text) {
            let links = self.storage.find_all(&code, None).await?.0.into_iter();
            let on_host = links.filter(|link| link.id.domain.as_ref().is_none_or(|own| *own == host));
            let served = on_host.max_by_key(|link| link.id.domain.is_some());
            let found = served
                .filter(|link| link.deleted_at.is_some() == wants_deleted)
                .map(|link| self.abuse.with_blocklist(link));
            return Ok(Page { links: found.into_iter().filter(matches).collect(), next: None });
        }
        let matches = |link: &StoredLink| matches(link) && contains_words(link, &text);
        let mut search = self.plan_search(filter, caller);
        let mut links = Vec::new();
        let mut rows = limit + 1;
        let mut examined = 0;

        loop {
            let scan = self.storage.scan(&mut search, after.as_ref(), rows).await?;
            examined += scan.examined;
            after = scan.next;
            if scan.links.len() >= rows {
                rows = rows.max(SCAN_ROWS);
            }

            links.extend(scan.links.into_iter().map(|link| self.abuse.with_blocklist(link)).filter(matches));
            if links.len() > limit {
                links.truncate(limit);
                let next = links
                    .last()
                    .map(|last| self.cursors.after(&last.id.code, Cursor::from(last).to_string()));
                return Ok(Page { next: next.transpose()?, links });
            }

            let Some(position) = &after else { return Ok(Page { links, next: None }) };
            if examined >= EXAMINED_MIN && self.clock.now() >= stop_at {
                return Ok(Page { links, next: Some(self.cursors.seal(&position.to_string())?) });
            }
        }
    }

    fn plan_search<'a>(&self, filter: &'a Filter, caller: &'a Caller) -> Search<'a> {
        let owner = caller.key_id.as_deref().filter(|_| caller.own_links_only).or(filter.owner.as_deref());
        let index = match (owner, filter.state) {
            (_, Some(LinkState::Deleted)) => Index::Deleted,
            (Some(owner), _) => Index::Owner(owner),
            (_, Some(LinkState::Held)) => Index::Review(Verdict::Held),
            (_, Some(LinkState::Blocked)) if !self.abuse.has_blocklist() => Index::Review(Verdict::Blocked),
            _ => Index::All,
        };
        let tag = filter.tag.as_deref().map(str::trim);
        let domain = filter.domain.as_deref().or(caller.domain.as_deref());

        let mut terms = Vec::new();
        terms.extend((!filter.url.is_empty()).then(|| Term::url(&filter.url)));
        terms.extend(tag.map(Term::tag));
        terms.extend(filter.state.and_then(Term::state));
        terms.extend(Term::of_search(&filter.text.to_lowercase()));
        terms.extend(domain.filter(|_| domain != self.domains.all().next()).map(Term::domain));

        // An owner alone has an index of its own, and only a walk lets the store look for a word without a trigram.
        let sees_no_owner = caller.is_anonymous || caller.is_local();
        let prefers_walk = terms.is_empty() && (owner.is_some() || !filter.text.is_empty());
        if (sees_no_owner || owner.is_some()) && !prefers_walk {
            terms.push(Term::owner(owner));
        }

        let words = format!("{} {} {}", filter.text, tag.unwrap_or_default(), filter.url).to_lowercase();
        Search { index, terms, words, url: &filter.url, uses_segments: false }
    }

    /// The host and the code, if `text` is a URL on one of this service's domains. It needs no scheme.
    pub(crate) fn parse_short_url(&self, text: &str) -> Option<(String, Name)> {
        let text = text.trim();
        let url = Url::parse(text).ok().filter(Url::has_host);
        let url = url.or_else(|| Url::parse(&format!("http://{text}")).ok())?;
        let host =
            safety::canonical(url.host_str()?).filter(|host| self.domains.all().any(|own| own == host))?;
        Some((host, Name::parse(&redirect::code_in(url.path())?)?))
    }
}

fn contains_words(link: &StoredLink, words: &str) -> bool {
    if words.is_empty() {
        return true;
    }

    let text = fold_sigma(link.searched_text());
    words.split_whitespace().all(|word| text.contains(word))
}

/// A search may end where the word in the link does not, and `Σ` has another lower case at the end of a word.
fn fold_sigma(text: String) -> String {
    if text.contains('ς') { text.replace('ς', "σ") } else { text }
}
