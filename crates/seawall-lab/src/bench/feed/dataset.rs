//! The feed benchmark's users, follows and posts, generated from one seed and identical for both sides.

use seawall_policy::Rng;

use super::PAGE_SIZE;
use crate::bench::graph::linkbench::degree;

const SEED: u64 = 0x5EA_F00D;
pub(super) const POSTS_PER_USER: usize = 3;
/// The most candidate posts for one feed (`feed.len`).
const CANDIDATES_MAX: usize = 500;
/// The text of every post.
pub(super) const TEXT: &str = "The tide was out this morning, so we walked to the old sea wall and counted the boats \
    that were waiting for the water to come back.";
/// Posts are spread over this many seconds.
const WEEK: u64 = 7 * 86_400;

/// Dataset size.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scale {
    pub users: usize,
    /// How many of the users read their feed.
    pub readers: usize,
}

#[derive(Debug)]
pub(super) struct Dataset {
    pub users: usize,
    /// (follower, followed) pairs.
    pub follows: Vec<(usize, usize)>,
    /// Author and Unix time in seconds of each post. Only users visible to some reader have posts,
    /// [`POSTS_PER_USER`] each, because unread posts would only slow down loading.
    pub posts: Vec<(usize, i64)>,
    /// Each reader and its number of candidate posts. Users with too few for a full page are not readers.
    pub readers: Vec<(usize, usize)>,
}

impl Dataset {
    pub(super) fn generate(Scale { users, readers }: Scale, now: i64) -> Dataset {
        let mut rng = Rng::new(SEED);
        let (mut follows, mut eligible) = (Vec::new(), Vec::new());
        for user in 0..users {
            let degree = degree(&mut rng).min(users as u64 - 1) as usize;
            // Consecutive users from a random start: all distinct, and never the user itself.
            let first = rng.below(users as u64) as usize;
            let others = (first..).map(|other| other % users).filter(|other| *other != user);
            follows.extend(others.take(degree).map(|other| (user, other)));
            let candidates = ((degree + 1) * POSTS_PER_USER).min(CANDIDATES_MAX);
            if candidates >= PAGE_SIZE {
                eligible.push((user, candidates));
            }
        }
        let step = (eligible.len() / readers).max(1);
        let readers: Vec<_> = eligible.into_iter().step_by(step).take(readers).collect();
        let mut is_visible = vec![false; users];
        let mut remaining_readers = readers.iter().map(|(reader, _)| *reader).peekable();
        for (user, other) in &follows {
            while remaining_readers.next_if(|reader| reader < user).is_some() {}
            if remaining_readers.peek() == Some(user) {
                (is_visible[*user], is_visible[*other]) = (true, true);
            }
        }
        let authors = (0..users).filter(|user| is_visible[*user]);
        let posts = authors
            .flat_map(|author| [author; POSTS_PER_USER])
            .map(|author| (author, now - rng.below(WEEK) as i64))
            .collect();
        Dataset { users, follows, posts, readers }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn readers_have_full_page_and_no_self_follows() {
        let dataset = Dataset::generate(Scale { users: 2_000, readers: 20 }, 1_000_000);
        assert_eq!(dataset.readers.len(), 20);
        let distinct: HashSet<_> = dataset.follows.iter().collect();
        assert_eq!(distinct.len(), dataset.follows.len());
        assert!(dataset.follows.iter().all(|(user, other)| user != other));
        for (reader, candidates) in dataset.readers {
            let follows = dataset.follows.iter().filter(|(user, _)| *user == reader);
            let visible: HashSet<_> = follows.map(|(_, other)| *other).chain([reader]).collect();
            let posts = dataset.posts.iter().filter(|(author, _)| visible.contains(author)).count();
            assert!(candidates >= PAGE_SIZE && candidates == posts.min(CANDIDATES_MAX));
        }
    }
}
