//! Drill: hosts that run the feed and the graph fail one after another, while authors post and readers poll.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::Method;
use seawall_rig::Endpoint;
use serde_json::Value as Json;
use tokio::time::sleep;

use super::{Load, entry, measures, play};
use crate::scenario::chaos::round::Player;
use crate::scenario::hosts::scale::feed::{Posting, Reading, User, Users, post_ids};
use crate::scenario::hosts::scale::p99_seconds;
use crate::scenario::hosts::scale::pacer::{Caller, Pacer};
use crate::scenario::hosts::setup::FEED_PORT;
use crate::scenario::{Control, DrillError, NegativeControl, Repeat, Scenario, Target, Value};

const MISSING: &str = "posts missing";
const DOUBLED: &str = "posts doubled";
const FRESHNESS: &str = "freshness p99";
const CHECKED: &str = "deliveries checked";
const AUTHORS: usize = 60;
const READERS: usize = 120;
/// The default of `feed.len`.
const FEED_LEN: usize = 500;
/// Each reader gets 0.4 posts a second, so that its feed holds those of 20 minutes.
const POSTS_PER_SECOND: f64 = 12.0;
/// Each reader polls twice a second, which adds up to 0.5 s to the freshness.
const PAGES_PER_SECOND: f64 = 240.0;
const PAGES_MAX: usize = 20;
/// The freshness of a post that was never seen.
const NEVER: Duration = Duration::from_secs(3_600);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "feed-host-loss",
    title: "18 times, a host of a feed cluster loses power, is killed, frozen or cut off",
    promise: "no post is missing from a feed or appears twice; 99 % appear within 5 s",
    targets: &[
        Target::at_most(MISSING, 0.0, "posts", "every acknowledged post reaches every follower"),
        Target::at_most(DOUBLED, 0.0, "posts", "on a page, across pages, or created twice"),
        Target::at_most(FRESHNESS, 5.0, "s", "from a post's response until a follower's page has it"),
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        Target::informational(CHECKED, "posts", "acknowledged posts times their followers"),
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("drop-fanout"),
        breaks: &[MISSING, FRESHNESS],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { play::<Feed>(&ctx, &SCENARIO) }),
};

struct Feed {
    users: Arc<Users>,
    reading: Pacer,
    posting: Pacer,
}

impl Load for Feed {
    const SYSTEM: &str = "feed";
    const PORT: u16 = FEED_PORT;
    const FAULT_TIME: Duration = Duration::from_secs(10);
    const ROUNDS: usize = 18;

    async fn start(player: &Player<'_>, endpoint: Endpoint) -> Result<Feed, DrillError> {
        let clock = &player.ctx.clock;
        let users = Users::create(&endpoint, clock.clone(), AUTHORS, READERS, "?limit=30").await?;

        let reading = Arc::new(Reading(users.clone()));
        let posting = Arc::new(Posting(users.clone()));
        Ok(Feed {
            users,
            reading: Pacer::start(endpoint.clone(), clock.clone(), reading, READERS, PAGES_PER_SECOND),
            posting: Pacer::start(endpoint, clock.clone(), posting, AUTHORS, POSTS_PER_SECOND),
        })
    }

    async fn finish(self, player: &Player<'_>, repeat: &mut Repeat) -> Result<(), DrillError> {
        self.posting.stop(|line| player.note(line)).await;
        sleep(Duration::from_secs(5)).await;
        self.reading.stop(|line| player.note(line)).await;
        check(&self.users, Caller::new(entry(player, Self::SYSTEM)), repeat).await
    }
}

/// Compares each reader's whole feed with the acknowledged posts.
async fn check(users: &Users, mut caller: Caller, repeat: &mut Repeat) -> Result<(), DrillError> {
    let mut missing = 0;
    let mut doubled = users.doubled.load(Ordering::Relaxed);
    let mut freshness = Vec::new();
    for (number, reader) in users.readers.iter().enumerate() {
        let posts: Vec<_> =
            users.followed_by(number).iter().flat_map(|author| author.posts.lock().clone()).collect();
        if posts.len() > FEED_LEN {
            let problem = format!("the run lasted so long that a reader got over {FEED_LEN} posts");
            return Err(DrillError::Unexpected(problem));
        }

        let listed = whole_feed(&mut caller, reader).await?;
        let distinct = BTreeSet::from_iter(&listed);
        let found = posts.iter().filter(|(id, _)| distinct.contains(id)).count();
        missing += posts.len() - found;
        doubled += (listed.len() - found) as u64;

        let seen = reader.seen.lock();
        freshness.extend(posts.iter().map(|(id, at)| seen.get(id).map_or(NEVER, |seen| seen.since(*at))));
    }

    repeat.record(MISSING, Value::Measured(missing as f64));
    repeat.record(DOUBLED, Value::Measured(doubled as f64));
    repeat.record(CHECKED, measures::count(freshness.iter()));
    repeat.record(FRESHNESS, p99_seconds(freshness));
    Ok(())
}

async fn whole_feed(caller: &mut Caller, reader: &User) -> Result<Vec<u64>, DrillError> {
    let (mut ids, mut after) = (Vec::new(), String::new());
    for _ in 0..PAGES_MAX {
        let page = caller
            .require(reader.request(Method::GET, &format!("/home?limit=100{after}"), &Json::Null))
            .await?;
        ids.extend(post_ids(&page));
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    Ok(ids)
}
