//! Model-based test: after random creates, edits and deletes, the index and a simple in-memory model return
//! the same results.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use seawall_chat::command::Command;
use seawall_chat::id::Id;
use seawall_chat::search::{Query, Sort};
use tempfile::tempdir;

use crate::search::{SearchProcess, caught_up, match_all};

const WORDS: [&str; 8] = ["gear", "Gear", "brass", "ENGINE", "東京都", "京", "élan", "x1"];

#[derive(Debug, Clone)]
enum Step {
    Send { channel: usize, words: Vec<usize> },
    Edit { index: usize, words: Vec<usize> },
    Pin { index: usize, pinned: bool },
    Delete { index: usize },
    DeleteMany { from: usize },
    DropChannel { channel: usize },
}

#[derive(Debug, Clone, Default)]
struct QuerySpec {
    channels: Vec<usize>,
    words: Vec<usize>,
    pinned: Option<bool>,
    min: Option<usize>,
    max: Option<usize>,
    offset: usize,
    limit: usize,
    is_oldest_first: bool,
}

#[derive(Debug, Clone)]
struct ModelMessage {
    channel: usize,
    content: String,
    pinned: bool,
}

fn text(words: &[usize]) -> String {
    words.iter().map(|w| WORDS[*w]).collect::<Vec<_>>().join(" ")
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let word_list = || prop::collection::vec(0..WORDS.len(), 1..4);
    let step = prop_oneof![
        8 => (0..3_usize, word_list()).prop_map(|(channel, words)| Step::Send { channel, words }),
        3 => (0..99_usize, word_list()).prop_map(|(index, words)| Step::Edit { index, words }),
        2 => (0..99_usize, any::<bool>()).prop_map(|(index, pinned)| Step::Pin { index, pinned }),
        3 => (0..99_usize).prop_map(|index| Step::Delete { index }),
        1 => (0..99_usize).prop_map(|from| Step::DeleteMany { from }),
        1 => (1..3_usize).prop_map(|channel| Step::DropChannel { channel }),
    ];
    prop::collection::vec(step, 1..60)
}

fn queries() -> impl Strategy<Value = Vec<QuerySpec>> {
    let one = (
        prop::collection::vec(0..3_usize, 0..4),
        prop::collection::vec(0..WORDS.len(), 0..3),
        any::<Option<bool>>(),
        prop::option::of(0..99_usize),
        prop::option::of(0..99_usize),
        0..8_usize,
        1..=25_usize,
        any::<bool>(),
    );
    let one = one.prop_map(|(channels, words, pinned, min, max, offset, limit, is_oldest_first)| QuerySpec {
        channels,
        words,
        pinned,
        min,
        max,
        offset,
        limit,
        is_oldest_first,
    });
    prop::collection::vec(one, 1..12)
}

/// The model's matching rule: a whole word, or a substring in scripts without word separators.
fn matches(content: &str, word: &str) -> bool {
    let (content, word) = (content.to_lowercase(), word.to_lowercase());
    if word.chars().all(char::is_alphabetic) && !word.is_ascii() && word != "élan" {
        return content.contains(&word);
    }
    content.split(' ').any(|w| w == word)
}

async fn run(s: &SearchProcess, ada: Id, steps: Vec<Step>, queries: Vec<QuerySpec>) {
    let (guild, general) = s.process.guild(ada, "engines").await;
    let mut channels =
        [Some(general), Some(s.process.channel(guild, "b").await), Some(s.process.channel(guild, "c").await)];
    let ids = channels.map(Option::unwrap_or_default);
    let mut model: BTreeMap<Id, ModelMessage> = BTreeMap::new();
    for step in steps {
        let nth = |index: usize| model.keys().nth(index % model.len().max(1)).copied();
        match step {
            Step::Send { channel, words } => {
                let Some(id) = channels[channel] else { continue };
                let content = text(&words);
                let message = s.process.send(ada, id, &content).await.unwrap();
                model.insert(message, ModelMessage { channel, content, pinned: false });
            }
            Step::Edit { index, words } => {
                let Some(message) = nth(index) else { continue };
                let entry = model.get_mut(&message).unwrap();
                entry.content = text(&words);
                s.edit(ada, ids[entry.channel], message, &entry.content).await;
            }
            Step::Pin { index, pinned } => {
                let Some(message) = nth(index) else { continue };
                let entry = model.get_mut(&message).unwrap();
                entry.pinned = pinned;
                let command = Command::Pin { channel: ids[entry.channel], message, pinned };
                s.process.as_user(ada, command).await.unwrap();
            }
            Step::Delete { index } => {
                let Some(message) = nth(index) else { continue };
                let entry = model.remove(&message).unwrap();
                s.delete(ada, ids[entry.channel], message).await;
            }
            Step::DeleteMany { from } => {
                let Some(first) = nth(from) else { continue };
                let channel = model[&first].channel;
                let later = model.range(first..).filter(|(_, entry)| entry.channel == channel);
                let messages: Vec<Id> = later.map(|(id, _)| *id).take(5).collect();
                if messages.len() < 2 {
                    continue;
                }
                model.retain(|id, _| !messages.contains(id));
                let command = Command::DeleteMessages { channel: ids[channel], messages };
                s.process.as_user(ada, command).await.unwrap();
            }
            Step::DropChannel { channel } => {
                let Some(id) = channels[channel].take() else { continue };
                model.retain(|_, entry| entry.channel != channel);
                s.process.as_operator(Command::DeleteChannel { channel: id }).await.unwrap();
            }
        }
    }
    // The marker is the last change, so once it is indexed all earlier changes are too.
    let marker = s.process.send(ada, general, "marker").await.unwrap();
    let marked = Query { content: "marker".to_owned(), ..match_all(guild, &[general]) };
    caught_up(async || s.search.find(marked.clone()).await.is_ok_and(|hits| hits.total == 1)).await;
    s.delete(ada, general, marker).await;
    caught_up(async || s.search.find(marked.clone()).await.is_ok_and(|hits| hits.total == 0)).await;

    let match_everything = QuerySpec { channels: vec![0, 1, 2], limit: 25, ..QuerySpec::default() };
    for spec in std::iter::once(match_everything).chain(queries) {
        let nth = |index: usize| model.keys().nth(index % model.len().max(1)).copied();
        let (min, max) = (spec.min.and_then(nth), spec.max.and_then(nth));
        let query = Query {
            guild,
            channels: spec.channels.iter().map(|c| ids[*c]).collect(),
            content: text(&spec.words),
            pinned: spec.pinned,
            min_id: min,
            max_id: max,
            offset: spec.offset,
            limit: spec.limit,
            sort: if spec.is_oldest_first { Sort::Oldest } else { Sort::Newest },
            ..Query::default()
        };
        let is_match = |id: &Id, entry: &ModelMessage| {
            spec.channels.contains(&entry.channel)
                && spec.words.iter().all(|w| matches(&entry.content, WORDS[*w]))
                && spec.pinned.is_none_or(|pinned| entry.pinned == pinned)
                && min.is_none_or(|min| *id > min)
                && max.is_none_or(|max| *id < max)
        };
        let mut expected: Vec<Id> =
            model.iter().filter(|(id, entry)| is_match(id, entry)).map(|(id, _)| *id).collect();
        if !spec.is_oldest_first {
            expected.reverse();
        }
        let hits = s.find(query).await;
        assert_eq!(hits.total, expected.len(), "{spec:?}");
        let page = expected.into_iter().skip(spec.offset).take(spec.limit).collect::<Vec<_>>();
        assert_eq!(hits.page.iter().map(|hit| hit.message).collect::<Vec<_>>(), page, "{spec:?}");
    }
}

#[test]
fn index_matches_reference_model() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let data = tempdir().unwrap();
    let (s, ada) = runtime.block_on(async {
        let s = SearchProcess::start(data.path(), 2).await;
        let ada = s.process.user("ada").await;
        (s, ada)
    });
    // Each case uses a new guild in the same index.
    let mut runner = TestRunner::new(Config { cases: 8, max_shrink_iters: 40, ..Config::default() });
    let result = runner.run(&(steps(), queries()), |(steps, queries)| {
        runtime.block_on(run(&s, ada, steps, queries));
        Ok(())
    });
    if let Err(failure) = result {
        panic!("{failure}\n{runner}");
    }
}
