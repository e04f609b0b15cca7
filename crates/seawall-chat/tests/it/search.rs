//! Tests the search index with a real owner and store: results stay exact across crashes and damaged files.

use std::fs;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use seawall_chat::command::{Command, MessageFields};
use seawall_chat::error::ApiError;
use seawall_chat::id::Id;
use seawall_chat::owner::limits::Limits;
use seawall_chat::search::limits::{LIMIT_MAX, OFFSET_MAX, PAGE_MAX};
use seawall_chat::search::{AuthorType, Has, Hits, Mode, Query, Search, Sort, remote};
use seawall_chat::storage::hk_guild;
use seawall_cluster::ownership::Range;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tempfile::tempdir;

use crate::owner_support::{Process, body, id};

pub(crate) struct SearchProcess {
    pub(crate) search: Search,
    pub(crate) process: Process,
}

impl SearchProcess {
    pub(crate) async fn start(data: &Path, shards: u32) -> SearchProcess {
        let (dir, slot) = (data.to_owned(), Arc::new(OnceLock::new()));
        let setter = slot.clone();
        let process =
            Process::start_serving(data, shards, Limits::default(), move |client, storage, host| {
                let search = Search::start(storage.clone(), client.clone(), &dir, host);
                let routes = remote::routes(&search);
                drop(setter.set(search));
                routes
            });
        let process = process.await;
        SearchProcess { search: slot.get().unwrap().clone(), process }
    }

    /// Number of full index builds by this process.
    pub(crate) fn builds(&self) -> u64 {
        self.process.host.metrics.counter("search_builds", "").get()
    }

    /// Waits until the index is ready and holds exactly this many messages.
    pub(crate) async fn wait_indexed(&self, messages: u64) {
        caught_up(async || self.search.document_count() == Some(messages)).await;
    }

    pub(crate) async fn find(&self, query: Query) -> Hits {
        self.search.find(query).await.unwrap()
    }

    pub(crate) async fn find_ids(&self, query: Query) -> Vec<Id> {
        let hits = self.find(query).await;
        assert_eq!(hits.total, hits.page.len());
        hits.page.iter().map(|hit| hit.message).collect()
    }

    pub(crate) async fn edit(&self, user: Id, channel: Id, message: Id, content: &str) {
        let command = Command::UpdateMessage {
            attachments: None,
            channel,
            message,
            content: Some(content.to_owned()),
            embeds: None,
            components: None,
            flags: None,
            allowed_mentions: None,
        };
        self.process.as_user(user, command).await.unwrap();
    }

    pub(crate) async fn delete(&self, user: Id, channel: Id, message: Id) {
        self.process.as_user(user, Command::DeleteMessage { channel, message }).await.unwrap();
    }
}

/// Waits until the index has caught up with the changes that `condition` looks for.
pub(crate) async fn caught_up(condition: impl AsyncFn() -> bool) {
    eventually("the index has caught up", condition).await;
}

/// Damages the index directory.
type Damage = fn(&Path);

pub(crate) fn match_all(guild: Id, channels: &[Id]) -> Query {
    Query { guild, channels: channels.to_vec(), limit: LIMIT_MAX, ..Query::default() }
}

pub(crate) fn text_query(guild: Id, channels: &[Id], content: &str) -> Query {
    Query { content: content.to_owned(), ..match_all(guild, channels) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_follows_creates_edits_and_deletes() {
    let data = tempdir().unwrap();
    let s = SearchProcess::start(data.path(), 2).await;
    let ada = s.process.user("ada").await;
    let (guild, general) = s.process.guild(ada, "engines").await;
    let other = s.process.channel(guild, "other").await;
    let both = [general, other];
    let find = async |content: &str| s.find_ids(text_query(guild, &both, content)).await;
    let first = s.process.send(ada, general, "The Analytical ENGINE weaves").await.unwrap();
    let second = s.process.send(ada, other, "an engine of brass").await.unwrap();
    let third = s.process.send(ada, other, "東京都に行く 🔥").await.unwrap();
    s.wait_indexed(3).await;
    assert_eq!(find("engine").await, [second, first]);
    assert_eq!(find("engine analytical").await, [first], "all words");
    assert_eq!(s.find_ids(text_query(guild, &[other], "engine")).await, [second], "only these channels");
    assert_eq!(find("京都").await, [third]);
    assert_eq!(find("🔥").await, [third]);
    assert_eq!(find("!?\"").await, []);
    assert_eq!(s.find_ids(text_query(guild, &[], "engine")).await, []);
    assert_eq!(s.find_ids(text_query(Id(guild.0 + 1), &both, "engine")).await, [], "another guild");
    assert_eq!(
        s.find_ids(Query { sort: Sort::Oldest, ..match_all(guild, &both) }).await,
        [first, second, third]
    );

    s.edit(ada, general, first, "it weaves patterns").await;
    caught_up(async || find("engine").await == [second]).await;
    assert_eq!(find("patterns").await, [first], "edited, not duplicated");
    s.delete(ada, other, second).await;
    caught_up(async || find("engine").await.is_empty()).await;
    s.process.as_operator(Command::DeleteChannel { channel: other }).await.unwrap();
    caught_up(async || s.find_ids(match_all(guild, &both)).await == [first]).await;
    s.process.as_user(ada, Command::DeleteGuild { guild }).await.unwrap();
    s.wait_indexed(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_filter_narrows_the_results() {
    let data = tempdir().unwrap();
    let s = SearchProcess::start(data.path(), 1).await;
    let ada = s.process.user("ada").await;
    let create = Command::CreateUser { username: "bot".to_owned(), global_name: None, bot: true };
    let created = s.process.as_operator(create).await;
    let bot = id(&body(&created.unwrap())["user"]);
    let (guild, channel) = s.process.guild(ada, "engines").await;
    s.process.join(guild, bot).await;
    let a = s.process.send(ada, channel, "see https://example.org").await.unwrap();
    let b = s.process.send(bot, channel, &format!("hello <@{ada}>")).await.unwrap();
    let embed = MessageFields {
        embeds: vec![json!({ "title": "t", "image": { "url": "https://example.org/i.png" } })],
        ..MessageFields::default()
    };
    let c = s.process.as_user(ada, Command::CreateMessage { channel, message: embed }).await.unwrap();
    let c = id(&body(&c));
    s.process.as_user(ada, Command::Pin { channel, message: b, pinned: true }).await.unwrap();
    let pinned = Query { pinned: Some(true), ..match_all(guild, &[channel]) };
    caught_up(async || s.search.document_count().is_some() && s.find_ids(pinned.clone()).await == [b]).await;
    let check = async |query: Query, expected: &[Id]| {
        let actual = s.find_ids(Query { guild, channels: vec![channel], limit: 25, ..query.clone() }).await;
        assert_eq!(actual, expected, "{query:?}");
    };
    let q = Query::default;
    check(q(), &[c, b, a]).await;
    check(Query { pinned: Some(false), ..q() }, &[c, a]).await;
    check(Query { authors: vec![bot], ..q() }, &[b]).await;
    check(Query { authors: vec![bot, ada], ..q() }, &[c, b, a]).await;
    check(Query { authors: vec![Id(1)], ..q() }, &[]).await;
    check(Query { mentions: vec![ada, Id(1)], ..q() }, &[b]).await;
    check(Query { author_types: vec![AuthorType::Bot], ..q() }, &[b]).await;
    check(Query { author_types_not: vec![AuthorType::Bot, AuthorType::Webhook], ..q() }, &[c, a]).await;
    check(Query { author_types: vec![AuthorType::Webhook], ..q() }, &[]).await;
    check(Query { has: vec![Has::Link], ..q() }, &[a]).await;
    check(Query { has: vec![Has::Embed, Has::Image], ..q() }, &[c]).await;
    check(Query { has: vec![Has::Embed, Has::Link], ..q() }, &[]).await;
    check(Query { has_not: vec![Has::Embed, Has::Link], ..q() }, &[b]).await;
    for unsupported in [Has::File, Has::Video, Has::Sound, Has::Sticker, Has::Poll, Has::Snapshot] {
        check(Query { has: vec![unsupported], ..q() }, &[]).await;
    }
    check(Query { min_id: Some(a), ..q() }, &[c, b]).await;
    check(Query { max_id: Some(c), ..q() }, &[b, a]).await;
    check(Query { min_id: Some(a), max_id: Some(c), ..q() }, &[b]).await;
    check(Query { min_id: Some(c), max_id: Some(a), ..q() }, &[]).await;
    check(Query { max_id: Some(Id(u64::MAX)), min_id: Some(Id(0)), ..q() }, &[c, b, a]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_are_paged_and_sorted() {
    let data = tempdir().unwrap();
    let s = SearchProcess::start(data.path(), 1).await;
    let ada = s.process.user("ada").await;
    let (guild, channel) = s.process.guild(ada, "engines").await;
    let mut sent = Vec::new();
    for n in 0..60 {
        let text = if n == 7 { "gear gear gear" } else { "one gear among many other words" };
        sent.push(s.process.send(ada, channel, text).await.unwrap());
    }
    s.wait_indexed(60).await;
    let page = async |query: Query| {
        let hits = s.find(Query { content: "gear".to_owned(), ..query }).await;
        assert_eq!(hits.total, 60, "the total does not depend on the page");
        hits.page.into_iter().map(|hit| hit.message).collect::<Vec<_>>()
    };
    let base = match_all(guild, &[channel]);
    let newest = sent.iter().rev().copied().collect::<Vec<_>>();
    assert_eq!(page(base.clone()).await, newest[..25]);
    assert_eq!(page(Query { offset: 25, limit: 10, ..base.clone() }).await, newest[25..35]);
    assert_eq!(page(Query { offset: 50, ..base.clone() }).await, newest[50..]);
    assert_eq!(page(Query { offset: OFFSET_MAX, ..base.clone() }).await, []);
    assert_eq!(page(Query { sort: Sort::Oldest, ..base.clone() }).await, sent[..25]);
    let best = page(Query { sort: Sort::Relevance, limit: 3, ..base.clone() }).await;
    assert_eq!(best, [sent[7], newest[0], newest[1]], "ties are broken by newest");
    // The limits also apply to queries forwarded by another process.
    assert_eq!(page(Query { limit: 0, ..base.clone() }).await, newest[..1]);
    assert_eq!(page(Query { limit: usize::MAX, offset: 0, ..base.clone() }).await, newest[..25]);
    assert_eq!(page(Query { offset: usize::MAX, ..base }).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashes_cause_no_gaps_or_duplicates() {
    let data = tempdir().unwrap();
    let mut sent = Vec::new();
    let mut ids = None;
    for round in 0..4 {
        let s = SearchProcess::start(data.path(), 2).await;
        let (ada, guild, channel) = match ids {
            Some(ids) => ids,
            None => {
                let ada = s.process.user("ada").await;
                let (guild, channel) = s.process.guild(ada, "engines").await;
                *ids.insert((ada, guild, channel))
            }
        };
        for n in 0..20 {
            sent.push(s.process.send(ada, channel, &format!("round{round} number{n}")).await.unwrap());
            // In odd rounds the index commits midway. In the others it has committed nothing of the round.
            if n == 10 && round % 2 == 1 {
                s.wait_indexed(sent.len() as u64).await;
            }
        }
        if round == 2 {
            s.delete(ada, channel, sent.remove(3)).await;
        }
        if round < 3 {
            continue;
        }
        s.wait_indexed(sent.len() as u64).await;
        let mut actual = Vec::new();
        for offset in [0, 25, 50, 75] {
            let hits = s.find(Query { offset, sort: Sort::Oldest, ..match_all(guild, &[channel]) }).await;
            assert_eq!(hits.total, sent.len());
            actual.extend(hits.page.into_iter().map(|hit| hit.message));
        }
        assert_eq!(actual, sent);
        assert_eq!(s.builds(), 0, "indexing resumes from the last commit");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_index_is_rebuilt() {
    let data = tempdir().unwrap();
    let index = data.path().join("chat/search/index");
    let ada;
    let (guild, channel);
    let mut sent = Vec::new();
    {
        let s = SearchProcess::start(data.path(), 2).await;
        ada = s.process.user("ada").await;
        (guild, channel) = s.process.guild(ada, "engines").await;
        let deleted = s.process.channel(guild, "gone").await;
        s.process.send(ada, deleted, "of a channel that is deleted").await.unwrap();
        // More than one page of the build.
        for n in 0..PAGE_MAX + 30 {
            sent.push(s.process.send(ada, channel, &format!("gear{n}")).await.unwrap());
        }
        s.process.as_operator(Command::DeleteChannel { channel: deleted }).await.unwrap();
        for n in 0..5 {
            let (other, channel) = s.process.guild(ada, &format!("other {n}")).await;
            s.process.send(ada, channel, "gear17 of another guild").await.unwrap();
            if n == 4 {
                s.process.as_user(ada, Command::DeleteGuild { guild: other }).await.unwrap();
            }
        }
        s.wait_indexed(sent.len() as u64 + 4).await;
    }
    let damages: [(&str, Damage); 5] = [
        // A merge thread of the stopped writer may still be creating files, which would fail a deletion.
        ("missing", |index| fs::rename(index, index.with_extension("moved")).unwrap()),
        ("another format", |index| {
            let meta = fs::read_to_string(index.join("meta.json")).unwrap();
            let other = meta.replace("\\\"format\\\":3", "\\\"format\\\":0");
            assert_ne!(meta, other);
            fs::write(index.join("meta.json"), other).unwrap();
        }),
        ("ahead of the store", |index| {
            let meta = fs::read_to_string(index.join("meta.json")).unwrap();
            let at = meta.find("positions\\\":[").unwrap() + "positions\\\":[".len();
            fs::write(index.join("meta.json"), format!("{}9{}", &meta[..at], &meta[at..])).unwrap();
        }),
        ("invalid metadata", |index| fs::write(index.join("meta.json"), "{").unwrap()),
        ("damaged", |index| {
            for entry in fs::read_dir(index).unwrap() {
                let path = entry.unwrap().path();
                if path.extension().is_some_and(|e| e == "idx" || e == "term") {
                    let mut bytes = fs::read(&path).unwrap_or_default();
                    let Some(first) = bytes.first_mut() else { continue };
                    *first ^= 0xFF;
                    fs::write(&path, bytes).unwrap();
                }
            }
        }),
    ];
    for (case, damage) in damages {
        // Wait for the previous process to release the lock.
        eventually("the index lock is released", async || {
            fs::File::open(data.path().join("chat/search/lock")).unwrap().try_lock().is_ok()
        })
        .await;
        damage(&index);
        let s = SearchProcess::start(data.path(), 2).await;
        // Search is unavailable until the build finishes, so results are never partial.
        let first = loop {
            match s.search.find(match_all(guild, &[channel])).await {
                Err(ApiError::NotIndexed) => tokio::task::yield_now().await,
                first => break first.unwrap(),
            }
        };
        assert_eq!(first.total, sent.len(), "{case}");
        s.wait_indexed(sent.len() as u64 + 4).await;
        assert_eq!(s.builds(), 1, "{case}");
        assert_eq!(s.find_ids(text_query(guild, &[channel], "gear17")).await, [sent[17]], "{case}");
    }
    eventually("the index lock is released", async || {
        fs::File::open(data.path().join("chat/search/lock")).unwrap().try_lock().is_ok()
    })
    .await;
    // As a release without ranges wrote it.
    let meta = fs::read_to_string(index.join("meta.json")).unwrap();
    let released = meta.replace(r#",\"lacks\":[]"#, "");
    assert_ne!(meta, released);
    fs::write(index.join("meta.json"), released).unwrap();
    let s = SearchProcess::start(data.path(), 2).await;
    s.wait_indexed(sent.len() as u64 + 4).await;
    assert_eq!(s.builds(), 0, "an intact index is reused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_is_rejected_while_unready_or_shed() {
    let data = tempdir().unwrap();
    // Simulate another process that still holds the index lock.
    fs::create_dir_all(data.path().join("chat/search")).unwrap();
    let lock = fs::File::create(data.path().join("chat/search/lock")).unwrap();
    lock.try_lock().unwrap();
    let s = SearchProcess::start(data.path(), 1).await;
    let ada = s.process.user("ada").await;
    let (guild, channel) = s.process.guild(ada, "engines").await;
    let message = s.process.send(ada, channel, "gear").await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let query = text_query(guild, &[channel], "gear");
    assert_eq!(s.search.find(query.clone()).await, Err(ApiError::NotIndexed));
    drop(lock);
    s.wait_indexed(1).await;
    assert_eq!(s.find_ids(query.clone()).await, [message]);
    s.search.set_mode(Mode::Slow);
    assert_eq!(s.search.find(query.clone()).await, Err(ApiError::NotIndexed));
    s.search.set_mode(Mode::Off);
    assert_eq!(s.search.find(query.clone()).await, Err(ApiError::Overloaded));
    s.search.set_mode(Mode::Normal);
    assert_eq!(s.find_ids(query).await, [message]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_owner_forwards_searches_then_takes_over() {
    let data = tempdir().unwrap();
    let first = SearchProcess::start(data.path(), 1).await;
    caught_up(async || first.search.document_count().is_some()).await;
    let second = SearchProcess::start(data.path(), 1).await;
    let ownership = second.process.client.ownership();
    caught_up(async || second.search.document_count().is_some() && ownership.view().is_settled()).await;
    let ada = second.process.user("ada").await;
    let (guild, channel) = loop {
        let (guild, channel) = second.process.guild(ada, "engines").await;
        if ownership.view().term(Range::of(hk_guild(guild))).is_none() {
            break (guild, channel);
        }
    };
    let message = second.process.send(ada, channel, "gear").await.unwrap();
    first.wait_indexed(1).await;
    let query = text_query(guild, &[channel], "gear");
    assert_eq!(second.find_ids(query.clone()).await, [message]);
    assert_eq!(second.search.document_count(), Some(0), "it indexes only its own guilds");
    first.search.set_mode(Mode::Off);
    assert_eq!(
        second.search.find(query.clone()).await,
        Err(ApiError::Overloaded),
        "the owner's mode applies to forwarded searches"
    );
    drop(first);
    let again = second.process.send(ada, channel, "gear again").await.unwrap();
    caught_up(async || second.search.find(query.clone()).await.is_ok_and(|hits| hits.total == 2)).await;
    assert_eq!(second.find_ids(query).await, [again, message]);
    caught_up(async || {
        second.process.send(ada, channel, "a commit").await.unwrap();
        !data.path().join("chat/search/index").exists()
    })
    .await;
}
