//! Feature extraction. Training and serving share this code, so there is no training/serving skew.
//!
//! Unbounded values (ages, counts) are log-scaled: going from one like to two matters, from 100 to 101 does
//! not. Rank features compare candidates within the list, such as which is *newest*. They are reciprocal
//! ranks (1, 1/2, 1/3 …), which barely change after the first ten, so a model trained on lists of 30 can rank
//! lists of 500.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decay::DecayedCounts;

/// The raw ranking signals of one candidate post, for one reader.
///
/// Counts are finite and non-negative; `wire` rejects anything else.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct CandidateSignals {
    /// The reader's interactions with the author: likes, comments, visits.
    pub given: DecayedCounts,
    /// The author's interactions with the reader.
    pub received: DecayedCounts,
    /// When it was posted, in Unix seconds.
    pub posted: u32,
    /// The author's post count, with a half-life of one week.
    pub author_posts: f32,
    pub author_followers: u32,
    pub likes: u32,
    pub comments: u32,
    pub shares: u32,
}

/// One numeric input of the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum Feature {
    /// `-log2(1 + age in minutes)`: higher is newer.
    Newness,
    /// 1 when new, 1/2 after an hour.
    NewThisHour,
    /// 1 when new, 1/2 after a day.
    NewToday,
    /// Reciprocal rank by posting time.
    #[serde(rename = "newest_place")]
    NewestRank,
    /// 1 if the post is newer than the reader's last interaction with the author.
    Unanswered,
    /// [`Feature::NewThisHour`] if the post is unanswered, else 0.
    UnansweredThisHour,
    /// [`Feature::NewToday`] if the post is unanswered, else 0.
    UnansweredToday,
    /// 1 if both the post and the reader's last interaction with the author just happened; 1/2 if the older
    /// of the two was an hour ago.
    TogetherThisHour,
    /// Reciprocal rank by the later of the post and the reader's last interaction with the author.
    #[serde(rename = "together_place")]
    TogetherRank,
    /// `log2(1 + minutes)` since the reader's last interaction with the author.
    GivenAge,
    /// 1 if that interaction just happened, 1/2 after an hour.
    GivenThisHour,
    /// Reciprocal rank by the time of that interaction.
    #[serde(rename = "given_place")]
    GivenRank,
    /// The reader's interactions with the author, with a half-life of one day.
    GivenDay,
    /// The same with a half-life of one week.
    GivenWeek,
    /// The same with a half-life of four weeks.
    GivenMonth,
    /// The author's interactions with the reader, with a half-life of one day.
    ReceivedDay,
    /// The same with a half-life of one week.
    ReceivedWeek,
    /// The same with a half-life of four weeks.
    ReceivedMonth,
    /// The author's recent post count.
    AuthorPosts,
    AuthorFollowers,
    Likes,
    Comments,
    Shares,
}

impl Feature {
    /// All features, in discriminant order.
    pub const ALL: [Feature; 23] = {
        use Feature::*;
        [
            Newness,
            NewThisHour,
            NewToday,
            NewestRank,
            Unanswered,
            UnansweredThisHour,
            UnansweredToday,
            TogetherThisHour,
            TogetherRank,
            GivenAge,
            GivenThisHour,
            GivenRank,
            GivenDay,
            GivenWeek,
            GivenMonth,
            ReceivedDay,
            ReceivedWeek,
            ReceivedMonth,
            AuthorPosts,
            AuthorFollowers,
            Likes,
            Comments,
            Shares,
        ]
    };

    /// The reason that explanations attribute this feature to.
    #[must_use]
    pub fn reason(self) -> Reason {
        use Feature::*;
        match self {
            Newness | NewThisHour | NewToday | NewestRank | Unanswered | UnansweredThisHour
            | UnansweredToday => Reason::New,
            TogetherThisHour | TogetherRank | GivenAge | GivenThisHour | GivenRank | GivenDay | GivenWeek
            | GivenMonth => Reason::YouToThem,
            ReceivedDay | ReceivedWeek | ReceivedMonth => Reason::TheyToYou,
            AuthorPosts | AuthorFollowers => Reason::Author,
            Likes | Comments | Shares => Reason::Response,
        }
    }

    /// Whether the feature can only be higher for a newer post. Training keeps these weights non-negative, so
    /// the newer of two otherwise equal posts never ranks lower.
    pub(super) fn increases_with_recency(self) -> bool {
        use Feature::*;
        match self {
            Newness | NewThisHour | NewToday | NewestRank | Unanswered | UnansweredThisHour
            | UnansweredToday | TogetherThisHour | TogetherRank => true,
            GivenAge | GivenThisHour | GivenRank | GivenDay | GivenWeek | GivenMonth | ReceivedDay
            | ReceivedWeek | ReceivedMonth | AuthorPosts | AuthorFollowers | Likes | Comments | Shares => {
                false
            }
        }
    }
}

/// A group of features, used to explain a post's rank to the reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The post's recency.
    New,
    /// The reader's interactions with the author.
    YouToThem,
    /// The author's interactions with the reader.
    TheyToYou,
    /// The author's activity and follower count.
    Author,
    /// Engagement with the post.
    Response,
}

impl Reason {
    /// All reasons, in `wire` order.
    pub const ALL: [Reason; 5] =
        [Reason::New, Reason::YouToThem, Reason::TheyToYou, Reason::Author, Reason::Response];
}

const MINUTE: f32 = 60.0;
const HOUR: f32 = 3_600.0;
const DAY: f32 = 86_400.0;

pub(super) const FEATURE_COUNT: usize = Feature::ALL.len();

/// One candidate's feature vector, indexed by [`Feature`].
pub(super) type Row = [f32; FEATURE_COUNT];

/// The feature vectors of one candidate list.
#[derive(Debug, Clone, PartialEq)]
pub struct Features {
    rows: Vec<Row>,
}

impl Features {
    /// Extracts the features at time `now`, in Unix seconds.
    #[must_use]
    pub fn extract(candidates: &[CandidateSignals], now: u32) -> Features {
        use Feature::*;
        let mut rows: Vec<Row> = candidates.iter().map(|candidate| row(candidate, now)).collect();
        // Rank by raw times: the logarithms of old ones are too close to distinguish.
        set_reciprocal_rank(&mut rows, NewestRank, |i| candidates[i].posted);
        set_reciprocal_rank(&mut rows, GivenRank, |i| candidates[i].given.last);
        set_reciprocal_rank(&mut rows, TogetherRank, |i| candidates[i].posted.max(candidates[i].given.last));
        Features { rows }
    }

    /// One row per candidate, in input order.
    pub(super) fn rows(&self) -> &[Row] {
        &self.rows
    }
}

/// Computes the features that do not depend on other candidates.
fn row(candidate: &CandidateSignals, now: u32) -> Row {
    use Feature::*;
    let CandidateSignals { given, received, posted, .. } = candidate;
    let age = now.saturating_sub(*posted) as f32;
    let given_age = now.saturating_sub(given.last) as f32;
    let [given_day, given_week, given_month] = given.at(now);
    let [received_day, received_week, received_month] = received.at(now);
    let mut row = [0.0; FEATURE_COUNT];
    let mut set = |feature: Feature, value: f32| row[feature as usize] = value;
    let unanswered = f32::from(*posted > given.last);
    set(Newness, -log2_1p(age / MINUTE));
    set(NewThisHour, decay(age, HOUR));
    set(NewToday, decay(age, DAY));
    set(Unanswered, unanswered);
    set(UnansweredThisHour, unanswered * decay(age, HOUR));
    set(UnansweredToday, unanswered * decay(age, DAY));
    set(TogetherThisHour, decay(age.max(given_age), HOUR));
    set(GivenAge, log2_1p(given_age / MINUTE));
    set(GivenThisHour, decay(given_age, HOUR));
    set(GivenDay, log2_1p(given_day));
    set(GivenWeek, log2_1p(given_week));
    set(GivenMonth, log2_1p(given_month));
    set(ReceivedDay, log2_1p(received_day));
    set(ReceivedWeek, log2_1p(received_week));
    set(ReceivedMonth, log2_1p(received_month));
    set(AuthorPosts, log2_1p(candidate.author_posts));
    set(AuthorFollowers, log2_1p(candidate.author_followers as f32));
    set(Likes, log2_1p(candidate.likes as f32));
    set(Comments, log2_1p(candidate.comments as f32));
    set(Shares, log2_1p(candidate.shares as f32));
    row
}

/// Hyperbolic decay: 1 at age 0, 1/2 at `half` seconds, and never 0.
fn decay(age: f32, half: f32) -> f32 {
    half / (half + age)
}

fn log2_1p(count: f32) -> f32 {
    (1.0 + count).log2()
}

/// Sets `feature` to each candidate's reciprocal rank by descending key.
fn set_reciprocal_rank(rows: &mut [Row], feature: Feature, key: impl Fn(usize) -> u32) {
    let mut order: Vec<(u32, u32)> = (0..rows.len()).map(|i| (key(i), i as u32)).collect();
    order.sort_unstable_by(|a, b| b.cmp(a));
    let (mut rank, mut last) = (0.0, None);
    for (key, i) in order {
        // Dense ranking: twenty posts by one friend must not push the next friend down by twenty.
        if last.replace(key) != Some(key) {
            rank += 1.0;
        }
        rows[i as usize][feature as usize] = 1.0 / rank;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u32 = 1_800_000_000;

    fn value(features: &Features, index: usize, feature: Feature) -> f32 {
        features.rows[index][feature as usize]
    }

    #[test]
    fn all_arrays_are_in_discriminant_order() {
        assert!(Feature::ALL.into_iter().enumerate().all(|(i, feature)| feature as usize == i));
        assert!(Reason::ALL.into_iter().enumerate().all(|(i, reason)| reason as usize == i));
    }

    #[test]
    fn features_are_finite_for_extreme_inputs() {
        let max_counts = DecayedCounts { last: u32::MAX, day: f32::MAX, week: f32::MAX, month: f32::MAX };
        let full = CandidateSignals {
            given: max_counts,
            received: max_counts,
            posted: u32::MAX,
            author_posts: f32::MAX,
            author_followers: u32::MAX,
            likes: u32::MAX,
            comments: u32::MAX,
            shares: u32::MAX,
        };
        for now in [0, NOW, u32::MAX] {
            let features = Features::extract(&[full, CandidateSignals::default()], now);
            assert!(features.rows.iter().flatten().all(|value| value.is_finite()), "{features:?}");
        }
        assert_eq!(Features::extract(&[], NOW).rows.len(), 0);
    }

    #[test]
    fn tied_candidates_share_a_rank() {
        let posted = |ago| CandidateSignals { posted: NOW - ago, ..CandidateSignals::default() };
        let features = Features::extract(&[posted(9), posted(5), posted(9), posted(99)], NOW);
        let ranks = [0, 1, 2, 3].map(|i| value(&features, i, Feature::NewestRank));
        assert_eq!(ranks, [0.5, 1.0, 0.5, 1.0 / 3.0]);
    }

    #[test]
    fn post_is_unanswered_until_reader_interacts_with_author() {
        let given = DecayedCounts::default().add(NOW - 60, 1.0);
        let posts =
            [50, 70].map(|ago| CandidateSignals { given, posted: NOW - ago, ..CandidateSignals::default() });
        let features = Features::extract(&posts, NOW);
        assert_eq!([0, 1].map(|i| value(&features, i, Feature::Unanswered)), [1.0, 0.0]);
    }
}
