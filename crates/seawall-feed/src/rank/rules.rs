//! Re-ranking rules, applied to the whole list after scoring.
//!
//! - Posts already shown go below all others. They are not removed, because an empty feed is worse.
//! - Authors whose posts the reader hid get a penalty that decays over time.
//! - No author or sharer appears three times in a row while another one's post is left.
//! - A post is not repeated within 40 positions, regardless of the sharer (as Mastodon does for boosts).

/// Positions after a post in which it is not repeated.
const REPEAT_WINDOW: usize = 40;
/// Penalty per hidden post on its author's other posts, in [`Model::scores`](super::Model::scores) points:
/// odds of 1 to 7, about the cost of a day of age.
const HIDDEN_PENALTY: f32 = 2.0;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ScoredPost {
    pub post: u64,
    pub author: u64,
    /// The sharer, if the post appears because of a share.
    pub shared_by: Option<u64>,
    pub score: f32,
    /// The reader has already seen it.
    pub shown: bool,
    /// Time-decayed count of this author's posts that the reader hid.
    pub hidden: f32,
}

impl ScoredPost {
    /// The sharer if there is one, else the author.
    fn source(&self) -> u64 {
        self.shared_by.unwrap_or(self.author)
    }
}

/// Returns the display order as indices into `posts`. Ties keep their input order, and duplicates that are
/// too close together are dropped.
#[must_use]
pub fn order(posts: &[ScoredPost]) -> Vec<usize> {
    let mut remaining: Vec<(bool, f32, usize)> = posts
        .iter()
        .enumerate()
        .map(|(i, post)| (post.shown, post.score - HIDDEN_PENALTY * post.hidden, i))
        .collect();
    // Sort the best to the end, where removal is cheap.
    remaining.sort_unstable_by(|a, b| (b.0.cmp(&a.0)).then(a.1.total_cmp(&b.1)).then(b.2.cmp(&a.2)));
    let mut order: Vec<usize> = Vec::with_capacity(posts.len());
    while let Some(&(shown, ..)) = remaining.last() {
        // Searches the whole feed, of at most 500 posts: a prolific author's may fill all but its end.
        let pick = remaining
            .iter()
            .rposition(|(is_shown, _, i)| *is_shown == shown && !is_third_in_a_row(posts, &order, *i))
            .unwrap_or(remaining.len() - 1);
        let (.., next) = remaining.remove(pick);
        if !order.iter().rev().take(REPEAT_WINDOW).any(|i| posts[*i].post == posts[next].post) {
            order.push(next);
        }
    }
    order
}

/// Whether `next` would be the third in a row with the same author or source.
fn is_third_in_a_row(posts: &[ScoredPost], order: &[usize], next: usize) -> bool {
    let [.., a, b] = order else { return false };
    let (a, b, next) = (&posts[*a], &posts[*b], &posts[next]);
    (a.author == next.author && b.author == next.author)
        || (a.source() == next.source() && b.source() == next.source())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Posts 0, 1, 2 … by these authors, best first.
    fn posts_by(authors: &[u64]) -> Vec<ScoredPost> {
        let post = |(i, author): (usize, &u64)| ScoredPost {
            post: i as u64,
            author: *author,
            shared_by: None,
            score: -(i as f32),
            shown: false,
            hidden: 0.0,
        };
        authors.iter().enumerate().map(post).collect()
    }

    #[test]
    fn orders_by_score_and_keeps_ties_stable() {
        let mut posts = posts_by(&[1, 2, 3, 4]);
        posts[3].score = 5.0;
        posts[1].score = posts[2].score;
        assert_eq!(order(&posts), [3, 0, 1, 2]);
    }

    #[test]
    fn avoids_three_consecutive_posts_by_one_author() {
        assert_eq!(order(&posts_by(&[1, 1, 1, 1, 1, 2, 3])), [0, 1, 5, 2, 3, 6, 4]);
        assert_eq!(order(&posts_by(&[1, 1, 1, 1])), [0, 1, 2, 3]);
    }

    #[test]
    fn avoids_three_consecutive_shares_by_one_user() {
        let mut posts = posts_by(&[1, 2, 3, 4]);
        for post in &mut posts[..3] {
            post.shared_by = Some(9);
        }
        assert_eq!(order(&posts), [0, 1, 3, 2]);
    }

    #[test]
    fn prolific_author_does_not_bury_another() {
        let mut authors = vec![1; 499];
        authors.push(2);
        let order = order(&posts_by(&authors));
        assert_eq!(order.iter().position(|i| *i == 499), Some(2));
    }

    #[test]
    fn shown_posts_go_last_but_remain() {
        let mut posts = posts_by(&[1, 1, 1, 1, 2]);
        posts[0].shown = true;
        posts[4].shown = true;
        // The diversity rule does not promote shown posts.
        assert_eq!(order(&posts), [1, 2, 3, 4, 0]);
    }

    #[test]
    fn hidden_author_penalty_applies_until_it_decays() {
        let mut posts = posts_by(&[1, 2, 3]);
        posts[0].hidden = 1.0;
        assert_eq!(order(&posts), [1, 0, 2]);
        posts[0].hidden = 0.1;
        assert_eq!(order(&posts), [0, 1, 2]);
    }

    #[test]
    fn post_is_not_repeated_within_40_positions() {
        let mut posts = posts_by(&(0..80).collect::<Vec<_>>());
        for i in [41, 43] {
            posts[i] = ScoredPost { post: 1, shared_by: Some(7), ..posts[i] };
        }
        let order = order(&posts);
        assert!(!order.contains(&41), "40 positions below the first");
        assert!(order.contains(&43), "41 positions below the first");
    }

    fn any_post() -> impl Strategy<Value = ScoredPost> {
        let shared_by = prop::option::weighted(0.3, 0..6u64);
        (0..60u64, 0..6u64, shared_by, -9.0..9.0f32, any::<bool>(), 0.0..3.0f32).prop_map(
            |(post, author, shared_by, score, shown, hidden)| ScoredPost {
                post,
                author,
                shared_by,
                score,
                shown,
                hidden,
            },
        )
    }

    proptest! {
        #[test]
        fn only_nearby_duplicates_are_dropped(posts in prop::collection::vec(any_post(), 0..200)) {
            let order = order(&posts);
            let mut seen = order.clone();
            seen.sort_unstable();
            seen.dedup();
            prop_assert_eq!(seen.len(), order.len());
            for post in &posts {
                prop_assert!(order.iter().any(|i| posts[*i].post == post.post));
            }
            for window in order.windows(order.len().clamp(1, REPEAT_WINDOW + 1)) {
                let mut window: Vec<u64> = window.iter().map(|i| posts[*i].post).collect();
                window.sort_unstable();
                prop_assert!(window.windows(2).all(|pair| pair[0] != pair[1]));
            }
            prop_assert!(order.is_sorted_by_key(|i| posts[*i].shown));
        }
    }
}
