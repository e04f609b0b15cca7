//! Suggestions of people to follow, and their profiles.

use std::cmp::Reverse;
use std::collections::HashMap;

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::{REQUESTED, Service};
use crate::cache::message::Entry;
use crate::error::FeedError;
use crate::graph::{Object, counts, edges, interaction_counts, objects, query};
use crate::home::hydrate::Celebrities;
use crate::id::Id;
use crate::model::{CachedItem, Relation, User};

/// Users that are ranked.
const CANDIDATES_MAX: usize = 200;
/// Users whose follows are suggested, and follows read of each.
const SEEDS: u64 = 25;
/// Users sampled for suggestions. On a smaller server, that is everyone.
const SAMPLE_SIZE: usize = 50;
/// Recent posts read per suggested user.
const POSTS_PER_USER: u64 = 3;

impl Service {
    /// Suggests users to follow: the caller's followers and the users that those they follow follow, then popular users.
    /// These are found by following a sample's follows, which reaches the most followed users of any server.
    pub async fn suggest_people(
        &self,
        caller: Id,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Vec<User>, FeedError> {
        let own = self.heads(&[(caller, "follows"), (caller, "followed_by")], deadline).await?;
        let sample = self.deps.storage.sample_users(caller, SAMPLE_SIZE).await?;
        let seeds: Vec<_> = own[0].iter().chain(&sample).map(|id| (*id, "follows")).collect();
        // Each candidate's links to the caller, and to the sample.
        let mut links: HashMap<Id, (u32, u32)> = sample.iter().map(|id| (*id, (0, 0))).collect();
        own[1].iter().for_each(|id| links.entry(*id).or_default().0 += 1);
        for (index, follows) in self.heads(&seeds, deadline).await?.into_iter().enumerate() {
            for id in follows {
                let (near, far) = links.entry(id).or_default();
                *(if index < own[0].len() { near } else { far }) += 1;
            }
        }
        let mut ids: Vec<Id> = links.keys().copied().filter(|id| *id != caller).collect();
        ids.sort_unstable_by_key(|id| Reverse((links[id], *id)));
        ids.truncate(CANDIDATES_MAX);
        let mut users = self.profiles(caller, &ids, deadline).await?;
        users.retain(|user| user.you.is_some_and(|you| !you.follow && !you.requested && !you.mute));
        users.sort_by_key(|user| Reverse((links[&user.author.id].0, user.followers, user.posts)));
        users.truncate(limit);
        Ok(users)
    }

    /// The newest posts of some users, as `caller` sees them.
    pub(crate) async fn recent_posts(
        &self,
        caller: Id,
        users: &[User],
        deadline: Deadline,
    ) -> Result<Vec<CachedItem>, FeedError> {
        if users.is_empty() {
            return Ok(Vec::new());
        }
        let mut pipeline = Pipeline::new();
        users
            .iter()
            .for_each(|user| query::range(&mut pipeline, user.author.id, "authored", 0, POSTS_PER_USER));
        let response = self.deps.graph.read_bulk(&pipeline, deadline).await?;
        let (replies, mut entries) = (&mut response.values(), Vec::new());
        for user in users {
            entries.extend(
                edges(replies)?.iter().map(|edge| Entry::new(edge.to, user.author.id, None, edge.at)),
            );
        }
        entries.sort_by_key(Entry::newest_first);
        entries.truncate(super::PAGE_SIZE);
        let hydrator = self.deps.home_feeds.hydrator();
        let page = hydrator.hydrate(Some(caller), &entries, Celebrities::default(), deadline).await?;
        Ok(page.without_hidden().items.into_iter().map(|(_, item)| item).collect())
    }

    /// The newest entries of each of some lists.
    async fn heads(&self, lists: &[(Id, &str)], deadline: Deadline) -> Result<Vec<Vec<Id>>, FeedError> {
        if lists.is_empty() {
            return Ok(Vec::new());
        }
        let mut pipeline = Pipeline::new();
        lists.iter().for_each(|(from, list)| query::range(&mut pipeline, *from, list, 0, SEEDS));
        let response = self.deps.graph.read_bulk(&pipeline, deadline).await?;
        let replies = &mut response.values();
        lists.iter().map(|_| Ok(edges(replies)?.iter().map(|edge| edge.to).collect())).collect()
    }

    /// Reads profiles in one round trip, in input order. Leaves out missing and suspended users, and blocks in either direction.
    pub(super) async fn profiles(
        &self,
        caller: Id,
        ids: &[Id],
        deadline: Deadline,
    ) -> Result<Vec<User>, FeedError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let mut pipeline = Pipeline::new();
        pipeline.command(1 + ids.len()).arg("OBJ.MGET").numbers(ids.iter().map(|id| id.get()));
        for list in ["followed_by", "follows", "authored"] {
            pipeline
                .command(2 + ids.len())
                .arg("ASSOC.MCOUNT")
                .arg(list)
                .numbers(ids.iter().map(|id| id.get()));
        }
        for list in ["follows", "followed_by", "mutes", "apart", REQUESTED] {
            query::get(&mut pipeline, caller, list, ids);
        }
        let response = self.deps.graph.read_bulk(&pipeline, deadline).await?;
        let replies = &mut response.values();
        let found = objects(replies)?;
        let totals = [counts(replies)?, counts(replies)?, counts(replies)?];
        let mut list = || interaction_counts(replies);
        let lists = [list()?, list()?, list()?, list()?, list()?];
        let user = |(index, (id, object)): (usize, (&Id, Option<Object>))| {
            let Some(Object::User(profile)) = object else { return None };
            let [follow, followed, mute, is_apart, requested] =
                lists.each_ref().map(|list| list.iter().any(|(to, _)| to == id));
            let [followers, follows, posts] =
                totals.each_ref().map(|all| all.get(index).copied().unwrap_or(0));
            let you = (*id != caller).then_some(Relation { follow, followed, block: false, mute, requested });
            let author = crate::avatars::author(&self.deps.media, *id, &profile, follow || *id == caller);
            let is_listed = !is_apart && !self.is_suspended(*id);
            is_listed.then_some(User {
                author,
                about: profile.about,
                locked: profile.is_locked,
                followers,
                follows,
                posts,
                you,
            })
        };
        Ok(ids.iter().zip(found).enumerate().filter_map(user).collect())
    }
}
