//! Drill: hosts that run the feed and the graph fail one after another, while authors post and readers poll.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::Method;
use serde_json::Value as Json;
use tokio::time::sleep;

use super::faults::Fault;
use super::feed::{Posting, Reading, User, Users, post_ids};
use super::p99_seconds;
use super::pacer::{Caller, Pacer};
use super::site::Site;
use crate::scenario::{Control, DrillError, NegativeControl, Scenario, Target};

const MISSING: &str = "posts missing";
const DOUBLED: &str = "posts doubled";
const FRESHNESS: &str = "freshness p99";
const CHECKED: &str = "deliveries checked";
const AUTHORS: usize = 30;
const READERS: usize = 60;
/// Each reader gets 0.8 posts a second, so that a feed of 500 holds all of a full run.
const POSTS_PER_SECOND: f64 = 12.0;
/// Each reader polls four times a second, which adds up to 0.25 s to the freshness.
const PAGES_PER_SECOND: f64 = 240.0;
const PAGES_MAX: usize = 20;
/// The freshness of a post that was never seen.
const NEVER: Duration = Duration::from_secs(3_600);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "feed-host-loss",
    title: "each of three hosts with feed and graph loses power, is killed, frozen or cut off",
    promise: "no post is missing from a feed or appears twice; 99 % appear within 5 s",
    targets: &[
        Target::at_most(MISSING, 0.0, "posts", "every acknowledged post reaches every follower"),
        Target::at_most(DOUBLED, 0.0, "posts", "on a page, across pages, or created twice"),
        Target::at_most(FRESHNESS, 5.0, "s", "from a post's response until a follower's page has it"),
        Target::informational(CHECKED, "posts", "acknowledged posts times their followers"),
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("drop-fanout"),
        breaks: &[MISSING, FRESHNESS],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

async fn script(site: &mut Site<'_>) -> Result<(), DrillError> {
    site.launch(&["graph", "feed"], 3, &[]).await?;
    let users = Users::create(site, AUTHORS, READERS, "?limit=30").await?;
    let reading = Pacer::start(site, Arc::new(Reading(users.clone())), READERS, PAGES_PER_SECOND);
    let posting = Pacer::start(site, Arc::new(Posting(users.clone())), AUTHORS, POSTS_PER_SECOND);
    sleep(Duration::from_secs(5)).await;
    for round in 0..site.ctx.options.kills.unwrap_or(site.pick(3, 18)) {
        let (fault, app) = Fault::of_round(round as usize);
        fault.inject(site, app)?;
        sleep(Duration::from_secs(10)).await;
        fault.heal(site, app).await?;
    }
    posting.stop(site).await;
    sleep(Duration::from_secs(5)).await;
    reading.stop(site).await;

    let (mut missing, mut doubled, mut freshness) = (0, users.doubled.load(Ordering::Relaxed), Vec::new());
    let mut caller = Caller::new(site.balanced());
    for (number, reader) in users.readers.iter().enumerate() {
        let listed = whole_feed(&mut caller, reader).await?;
        let posts: Vec<_> =
            users.followed_by(number).iter().flat_map(|author| author.posts.lock().clone()).collect();
        let (distinct, seen) = (listed.iter().collect::<BTreeSet<_>>(), reader.seen.lock());
        let found = posts.iter().filter(|(id, _)| distinct.contains(id)).count();
        missing += (posts.len() - found) as u64;
        doubled += (listed.len() - found) as u64;
        freshness.extend(posts.iter().map(|(id, at)| seen.get(id).map_or(NEVER, |seen| seen.since(*at))));
    }
    site.count(MISSING, missing);
    site.count(DOUBLED, doubled);
    site.count(CHECKED, freshness.len() as u64);
    site.record(FRESHNESS, p99_seconds(freshness));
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
