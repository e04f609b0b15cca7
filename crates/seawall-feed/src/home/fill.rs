//! From places in a feed to what is shown: one pipeline for a whole page, and another where something has just changed.
//!
//! A feed says which posts, never what they are. What was edited, deleted, unshared, hidden or blocked since is found out here,
//! from the graph's memory, so that nothing of it has to be taken out of a million feeds.
//!
//! Posts are kept as everybody sees them, their JSON included, and for each reader what they have to do with their page.
//! The graph is asked what has changed ([`News`]): only what has, or is not kept, is read again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_net::resp::client::Pipeline;
use seawall_net::resp::{Answers, Value};
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono};

use super::gather::many;
use crate::cache::message::Entry;
use crate::graph::news::{COUNTED, Heard, News, OWN, SHARES, Stamp, What};
use crate::graph::{
    Edge, Graph, Object, Person, Post, RETRY, Rich, counts, edge_time, edges, objects, query, rich,
};
use crate::id::Id;
use crate::model::{Author, Item, Reaction, Shown};
use crate::refusal::Refusal;
use crate::time::Timestamp;

/// Newer posts read of each person whose posts are not brought to readers, and as many shares: what a feed takes of others'.
const NEWER_MAX: u64 = 100;
/// Posts shared by such people whose authors are remembered.
const AUTHORS_MAX: usize = 4_096;
/// Seconds before the feed was made that are asked for again: a post that was on its way then may be missing there, and
/// one that is not is not brought twice.
const OVERLAP: u32 = 5;
/// Memory for posts as everybody sees them; some 60,000.
const POSTS_BYTES: u64 = 64 << 20;
/// Memory for what readers have to do with their pages; some 30,000 of them.
const READERS_BYTES: u64 = 32 << 20;
/// After so long, what is kept is read again whatever was told: a change that nobody told of is not missed for ever.
const KEPT_MAX: Duration = Duration::from_secs(10);

/// What is asked besides the page itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct Celebrities<'a> {
    /// Whose newer posts are looked for.
    pub people: &'a [Id],
    /// Newer than this, in seconds since 1970.
    pub since: u32,
}

/// What became of a page's entries.
#[derive(Debug, Default)]
pub struct Filled {
    /// What can be shown, in the order asked for, each with the place it had there.
    pub items: Vec<(usize, Shown)>,
    /// What celebrities posted and shared since the feed was made, newest first.
    pub newer: Vec<Entry>,
    /// Posts that may be there, but cannot be read now.
    pub refused: Vec<Id>,
    /// Shares that were withdrawn, or whose sharer and the reader block each other. They are not among the items.
    pub invalid_shares: Vec<Entry>,
}

impl Filled {
    /// What can be shown, for those to whom a post that is left out is one that is gone.
    ///
    /// # Errors
    /// Some of it cannot be read now.
    pub fn whole(self) -> Result<Vec<Shown>, Refusal> {
        if !self.refused.is_empty() {
            return Err(Refusal::Unavailable { retry: RETRY });
        }
        Ok(self.items.into_iter().map(|(_, item)| item).collect())
    }
}

/// Fills pages.
pub struct Filler {
    graph: Graph,
    clock: Arc<dyn Clock>,
    news: News,
    /// By post, and who shared it.
    posts: Cache<(Id, Option<Id>), Known<Option<Shown>>, Size>,
    readers: Cache<Id, Known<Arc<Own>>, Size>,
    /// Of what celebrities shared; nobody where it is gone. Every first page of their readers asks, and it never changes.
    authors: Cache<Id, Option<Id>>,
}

/// Something that was read from the graph. A post that is not there any more is known as well.
#[derive(Clone)]
struct Known<T> {
    value: T,
    /// The time its entry had: somebody may have shared the post again. 0 for readers.
    at: Timestamp,
    read: Stamp,
    until: Mono,
}

/// What a reader has to do with a page.
#[derive(Default)]
struct Own {
    page: Vec<Entry>,
    apart: HashSet<Id>,
    hidden: HashSet<Id>,
    reactions: HashMap<Id, Reaction>,
}

/// A part of a page that is being filled.
enum Part<T> {
    Missing,
    /// Kept from before, and perhaps not the same any more.
    Kept(Known<T>),
    Read(T),
}

struct Page<'a> {
    reader: Option<Id>,
    entries: &'a [Entry],
    own: Part<Arc<Own>>,
    posts: Vec<Part<Option<Shown>>>,
    refused: Vec<Id>,
    withdrawn: Vec<Entry>,
}

#[derive(Clone)]
struct Size;

impl Weighter<(Id, Option<Id>), Known<Option<Shown>>> for Size {
    fn weight(&self, _: &(Id, Option<Id>), known: &Known<Option<Shown>>) -> u64 {
        (128 + known.value.as_ref().map_or(0, Shown::size)) as u64
    }
}

impl Weighter<Id, Known<Arc<Own>>> for Size {
    fn weight(&self, _: &Id, known: &Known<Arc<Own>>) -> u64 {
        let Own { page, apart, hidden, reactions } = &*known.value;
        (256 + size_of_val(&page[..]) + 32 * (apart.len() + hidden.len() + reactions.len())) as u64
    }
}

impl Filler {
    /// From this graph.
    #[must_use]
    pub fn new(graph: Graph, clock: Arc<dyn Clock>) -> Filler {
        Filler {
            graph,
            clock,
            news: News::default(),
            posts: Cache::with_weighter(4_096, POSTS_BYTES, Size),
            readers: Cache::with_weighter(4_096, READERS_BYTES, Size),
            authors: Cache::new(AUTHORS_MAX),
        }
    }

    /// Fills a page for a reader; for a stranger, nobody is blocked and nothing hidden.
    ///
    /// # Errors
    /// The graph cannot be asked.
    pub async fn fill(
        &self,
        reader: Option<Id>,
        entries: &[Entry],
        celebrities: Celebrities<'_>,
        deadline: Deadline,
    ) -> Result<Filled, Refusal> {
        if entries.is_empty() && celebrities.people.is_empty() {
            return Ok(Filled::default());
        }
        let mut page = self.kept(reader, entries);
        let mut newer = self.read(&mut page, celebrities, deadline).await?;
        if !page.is_read() {
            // Some of it has changed since it was kept. Now nothing is left of what was.
            self.read(&mut page, Celebrities::default(), deadline).await?;
        }
        self.find_authors(&mut newer, deadline).await;
        let refused = std::mem::take(&mut page.refused);
        let invalid_shares = page.invalid_shares();
        Ok(Filled { items: page.items(), newer, refused, invalid_shares })
    }

    /// Says whose the shared ones are. Those of which that cannot be had go, and are found again by the next page.
    async fn find_authors(&self, entries: &mut Vec<Entry>, deadline: Deadline) {
        let is_unknown = |entry: &&Entry| entry.by.is_some() && self.authors.get(&entry.post).is_none();
        let unknown: Vec<Entry> = entries.iter().filter(is_unknown).copied().collect();
        if !unknown.is_empty()
            && let Ok((found, refused)) = self.one_by_one(&unknown, &[], deadline).await
        {
            for (entry, object) in unknown.iter().zip(found) {
                match object {
                    Some(Object::Post(post)) => self.authors.insert(entry.post, Some(post.author)),
                    _ if refused.contains(&entry.post) => {}
                    _ => self.authors.insert(entry.post, None),
                }
            }
        }
        entries.retain_mut(|entry| {
            if entry.by.is_some() {
                let Some(author) = self.authors.get(&entry.post).flatten() else { return false };
                entry.author = author;
            }
            true
        });
    }

    /// A page as far as it is kept, and nobody has told yet that it has changed.
    fn kept<'a>(&self, reader: Option<Id>, entries: &'a [Entry]) -> Page<'a> {
        let (now, heard) = (self.clock.coarse(), self.news.heard());
        let own = match reader {
            Some(reader) if !entries.is_empty() => {
                let own =
                    self.readers.get(&reader).filter(|own| now < own.until && own.value.page == entries);
                Part::of(own.filter(|own| heard.is_same(own.read, of_reader(reader))))
            }
            // Nobody asks, or for nothing.
            _ => Part::Read(Arc::default()),
        };
        let post = |entry: &Entry| {
            let known = self.posts.get(&(entry.post, entry.by));
            let known = known.filter(|known| now < known.until && known.at == entry.at);
            Part::of(known.filter(|known| heard.is_same(known.read, of_post(entry))))
        };
        Page {
            reader,
            entries,
            own,
            posts: entries.iter().map(post).collect(),
            refused: Vec::new(),
            withdrawn: Vec::new(),
        }
    }

    /// Reads what is missing, and drops what has changed since it was kept. Gives newer posts of celebrities.
    async fn read(
        &self,
        page: &mut Page<'_>,
        celebrities: Celebrities<'_>,
        deadline: Deadline,
    ) -> Result<Vec<Entry>, Refusal> {
        let missing: Vec<usize> =
            (0..page.posts.len()).filter(|place| page.posts[*place].is_missing()).collect();
        let wanted: Vec<Entry> = missing.iter().map(|place| page.entries[*place]).collect();
        let reader = page.reader.filter(|_| page.own.is_missing());
        let mut ask = Pipeline::new();
        // Before all others: what they say holds since then.
        self.news.ask(&mut ask);
        if let Some(reader) = reader {
            let posts: Vec<Id> = page.entries.iter().map(|entry| entry.post).collect();
            for (list, to) in OWN.into_iter().zip([&people(page.entries), &posts, &posts]) {
                ask.command(3 + to.len()).word("ASSOC.GET").number(reader.get()).word(list);
                ask.numbers(to.iter().map(|id| id.get()));
            }
        }
        let names = people(&wanted);
        if !wanted.is_empty() {
            let posts: Vec<Id> = wanted.iter().map(|entry| entry.post).collect();
            COUNTED.into_iter().for_each(|list| many(&mut ask, &["ASSOC.MCOUNT", list], &posts));
            many(&mut ask, &["OBJ.MGET"], &[&posts[..], &names].concat());
        }
        for entry in &wanted {
            if let Some(sharer) = entry.by {
                query::edge(&mut ask, sharer, SHARES, entry.post);
            }
        }
        let since = Timestamp::new(celebrities.since.saturating_sub(OVERLAP), 0);
        for celebrity in celebrities.people {
            for list in ["authored", "shares"] {
                query::time_range(&mut ask, *celebrity, list, Timestamp::MAX, since, NEWER_MAX);
            }
        }
        // Without what lives on the reader's own shard there is no page, without a part of the rest there is.
        let needed = 1 + reader.map_or(0, |_| OWN.len());
        let answered = match ask.len() {
            // All of the page is in memory, and only what has changed is asked for.
            1 => self.graph.read_known(&ask, deadline).await?,
            _ => self.graph.read_with(needed, &ask, deadline).await?,
        };
        let answers = &mut answered.values();
        let read = self.news.hear(answers);
        page.drop_changed(&self.news.heard());
        let until = self.clock.coarse() + KEPT_MAX;
        let own = reader.map(|_| own(page.entries, answers)).transpose()?.map(Arc::new);
        let (counts, found) = if wanted.is_empty() {
            ([const { None }; 3], Ok(Vec::new()))
        } else {
            (COUNTED.map(|_| counts(answers).ok()), objects(answers))
        };
        let is_withdrawn = |entry: &Entry| entry.by.map_or(Ok(false), |_| Ok(edge_time(answers)?.is_none()));
        let withdrawn: Vec<Result<bool, Refusal>> = wanted.iter().map(is_withdrawn).collect();
        let newer = newer(answers, celebrities.people);
        // What could be had only in part is shown, and not kept.
        let is_all = counts.iter().all(Option::is_some) && found.is_ok();
        let found = match found {
            Err(Refusal::Unavailable { .. }) => {
                let (found, refused) = self.one_by_one(&wanted, &names, deadline).await?;
                let is_refused = |entry: &&Entry| {
                    [Some(entry.post), Some(entry.author), entry.by]
                        .iter()
                        .flatten()
                        .any(|id| refused.contains(id))
                };
                page.refused.extend(wanted.iter().filter(is_refused).map(|entry| entry.post));
                found
            }
            found => found?,
        };

        if let Some((reader, own)) = reader.zip(own) {
            if let Some(read) = read {
                self.readers
                    .insert(reader, Known { value: own.clone(), at: Timestamp::default(), read, until });
            }
            page.own = Part::Read(own);
        }
        for ((nth, place), shown) in missing.into_iter().enumerate().zip(shown(&wanted, &names, found)) {
            if withdrawn[nth] != Ok(false) {
                match withdrawn[nth] {
                    Ok(_) => page.withdrawn.push(wanted[nth]),
                    Err(_) => page.refused.push(wanted[nth].post),
                }
                page.posts[place] = Part::Read(None);
                continue;
            }
            // A count that cannot be had is no reason to show nothing.
            let count =
                |of: usize| counts[of].as_ref().and_then(|all| all.get(nth)).copied().unwrap_or_default();
            let (reactions, comments, shares) = (count(0), count(1), count(2));
            let shown = shown.map(|item| Shown::written(Item { reactions, comments, shares, ..item }));
            let Entry { post, by, at, .. } = wanted[nth];
            if let Some(read) = read.filter(|_| is_all) {
                self.posts.insert((post, by), Known { value: shown.clone(), at, read, until });
            }
            page.posts[place] = Part::Read(shown);
        }
        Ok(newer)
    }

    /// One shard cannot be asked, and a call for several objects fails whole: what lives elsewhere can be had by itself. Also
    /// gives what cannot.
    async fn one_by_one(
        &self,
        posts: &[Entry],
        people: &[Id],
        deadline: Deadline,
    ) -> Result<(Vec<Option<Object>>, HashSet<Id>), Refusal> {
        let mut ask = Pipeline::new();
        // Answered whatever happens, so that an object that cannot be had does not stand for all.
        ask.command(1).word("PING");
        let ids: Vec<Id> = posts.iter().map(|entry| entry.post).chain(people.iter().copied()).collect();
        ids.iter().for_each(|id| many(&mut ask, &["OBJ.MGET"], &[*id]));
        let answered = self.graph.read(&ask, deadline).await?;
        let answers = &mut answered.values();
        answers.pass();
        let mut refused = HashSet::new();
        let one = |id| match objects(answers) {
            Ok(mut one) => one.pop().flatten(),
            Err(_) => {
                refused.insert(id);
                None
            }
        };
        Ok((ids.into_iter().map(one).collect(), refused))
    }
}

impl<T> Part<T> {
    fn of(kept: Option<Known<T>>) -> Part<T> {
        kept.map_or(Part::Missing, Part::Kept)
    }

    fn is_missing(&self) -> bool {
        matches!(self, Part::Missing)
    }

    /// What is kept and has not changed counts as read, and what has is missing.
    fn drop_changed(&mut self, heard: &Heard, of: impl Iterator<Item = (Id, What)>) {
        *self = match std::mem::replace(self, Part::Missing) {
            Part::Kept(known) if heard.is_same(known.read, of) => Part::Read(known.value),
            Part::Kept(_) | Part::Missing => Part::Missing,
            Part::Read(value) => Part::Read(value),
        };
    }
}

impl Page<'_> {
    fn is_read(&self) -> bool {
        !self.own.is_missing() && !self.posts.iter().any(Part::is_missing)
    }

    fn drop_changed(&mut self, heard: &Heard) {
        self.own.drop_changed(heard, self.reader.into_iter().flat_map(of_reader));
        for (part, entry) in self.posts.iter_mut().zip(self.entries) {
            part.drop_changed(heard, of_post(entry));
        }
    }

    fn invalid_shares(&mut self) -> Vec<Entry> {
        let mut invalid = std::mem::take(&mut self.withdrawn);
        if let Part::Read(own) = &self.own
            && !own.apart.is_empty()
        {
            let is_blocked = |entry: &&Entry| entry.by.is_some_and(|sharer| own.apart.contains(&sharer));
            invalid.retain(|entry| !is_blocked(&entry));
            invalid.extend(self.entries.iter().filter(is_blocked));
        }
        invalid
    }

    /// What is shown of it.
    fn items(self) -> Vec<(usize, Shown)> {
        let Part::Read(own) = self.own else { return Vec::new() };
        let is_apart = |who: &Id| own.apart.contains(who);
        let mut items = Vec::with_capacity(self.posts.len());
        for (place, (entry, part)) in self.entries.iter().zip(self.posts).enumerate() {
            let Part::Read(Some(shown)) = part else { continue };
            if is_apart(&shown.author.id)
                || entry.by.as_ref().is_some_and(is_apart)
                || own.hidden.contains(&entry.post)
            {
                continue;
            }
            items.push(match own.reactions.get(&entry.post) {
                None => (place, shown),
                mine => (place, Item { your_reaction: mine.copied(), ..(*shown).clone() }.into()),
            });
        }
        items
    }
}

/// What a post in a feed is made of.
fn of_post(entry: &Entry) -> impl Iterator<Item = (Id, What)> + use<> {
    let objects = [Some(entry.post), Some(entry.author), entry.by].into_iter().flatten();
    let post = entry.post;
    let shares = entry.by.map(|sharer| (sharer, What::List(SHARES)));
    objects.map(|id| (id, What::Object)).chain(COUNTED.map(|list| (post, What::List(list)))).chain(shares)
}

/// What a reader has to do with any page.
fn of_reader(reader: Id) -> [(Id, What); 3] {
    OWN.map(|list| (reader, What::List(list)))
}

/// What a reader has to do with a page, by the answers about [`OWN`].
fn own(page: &[Entry], answers: &mut Answers<'_>) -> Result<Own, Refusal> {
    let reaction = |reaction: &mut Reaction, name: &[u8], value: Value<'_>| {
        if name == b"reaction" {
            *reaction = value.text().and_then(Reaction::named).unwrap_or_default();
        }
    };
    Ok(Own {
        page: page.to_vec(),
        apart: ends(answers)?,
        hidden: ends(answers)?,
        reactions: rich(answers, reaction)?
            .into_iter()
            .map(|Rich { edge, fields }| (edge.to, fields))
            .collect(),
    })
}

/// Posts with the names that stand beside them, by the objects of both. They are not counted yet.
fn shown(posts: &[Entry], people: &[Id], found: Vec<Option<Object>>) -> Vec<Option<Item>> {
    let mut found = found.into_iter();
    let texts: Vec<Option<Object>> = found.by_ref().take(posts.len()).collect();
    let people: HashMap<Id, Person> = (people.iter().zip(found))
        .filter_map(|(id, object)| match object {
            Some(Object::Person(person)) => Some((*id, person)),
            _ => None,
        })
        .collect();
    let author = |id: Id| {
        let person = people.get(&id)?;
        Some(Author { id, handle: person.handle.clone(), name: person.name.clone() })
    };
    let item = |(entry, object): (&Entry, Option<Object>)| {
        let Some(Object::Post(Post { author: whose, text, url, edited })) = object else { return None };
        let shared_by = match entry.by {
            Some(by) => Some(author(by)?),
            None => None,
        };
        Some(Item {
            id: entry.post,
            author: author(whose)?,
            text,
            url,
            at: entry.at.seconds(),
            edited,
            shared_by,
            reactions: 0,
            comments: 0,
            shares: 0,
            your_reaction: None,
        })
    };
    posts.iter().zip(texts).map(item).collect()
}

/// What celebrities posted and shared lately, all of it as if they wrote it. Of whom it cannot be had, nothing.
fn newer(answers: &mut Answers<'_>, people: &[Id]) -> Vec<Entry> {
    let mut newer = Vec::new();
    for celebrity in people {
        for by in [None, Some(*celebrity)] {
            let entry =
                |edge: &Edge| Entry { post: edge.to, author: *celebrity, by, at: edge.at, score: 0.0 };
            newer.extend(edges(answers).unwrap_or_default().iter().map(entry));
        }
    }
    newer.sort_by_key(Entry::newest_first);
    newer
}

/// Everybody whose name stands on the page, each once.
fn people(entries: &[Entry]) -> Vec<Id> {
    let mut people: Vec<Id> =
        entries.iter().flat_map(|entry| [Some(entry.author), entry.by]).flatten().collect();
    people.sort_unstable();
    people.dedup();
    people
}

fn ends(answers: &mut Answers<'_>) -> Result<HashSet<Id>, Refusal> {
    let nothing = |(): &mut (), _: &[u8], _: Value<'_>| {};
    Ok(rich(answers, nothing)?.into_iter().map(|one| one.edge.to).collect())
}
