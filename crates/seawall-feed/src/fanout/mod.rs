//! Does what was promised when something was answered: brings posts to feeds, counts who has to do with whom, tells
//! people, and makes feeds for those who have just come.
//!
//! ```text
//! api ─ commit ─► queue on disk ─► worker ─┬─► feed cache: the feeds of those who follow (hybrid, S1)
//!                                          ├─► graph: interacted
//!                                          └─► notices
//! ```
//!
//! It hears of work only by the queue, so nothing that was acknowledged is forgotten when a process ends. A job is done
//! at least once: a post that a feed has is not brought again, and a notice has the id of its job.
//!
//! ## Who gets a post
//!
//! Followers with a feed in memory: whoever has looked within a week. Everybody else's feed is made from the graph when
//! they come. Authors with more than `feed.celebrity_followers` are not brought to anybody: their readers look for new
//! posts themselves. So bringing posts is only ever to be quick; a feed that is lost is made again with all of them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;
use seawall_net::resp::client::Pipeline;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;

use crate::cache::FeedCache;
use crate::cache::message::{Audience, Entry, Push, Pushed};
use crate::graph::{Edge, Graph, Key, edges, number, query, tallies};
use crate::home::Homes;
use crate::id::Id;
use crate::metrics::Metrics;
use crate::rank::Tally;
use crate::refusal::Refusal;
use crate::storage::{Behind, Deed, Done, Job, Notice, Priority, Queued, Storage};
use crate::time::Timestamp;

/// Jobs taken from the queue at a time.
const JOBS: usize = 256;
/// Of these, done at a time. Each waits for the graph most of its time.
const AT_ONCE: usize = 32;
/// Followers read at a time: the longest range the graph gives.
const FOLLOWERS: u64 = 6_000;
/// So many are read twice, because somebody may have gone meanwhile and moved the rest up.
const OVERLAP: u64 = 50;
/// Readers a post is brought to by one message.
const READERS: usize = 1_000;
/// An author's posts are still brought to readers until there are so many more followers than `celebrity`: those whose feed
/// was made before do not look for them yet.
const CROSSING: f64 = 1.1;
/// How long one job may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long the worker waits before it looks again when nobody has said that there is something, and after trouble.
const PAUSE: Duration = Duration::from_secs(1);

/// What the worker is made of.
pub struct Worker {
    /// Where the queue is.
    pub storage: Storage,
    /// Whom to ask who follows whom.
    pub graph: Graph,
    /// Where posts are brought.
    pub cache: Arc<FeedCache>,
    /// Who makes feeds.
    pub homes: Arc<Homes>,
    /// What is counted.
    pub metrics: Metrics,
    /// What time it is.
    pub clock: Arc<dyn Clock>,
    /// Followers beyond which an author's posts are not brought to readers.
    pub celebrity: u32,
    /// Planted: posts are taken out of the queue and brought to nobody.
    pub drops: bool,
}

impl Worker {
    /// Works on the queue of one database until the system stops.
    pub async fn run(self: Arc<Worker>, shard: u32, tasks: Tasks) {
        let mut changed = self.storage.changed(shard);
        loop {
            changed.borrow_and_update();
            // What could not be done is passed over, and comes again when the end is reached.
            let mut behind = Behind::default();
            while self.round(shard, &mut behind).await {}
            tokio::select! {
                _ = changed.changed() => {}
                () = tokio::time::sleep(PAUSE) => {}
                _ = tasks.stopping() => return,
            }
        }
    }

    /// Does the most urgent of what waits. False once there is nothing more, or the queue fails.
    async fn round(&self, shard: u32, behind: &mut Behind) -> bool {
        let jobs = match self.storage.jobs(shard, *behind, JOBS).await {
            Ok(jobs) => jobs,
            Err(trouble) => {
                tracing::warn!(shard, %trouble, "the queue cannot be read; what waits there waits on");
                return false;
            }
        };
        if jobs.is_empty() {
            return false;
        }
        // With more than this waiting, those who are reading now come first.
        let is_behind = jobs.len() == JOBS;
        let one = |queued: Queued| async move {
            let done = match &queued.job {
                Some(job) => self.one(queued.id, job, queued.priority, is_behind).await,
                None => Some(Done::All),
            };
            (queued.priority, queued.id, done)
        };
        let all: Vec<_> = iter(jobs).map(one).buffer_unordered(AT_ONCE).collect().await;
        let mut done = Vec::with_capacity(all.len());
        for (priority, id, how) in all {
            match how {
                Some(how) => done.push((priority, id, how)),
                None => behind.pass(priority, id),
            }
        }
        if done.is_empty() {
            return true;
        }
        if let Err(trouble) = self.storage.jobs_done(shard, &done).await {
            tracing::warn!(shard, %trouble, "the queue cannot be written; its jobs are done again");
            return false;
        }
        self.metrics.jobs_done.inc_by(done.len() as u64);
        true
    }

    /// Nothing where it could not be done now.
    async fn one(&self, id: i64, job: &Job, priority: Priority, is_behind: bool) -> Option<Done> {
        let deadline = Deadline::after(self.clock.now(), PATIENCE);
        let done = match *job {
            Job::Spread { .. } if self.drops => Ok(Done::All),
            Job::Spread { post, author, by, at, micros, at_ms } => {
                let entry = Entry { post, author, by, at: Timestamp::new(at, micros), score: 0.0 };
                let to = match (priority, is_behind) {
                    (Priority::Online, true) => Audience::Online,
                    _ => Audience::All,
                };
                self.spread(entry, to, at_ms, deadline).await
            }
            Job::Tell { from, to, what, at } => {
                self.tell(id, to, Notice { id, from, at, what }, deadline).await
            }
            Job::Warm { reader, until_ms } => {
                // Too late is as good as done: the reader has come and has their feed.
                if self.clock.wall().0 < until_ms {
                    drop(self.homes.make(reader, deadline).await);
                }
                Ok(Done::All)
            }
        };
        match done {
            Ok(done) => Some(done),
            Err(refusal @ Refusal::Broken(_)) => {
                tracing::error!(%refusal, ?job, "a job can never be done; it is thrown away");
                Some(Done::All)
            }
            Err(refusal) => {
                tracing::debug!(%refusal, ?job, "a job has to wait");
                None
            }
        }
    }

    /// Brings a post to those who follow whoever posted or shared it.
    async fn spread(
        &self,
        entry: Entry,
        to: Audience,
        at_ms: i64,
        deadline: Deadline,
    ) -> Result<Done, Refusal> {
        let whose = entry.by.unwrap_or(entry.author);
        let mut sum = Pushed::default();
        let mut pos = 0;
        loop {
            let mut ask = Pipeline::new();
            ask.command(3).word("ASSOC.COUNT").number(whose.get()).word("followed_by");
            query::range(&mut ask, whose, "followed_by", pos, FOLLOWERS);
            let answered = self.graph.read_much(&ask, deadline).await?;
            let answers = &mut answered.values();
            let count = number(answers)?;
            if count as f64 > f64::from(self.celebrity) * CROSSING {
                return Ok(Done::All);
            }
            let followers: Vec<Edge> = edges(answers)?;
            for some in followers.chunks(READERS) {
                let readers = some.iter().map(|edge| edge.to).collect();
                let pushed = self.cache.push(Push { entry, readers, to });
                sum.delivered += pushed.delivered;
                sum.others += pushed.others;
            }
            if followers.len() < FOLLOWERS as usize {
                break;
            }
            pos += FOLLOWERS - OVERLAP;
        }
        let took = Duration::from_millis(self.clock.wall().0.saturating_sub(at_ms).max(0).cast_unsigned());
        self.metrics.spread(took, sum.delivered);
        let has_rest = to == Audience::Online && sum.others > 0;
        Ok(if has_rest { Done::Later(Priority::Active) } else { Done::All })
    }

    /// Counts what somebody did towards somebody, and tells them.
    async fn tell(&self, job: i64, to: Id, notice: Notice, deadline: Deadline) -> Result<Done, Refusal> {
        let weight = match notice.what {
            Deed::Reacted { .. } => 1.0,
            // Words are worth more than a click.
            Deed::Commented { .. } | Deed::Shared { .. } => 2.0,
            Deed::Followed => 0.5,
        };
        let is_new = self.storage.notice_add(to, &notice).await?;
        self.cache.of(to).wake(to);
        if !is_new {
            // Undoing and redoing an action must not raise its weight in the ranking either.
            return Ok(Done::All);
        }
        // A statistic: whoever is told must not wait for it.
        if let Err(refusal) = self.count(job, notice.from, to, notice.at, weight, deadline).await {
            tracing::debug!(%refusal, "somebody's interest is not counted");
        }
        Ok(Done::All)
    }

    async fn count(
        &self,
        job: i64,
        from: Id,
        to: Id,
        at: u32,
        weight: f32,
        deadline: Deadline,
    ) -> Result<(), Refusal> {
        let mut ask = Pipeline::new();
        ask.command(4).word("ASSOC.GET").number(from.get()).word("interacted").number(to.get());
        let answered = self.graph.read_much(&ask, deadline).await?;
        let known = tallies(&mut answered.values())?.pop();
        let tally = known.map_or_else(Tally::default, |(_, tally)| tally);
        let tally = tally.add(at, weight);
        let [day, week, month] = [tally.day, tally.week, tally.month].map(|count| count.to_string());
        let fields = [("day", Some(&*day)), ("week", Some(&*week)), ("month", Some(&*month))];
        let key = Key::drawn(job.cast_unsigned(), 0);
        match self.graph.link(from, "interacted", to, &fields, key, deadline).await {
            // A try before this one had counted it.
            Ok(_) | Err(Refusal::KeyReused) => Ok(()),
            Err(refusal) => Err(refusal),
        }
    }
}
