//! What could be in somebody's feed, read from the graph: whom they follow, what those posted and shared, and what is
//! known of each for the ranker.
//!
//! Three round trips whatever the number of people: the reader's own lists; the newest of everybody followed; what the
//! chosen posts have got. From memory all of it takes the graph a few microseconds a list. Where some have posted more than
//! their equal part and the feed has room for it, their lists alone are read further.

use std::collections::HashMap;

use seawall_net::resp::client::Pipeline;
use seawall_net::resp::{Answers, Value};
use seawall_policy::deadline::Deadline;

use crate::cache::message::Entry;
use crate::graph::query::range;
use crate::graph::{Edge, Graph, Object, Rich, counts, edges, number, objects, rich};
use crate::id::Id;
use crate::rank::{Evidence, Tally};
use crate::refusal::Refusal;
use crate::time::Timestamp;

/// People whose posts are read for one feed. Whoever follows more gets those of a part of them, another part each hour.
pub(super) const FOLLOWED_MAX: u64 = 2_000;
/// Posts read in one round trip, shared equally between those who are followed.
const HEADS_SUM: usize = 4_000;
/// Posts read of one person.
const HEAD_MAX: usize = 500;
/// The least that is read of one person.
const HEAD_MIN: usize = 3;
/// How often lists are read further. Each time it is some eight times as far: from 3 posts to 500.
const FURTHER_MAX: usize = 3;
/// People with whom the reader had most recently to do.
const TALLIES: u64 = 500;
/// Posts the reader hid lately.
const HIDDEN: u64 = 100;
/// What is left of a hidden post's weight after so many seconds is half.
const HIDDEN_HALF: f32 = 14.0 * 86_400.0;
/// The same for how much somebody posts.
const POSTS_HALF: f32 = 7.0 * 86_400.0;

/// One that could be in the feed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Candidate {
    pub(super) entry: Entry,
    pub(super) evidence: Evidence,
    /// How many posts of its author the reader hid, less the longer ago.
    pub(super) hidden: f32,
}

/// What was found.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    /// Newest first.
    pub(super) candidates: Vec<Candidate>,
    pub(super) follows: u32,
    pub(super) celebrities: Vec<Id>,
    /// What somebody posted, or what posts have got, could not be had.
    pub(super) is_partial: bool,
}

/// How much to gather.
#[derive(Debug, Clone, Copy)]
pub(super) struct Extent {
    /// Candidates at most.
    pub(super) candidates: usize,
    /// Whoever has more followers is looked for by every reader.
    pub(super) celebrity: u32,
}

/// What the reader's own lists say.
struct Reader {
    follows: u32,
    people: Vec<Id>,
    given: HashMap<Id, Tally>,
    received: HashMap<Id, Tally>,
    hidden: HashMap<Id, f32>,
}

pub(super) async fn gather(
    graph: &Graph,
    reader: Id,
    now: u32,
    extent: Extent,
    deadline: Deadline,
) -> Result<Gathered, Refusal> {
    let known = about(graph, reader, now, deadline).await?;
    let (mut heads, is_partial) = heads(graph, &known.people, now, extent.candidates, deadline).await?;

    let mut found = Gathered { follows: known.follows, is_partial, ..Gathered::default() };
    let is_celebrity = |head: &&Head| head.followers > extent.celebrity && head.person != reader;
    found.celebrities = heads.iter().filter(is_celebrity).map(|head| head.person).collect();
    let mut entries = merged(&heads, extent.candidates);
    for _ in 0..FURTHER_MAX {
        let further = read_further(graph, &mut heads, &entries, extent.candidates, deadline).await;
        found.is_partial |= further.is_err();
        if further != Ok(true) {
            break;
        }
        entries = merged(&heads, extent.candidates);
    }
    let (counted, is_partial) = engagement(graph, &mut entries, deadline).await?;
    found.is_partial |= is_partial;

    let by_person: HashMap<Id, &Head> = heads.iter().map(|head| (head.person, head)).collect();
    found.candidates = entries
        .into_iter()
        .zip(counted)
        .map(|(entry, [likes, comments, shares])| {
            let head = by_person.get(&entry.author);
            let evidence = Evidence {
                given: known.given.get(&entry.author).copied().unwrap_or_default(),
                received: known.received.get(&entry.author).copied().unwrap_or_default(),
                posted: entry.at.seconds(),
                author_posts: head.map_or(0.0, |head| head.activity),
                author_followers: head.map_or(0, |head| head.followers),
                likes,
                comments,
                shares,
            };
            let hidden = known.hidden.get(&entry.author).copied().unwrap_or_default();
            Candidate { entry, evidence, hidden }
        })
        .collect();
    Ok(found)
}

/// The newest of all lists.
fn merged(heads: &[Head], max: usize) -> Vec<Entry> {
    let mut entries = Vec::new();
    for head in heads {
        entries.extend(head.posted.edges.iter().map(|edge| entry(edge, head.person, None)));
        // Whose they are is found out once it is known which of them matter.
        entries.extend(head.shared.edges.iter().map(|edge| entry(edge, head.person, Some(head.person))));
    }
    newest(&mut entries, max);
    entries
}

fn entry(edge: &Edge, author: Id, by: Option<Id>) -> Entry {
    Entry { post: edge.to, author, by, at: edge.at, score: 0.0 }
}

/// Newest first, each post once: where it stands for its author rather than for somebody who shared it soon after.
fn newest(entries: &mut Vec<Entry>, max: usize) {
    entries.sort_unstable_by_key(|entry| (entry.post, entry.by.is_some(), std::cmp::Reverse(entry.at)));
    entries.dedup_by_key(|entry| entry.post);
    entries.sort_unstable_by_key(Entry::newest_first);
    entries.truncate(max);
}

async fn about(graph: &Graph, reader: Id, now: u32, deadline: Deadline) -> Result<Reader, Refusal> {
    let mut ask = Pipeline::new();
    ask.command(3).word("ASSOC.COUNT").number(reader.get()).word("follows");
    range(&mut ask, reader, "follows", 0, FOLLOWED_MAX);
    for (list, limit) in [("interacted", TALLIES), ("interacted_by", TALLIES), ("hides", HIDDEN)] {
        ask.command(6).word("ASSOC.RANGE").number(reader.get()).word(list);
        ask.number(0).number(limit).word("WITHDATA");
    }
    let answered = graph.read_much(&ask, deadline).await?;
    let answers = &mut answered.values();

    let follows = u64::try_from(number(answers)?).unwrap_or(0);
    let mut people: Vec<Id> = edges(answers)?.iter().map(|edge| edge.to).collect();
    let (given, received) = (tallies(answers)?, tallies(answers)?);
    let mut hidden = HashMap::new();
    let author = |author: &mut Option<Id>, name: &[u8], value: Value<'_>| {
        if name == b"author" {
            *author = value.number().and_then(|id| Id::try_from(id).ok());
        }
    };
    for Rich { edge, fields } in rich(answers, author)? {
        if let Some(author) = fields {
            *hidden.entry(author).or_default() += left(now, edge.at, HIDDEN_HALF);
        }
    }
    if follows > FOLLOWED_MAX {
        people = some_of(graph, reader, now, follows, deadline).await?;
    }
    // One's own posts are in one's feed, too.
    people.push(reader);
    Ok(Reader { follows: u32::try_from(follows).unwrap_or(u32::MAX), people, given, received, hidden })
}

/// Another part of a long list each hour.
async fn some_of(
    graph: &Graph,
    reader: Id,
    now: u32,
    follows: u64,
    deadline: Deadline,
) -> Result<Vec<Id>, Refusal> {
    let parts = follows.div_ceil(FOLLOWED_MAX);
    let from = (u64::from(now / 3600) + reader.get()) % parts * FOLLOWED_MAX;
    let mut ask = Pipeline::new();
    range(&mut ask, reader, "follows", from.min(follows - FOLLOWED_MAX), FOLLOWED_MAX);
    let answered = graph.read_much(&ask, deadline).await?;
    Ok(edges(&mut answered.values())?.iter().map(|edge| edge.to).collect())
}

fn tallies(answers: &mut Answers<'_>) -> Result<HashMap<Id, Tally>, Refusal> {
    Ok(crate::graph::tallies(answers)?.into_iter().collect())
}

/// What somebody posted and shared lately.
struct Head {
    person: Id,
    followers: u32,
    posted: List,
    shared: List,
    activity: f32,
}

/// The beginning of a list, newest first.
struct List {
    edges: Vec<Edge>,
    /// So many were asked for: where all of them came, there may be more.
    asked: u64,
}

impl List {
    /// Whether what was not read of it may be newer than a moment.
    fn may_go_on(&self, after: Timestamp) -> bool {
        self.edges.len() as u64 == self.asked && self.edges.last().is_some_and(|last| last.at > after)
    }
}

async fn heads(
    graph: &Graph,
    people: &[Id],
    now: u32,
    candidates: usize,
    deadline: Deadline,
) -> Result<(Vec<Head>, bool), Refusal> {
    let each = (HEADS_SUM / people.len().max(1)).clamp(HEAD_MIN, HEAD_MAX).min(candidates) as u64;
    let mut ask = Pipeline::new();
    // Answered whatever happens: one person whose shard cannot be asked must not cost everybody else's posts.
    ask.command(1).word("PING");
    many(&mut ask, &["ASSOC.MCOUNT", "followed_by"], people);
    for person in people {
        range(&mut ask, *person, "authored", 0, each);
        range(&mut ask, *person, "shares", 0, each.div_ceil(4));
    }
    let answered = graph.read_much(&ask, deadline).await?;
    let answers = &mut answered.values();
    answers.pass();
    let mut is_partial = false;
    let followers = counts(answers).unwrap_or_else(|_| {
        is_partial = true;
        vec![0; people.len()]
    });
    let mut list = |asked| {
        let edges = edges(answers);
        is_partial |= edges.is_err();
        List { edges: edges.unwrap_or_default(), asked }
    };
    let head = |(person, followers): (&Id, u32)| {
        let (posted, shared) = (list(each), list(each.div_ceil(4)));
        let activity = posted.edges.iter().map(|edge| left(now, edge.at, POSTS_HALF)).sum();
        Head { person: *person, followers, posted, shared, activity }
    };
    let heads = people.iter().zip(followers).map(head).collect();
    Ok((heads, is_partial))
}

/// Reads more of the lists whose rest may belong among the `chosen`; whether there were any.
async fn read_further(
    graph: &Graph,
    heads: &mut [Head],
    chosen: &[Entry],
    candidates: usize,
    deadline: Deadline,
) -> Result<bool, Refusal> {
    // While there is room, nothing is too old.
    let oldest =
        chosen.last().filter(|_| chosen.len() == candidates).map_or(Timestamp::default(), |last| last.at);
    let mut cut: Vec<_> = heads
        .iter_mut()
        .flat_map(|head| {
            [(head.person, "authored", &mut head.posted), (head.person, "shares", &mut head.shared)]
        })
        .filter(|(.., list)| list.may_go_on(oldest))
        .collect();
    let each = (HEADS_SUM / cut.len().max(1)).min(candidates) as u64;
    cut.retain(|(.., list)| list.asked < each);
    if cut.is_empty() {
        return Ok(false);
    }
    let mut ask = Pipeline::new();
    for (person, name, _) in &cut {
        range(&mut ask, *person, name, 0, each);
    }
    let answered = graph.read_much(&ask, deadline).await?;
    let answers = &mut answered.values();
    for (.., list) in cut {
        *list = List { edges: edges(answers)?, asked: each };
    }
    Ok(true)
}

/// Reactions, comments and shares of each; and whose the shared ones are. Those that are gone go. Also whether some of that
/// could not be had: then nothing is counted, or nothing shared is left.
async fn engagement(
    graph: &Graph,
    entries: &mut Vec<Entry>,
    deadline: Deadline,
) -> Result<(Vec<[u32; 3]>, bool), Refusal> {
    if entries.is_empty() {
        return Ok((Vec::new(), false));
    }
    let shared: Vec<Id> = entries.iter().filter(|entry| entry.by.is_some()).map(|entry| entry.post).collect();
    let posts: Vec<Id> = entries.iter().map(|entry| entry.post).collect();
    let mut ask = Pipeline::new();
    // As in `heads`: a call for several posts fails whole where the shard of one does.
    ask.command(1).word("PING");
    for list in ["liked_by", "has_comment", "shared_by"] {
        many(&mut ask, &["ASSOC.MCOUNT", list], &posts);
    }
    if !shared.is_empty() {
        many(&mut ask, &["OBJ.MGET"], &shared);
    }
    let answered = graph.read_much(&ask, deadline).await?;
    let answers = &mut answered.values();
    answers.pass();
    let all = [counts(answers), counts(answers), counts(answers)];
    let mut is_partial = all.iter().any(Result::is_err);
    let [likes, comments, shares] = all.map(|counts| counts.unwrap_or_else(|_| vec![0; posts.len()]));
    let mut authors = HashMap::new();
    if !shared.is_empty() {
        let found = objects(answers);
        is_partial |= found.is_err();
        for (post, object) in shared.iter().zip(found.unwrap_or_default()) {
            if let Some(Object::Post(found)) = object {
                authors.insert(*post, found.author);
            }
        }
    }
    let mut counted = Vec::with_capacity(entries.len());
    let mut each = likes.into_iter().zip(comments).zip(shares);
    entries.retain_mut(|entry| {
        let Some(((likes, comments), shares)) = each.next() else { return false };
        if entry.by.is_some() {
            let Some(author) = authors.get(&entry.post) else { return false };
            entry.author = *author;
        }
        counted.push([likes, comments, shares]);
        true
    });
    Ok((counted, is_partial))
}

/// What is left of one after the time between, when half is left after `half` seconds.
fn left(now: u32, at: Timestamp, half: f32) -> f32 {
    (-(now.saturating_sub(at.seconds()) as f32) / half).exp2()
}

/// A command that takes any number of ids behind its first words.
pub(super) fn many(ask: &mut Pipeline, words: &[&str], ids: &[Id]) {
    ask.command(words.len() + ids.len());
    for word in words {
        ask.word(word);
    }
    ask.numbers(ids.iter().map(|id| id.get()));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u64) -> Id {
        Id::try_from(n).unwrap()
    }

    #[test]
    fn the_newest_are_taken_each_once_and_rather_for_its_author() {
        let edge = |to: u64, at: u32| Edge { to: id(to), at: Timestamp::new(at, 0) };
        let (ann, bob) = (id(1), id(2));
        let mut entries = vec![
            entry(&edge(10, 100), ann, None),
            entry(&edge(10, 150), bob, Some(bob)),
            entry(&edge(11, 120), bob, Some(bob)),
            entry(&edge(11, 130), ann, Some(ann)),
            entry(&edge(12, 90), ann, None),
        ];
        newest(&mut entries, 2);
        let taken: Vec<_> = entries.iter().map(|entry| (entry.post, entry.by, entry.at.seconds())).collect();
        assert_eq!(taken, [(id(11), Some(ann), 130), (id(10), None, 100)]);
    }

    #[test]
    fn half_is_left_after_its_time() {
        assert!((left(1_000_000, Timestamp::new(1_000_000 - 604_800, 0), POSTS_HALF) - 0.5).abs() < 1e-6);
        assert_eq!(left(5, Timestamp::new(9, 0), POSTS_HALF), 1.0, "a clock that is ahead");
    }
}
