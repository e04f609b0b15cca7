//! People search.
//!
//! The first page is ranked. A rank changes with every follow, so it cannot be a cursor: the other matches follow in
//! the order of their ids, and the cursor names the ranked ones to leave out.

use std::cmp::Reverse;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use seawall_policy::deadline::Deadline;

use super::{NAME_MAX, PAGE_SIZE_MAX, Service, check_handle};
use crate::error::FeedError;
use crate::home::cursor::InvalidCursor;
use crate::id::Id;
use crate::model::{Timeline, User};
use crate::text::search_words;

/// Words of a handle and name that are indexed.
const WORDS_MAX: usize = 16;
/// Matches read from each shard, and ranked in all.
const MATCHES_PER_SHARD: u32 = 100;
const RANKED_MAX: usize = 200;
/// Reads for one page. It is short if too many of their users are hidden from the caller.
const READS_MAX: usize = 3;

/// The words under which a user is found.
pub(crate) fn index_words(handle: &str, name: &str) -> Vec<String> {
    let mut words = search_words(&format!("{handle} {name}"));
    words.truncate(WORDS_MAX);
    words
}

impl Service {
    /// Finds the users with a word that starts with each word of `text`.
    pub async fn search_people(
        &self,
        caller: Id,
        text: &str,
        after: Option<&str>,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<User>, FeedError> {
        if text.chars().count() > NAME_MAX {
            return Err(FeedError::Invalid(format!("q: use at most {NAME_MAX} characters")));
        }
        let cursor = after
            .map(SearchCursor::parse)
            .transpose()
            .map_err(|error| FeedError::Invalid(error.to_string()))?;

        let mut words = search_words(text);
        words.sort_by_key(|word| Reverse(word.len()));
        let Some(longest) = words.first() else { return Ok(Timeline { items: Vec::new(), next: None }) };
        let second = words.get(1).unwrap_or(longest);
        let search = Search { service: self, caller, words: &words, longest, second, deadline };
        if let Some(cursor) = cursor {
            return search.fill_page(Vec::new(), cursor, limit).await;
        }

        let mut items = search.ranked(text).await?;
        let cursor = SearchCursor {
            last: None,
            ranked: items.iter().take(limit).map(|user| user.author.id).collect(),
        };
        if items.len() <= limit {
            return search.fill_page(items, cursor, limit).await;
        }
        items.truncate(limit);
        Ok(Timeline { items, next: Some(cursor.encode()) })
    }
}

struct Search<'a> {
    service: &'a Service,
    caller: Id,
    words: &'a [String],
    /// The two words that the index is searched for.
    longest: &'a str,
    second: &'a str,
    deadline: Deadline,
}

impl Search<'_> {
    /// An exact handle first, then the users that the caller follows, then by followers.
    async fn ranked(&self, text: &str) -> Result<Vec<User>, FeedError> {
        let storage = &self.service.deps.storage;
        // The index lags behind a sign-up; the handle does not.
        let handle = text.trim().trim_start_matches('@').to_lowercase();
        let exact = match check_handle(&handle) {
            Ok(()) => storage.account(&handle).await?.map(|account| account.id),
            Err(_) => None,
        };

        let mut ids = Vec::from_iter(exact);
        for id in storage.search_users(self.longest, self.second, MATCHES_PER_SHARD).await? {
            if ids.len() < RANKED_MAX && !ids.contains(&id) {
                ids.push(id);
            }
        }

        let mut users = self.matching(&ids).await?;
        users.sort_by_key(|user| {
            Reverse((Some(user.author.id) == exact, user.you.is_some_and(|you| you.follow), user.followers))
        });
        Ok(users)
    }

    /// Adds the matches that follow `cursor` to `items`.
    async fn fill_page(
        &self,
        mut items: Vec<User>,
        mut cursor: SearchCursor,
        limit: usize,
    ) -> Result<Timeline<User>, FeedError> {
        let storage = &self.service.deps.storage;
        // One more shows whether there is another page.
        let batch = PAGE_SIZE_MAX + 1;
        for _ in 0..READS_MAX {
            let mut ids = storage.search_users_after(self.longest, self.second, cursor.last, batch).await?;
            let end_of_batch = ids.get(batch - 1).copied();
            ids.retain(|id| !cursor.ranked.contains(id));

            for user in self.matching(&ids).await? {
                if items.len() == limit {
                    return Ok(Timeline { items, next: Some(cursor.encode()) });
                }
                cursor.last = Some(user.author.id);
                items.push(user);
            }

            if end_of_batch.is_none() {
                return Ok(Timeline { items, next: None });
            }
            cursor.last = end_of_batch;
        }
        Ok(Timeline { items, next: Some(cursor.encode()) })
    }

    /// Checks every word against the profiles, because the index may still hold an earlier name.
    async fn matching(&self, ids: &[Id]) -> Result<Vec<User>, FeedError> {
        let mut users = self.service.profiles(self.caller, ids, self.deadline).await?;
        users.retain(|user| {
            let own = index_words(&user.author.handle, &user.author.name);
            self.words.iter().all(|word| own.iter().any(|own| own.starts_with(word.as_str())))
        });
        Ok(users)
    }
}

struct SearchCursor {
    /// The position in the order of ids.
    last: Option<Id>,
    ranked: Vec<Id>,
}

impl SearchCursor {
    fn encode(&self) -> String {
        let mut bytes = self.last.map_or(0, Id::get).to_be_bytes().to_vec();
        bytes.extend(self.ranked.iter().flat_map(|id| id.get().to_be_bytes()));
        URL_SAFE_NO_PAD.encode(bytes)
    }

    fn parse(text: &str) -> Result<SearchCursor, InvalidCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| InvalidCursor)?;
        let ([last, ranked @ ..], []) = bytes.as_chunks::<8>() else { return Err(InvalidCursor) };
        if ranked.len() > PAGE_SIZE_MAX {
            return Err(InvalidCursor);
        }

        let id = |bytes: &[u8; 8]| Id::try_from(u64::from_be_bytes(*bytes)).map_err(|_| InvalidCursor);
        let last = if *last == [0; 8] { None } else { Some(id(last)?) };
        Ok(SearchCursor { last, ranked: ranked.iter().map(id).collect::<Result<_, _>>()? })
    }
}
