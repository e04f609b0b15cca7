//! A reader's blocks, hides and reactions for one page.
//!
//! A reader's next first page usually differs from the last by a few posts, so the graph is asked only about those.

use seawall_net::resp::client::Pipeline;
use seawall_net::resp::{Replies, Value};

use super::users_on_page;
use crate::cache::message::Entry;
use crate::error::FeedError;
use crate::graph::changes::READER_LISTS;
use crate::graph::{EdgeWithFields, edges_with_fields, query};
use crate::id::Id;
use crate::model::Reaction;

/// A page has at most about a hundred entries and these lists are mostly empty, so they are searched linearly.
#[derive(Debug, Default)]
pub(super) struct ReaderState {
    /// The users and posts that the other fields cover.
    covered: Subjects,
    blocked: Vec<Id>,
    hidden: Vec<Id>,
    reactions: Vec<(Id, Reaction)>,
}

#[derive(Debug, Default)]
struct Subjects {
    users: Vec<Id>,
    posts: Vec<Id>,
}

impl Subjects {
    fn covers(&self, entry: &Entry) -> bool {
        self.posts.contains(&entry.post)
            && self.users.contains(&entry.author)
            && entry.shared_by.is_none_or(|sharer| self.users.contains(&sharer))
    }
}

impl ReaderState {
    pub(super) fn is_blocked(&self, user: Id) -> bool {
        self.blocked.contains(&user)
    }

    pub(super) fn is_hidden(&self, post: Id) -> bool {
        self.hidden.contains(&post)
    }

    pub(super) fn reaction(&self, post: Id) -> Option<Reaction> {
        self.reactions.iter().find(|(id, _)| *id == post).map(|(_, reaction)| *reaction)
    }

    /// Bytes on the heap.
    pub(super) fn size(&self) -> usize {
        let ids = [&self.covered.users, &self.covered.posts, &self.blocked, &self.hidden];
        ids.iter().map(|ids| ids.capacity() * size_of::<Id>()).sum::<usize>()
            + size_of_val(&self.reactions[..])
    }
}

/// Reads what a known [`ReaderState`] lacks for a page.
pub(super) struct ReaderQuery {
    unknown: Subjects,
    /// The page's state, without the unknown subjects' entries.
    state: ReaderState,
}

impl ReaderQuery {
    /// Returns `None` if `known` covers the page.
    pub(super) fn new(known: &ReaderState, page: &[Entry]) -> Option<ReaderQuery> {
        if page.iter().all(|entry| known.covered.covers(entry)) {
            return None;
        }

        let users = users_on_page(page);
        let posts = Vec::from_iter(page.iter().map(|entry| entry.post));
        let outside =
            |ids: &[Id], set: &[Id]| Vec::from_iter(ids.iter().filter(|id| !set.contains(id)).copied());
        let within =
            |ids: &[Id], set: &[Id]| Vec::from_iter(ids.iter().filter(|id| set.contains(id)).copied());
        let unknown = Subjects {
            users: outside(&users, &known.covered.users),
            posts: outside(&posts, &known.covered.posts),
        };
        let state = ReaderState {
            blocked: within(&known.blocked, &users),
            hidden: within(&known.hidden, &posts),
            reactions: known.reactions.iter().filter(|(post, _)| posts.contains(post)).copied().collect(),
            covered: Subjects { users, posts },
        };
        Some(ReaderQuery { unknown, state })
    }

    pub(super) fn request(&self, reader: Id, pipeline: &mut Pipeline) {
        let Subjects { users, posts } = &self.unknown;
        for (list, to) in READER_LISTS.into_iter().zip([users, posts, posts]).filter(|(_, to)| !to.is_empty())
        {
            query::get(pipeline, reader, list, to);
        }
    }

    pub(super) fn decode(self, replies: &mut Replies<'_>) -> Result<ReaderState, FeedError> {
        let ReaderQuery { unknown, mut state } = self;
        if !unknown.users.is_empty() {
            state.blocked.extend(decode_targets(replies)?);
        }
        if !unknown.posts.is_empty() {
            state.hidden.extend(decode_targets(replies)?);
            let reactions = edges_with_fields(replies, |reaction: &mut Reaction, name, value| {
                if name == b"reaction" {
                    *reaction = value.text().and_then(Reaction::from_name).unwrap_or_default();
                }
            })?;
            state
                .reactions
                .extend(reactions.into_iter().map(|EdgeWithFields { edge, fields }| (edge.to, fields)));
        }
        Ok(state)
    }
}

fn decode_targets(replies: &mut Replies<'_>) -> Result<impl Iterator<Item = Id> + use<>, FeedError> {
    let ignore_field = |(): &mut (), _: &[u8], _: Value<'_>| {};
    Ok(edges_with_fields(replies, ignore_field)?.into_iter().map(|item| item.edge.to))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;
    use crate::time::Timestamp;

    fn query(known: &ReaderState, page: &[(u64, u64)]) -> Option<ReaderQuery> {
        let entry =
            |(post, author): &(u64, u64)| Entry::new(id(*post), id(*author), None, Timestamp::default());
        ReaderQuery::new(known, &Vec::from_iter(page.iter().map(entry)))
    }

    fn decode(query: ReaderQuery, replies: &str) -> ReaderState {
        query.decode(&mut Replies::new(replies.replace(' ', "\r\n").as_bytes())).unwrap()
    }

    #[test]
    fn next_page_reads_only_new_subjects_and_keeps_the_rest() {
        let first = query(&ReaderState::default(), &[(10, 1), (11, 2), (12, 1)]).unwrap();
        let first = decode(first, "*1 *3 :2 :0 *0 *1 *3 :12 :0 *0 *1 *3 :10 :0 *2 $8 reaction $3 wow ");
        assert!(query(&first, &[(12, 1), (11, 2)]).is_none());
        let shared = Entry::new(id(10), id(1), Some(id(3)), Timestamp::default());
        assert_eq!(ReaderQuery::new(&first, &[shared]).unwrap().unknown.users, [id(3)]);

        let second = query(&first, &[(13, 1), (10, 1), (11, 2)]).unwrap();
        assert_eq!((&second.unknown.users, &second.unknown.posts), (&vec![], &vec![id(13)]));
        let second = decode(second, "*1 *3 :13 :0 *0 *0 ");
        assert!(second.is_blocked(id(2)) && !second.is_blocked(id(1)));
        assert_eq!((&second.hidden, second.reaction(id(10))), (&vec![id(13)], Some(Reaction::Wow)));
        assert_eq!(query(&second, &[(12, 1)]).unwrap().unknown.posts, [id(12)], "it had left the page");
    }
}
