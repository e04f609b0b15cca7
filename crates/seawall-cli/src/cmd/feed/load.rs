//! `seawall feed load`: simulates users that follow each other, read and post.
//!
//! The follower distribution is skewed, as in real networks. The load is open-loop: requests start at a fixed
//! rate regardless of responses ([`seawall_drill::load`]).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method};
use seawall_drill::load::http::RepeatedRequest;
use seawall_drill::load::{self, Call, CallFuture, Operation, Plan, Schedule, Stop, Workload};
use seawall_feed::api::{NewPost, NewUser, ReactRequest, SignUpResponse};
use seawall_feed::model::{Item, Reaction};
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_policy::{Clock, Rng};
use seawall_rig::client::Client;
use serde::Serialize;
use serde_json::Value;

use super::REQUEST_TIMEOUT;
use super::client::FeedClient;
use crate::cmd::http::{bearer, decode};
use crate::exit::Failure;

/// Follows attempted per user.
const FOLLOWS: usize = 10;
/// Concurrent requests during setup.
const SETUP_CONCURRENCY: usize = 16;
/// Maximum requests in flight during the run.
const IN_FLIGHT: usize = 256;
/// Operation mix in percent; mostly reads.
const OPERATIONS: [(&str, u32); 4] = [("home", 80), ("post", 8), ("react", 10), ("share", 2)];

#[derive(Args)]
pub(super) struct LoadArgs {
    /// Number of simulated users
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(2..=10_000))]
    users: u32,
    /// Duration of the run in seconds
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Total requests per second
    #[arg(long, value_name = "N", default_value_t = 100.0)]
    rate: f64,
    /// Random seed for the follow graph and request times
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(super) async fn run(feed: &FeedClient, args: &LoadArgs) -> Result<(), Failure> {
    let schedule = Schedule::constant(args.rate, Duration::from_secs(args.seconds), args.seed);
    let schedule = schedule.map_err(|e| Failure::Usage(chain(&e)))?;
    let clock = Arc::new(SystemClock::new());
    let (_, target) = feed.api.server.connect().await?;
    let workload = FeedWorkload::set_up(feed, target, args, clock.wall().0).await?;
    let target = seawall_rig::Endpoint::new(target, feed.api.server.connector.clone());
    let plan = Plan { schedule, target, in_flight_max: IN_FLIGHT, connect_timeout: REQUEST_TIMEOUT };
    let report = load::run(&plan, Arc::new(workload), clock, Stop::never()).await;
    feed.api.print(&report, || report.table().trim_end().to_owned())
}

/// A simulated user and the id of its first post.
struct SimulatedUser {
    id: String,
    token: HeaderValue,
    post: String,
}

struct FeedWorkload {
    /// All prepared requests, grouped by operation.
    requests: [Vec<RepeatedRequest>; OPERATIONS.len()],
}

impl FeedWorkload {
    async fn set_up(
        feed: &FeedClient,
        target: SocketAddr,
        args: &LoadArgs,
        now: i64,
    ) -> Result<FeedWorkload, Failure> {
        // Handles cannot be reused, so each run includes its start time in them.
        let sign_up = |n: u32| sign_up(feed, format!("load_{now:x}_{n}"));
        let users: Vec<SimulatedUser> =
            stream::iter(0..args.users).map(sign_up).buffered(SETUP_CONCURRENCY).try_collect().await?;
        let mut rng = Rng::new(args.seed);
        let mut pairs = Vec::new();
        for follower in 0..users.len() {
            for _ in 0..FOLLOWS {
                // Taking the lower of two samples gives earlier users more followers.
                let followee = rng.below(users.len() as u64).min(rng.below(users.len() as u64)) as usize;
                if followee != follower && !pairs.contains(&(follower, followee)) {
                    pairs.push((follower, followee));
                }
            }
        }
        let follow = |(follower, followee): (usize, usize)| {
            let (follower, followee): (&SimulatedUser, &SimulatedUser) = (&users[follower], &users[followee]);
            async move {
                let path = format!("/users/{}/follow", followee.id);
                feed.send(Some(follower.token.clone()), Method::PUT, &path, None::<&()>).await.map(drop)
            }
        };
        let following = stream::iter(pairs.iter().copied()).map(follow).buffered(SETUP_CONCURRENCY);
        following.try_collect::<()>().await?;

        let for_all_users = |method: &Method, path: &str, body: &Value| {
            let for_user = |user: &SimulatedUser| request(feed, target, user, method.clone(), path, body);
            users.iter().map(for_user).collect::<Result<Vec<_>, _>>()
        };
        let new_post = json(&NewPost { text: "Somebody is playing.".to_owned(), url: None, pictures: None })?;
        let home = for_all_users(&Method::GET, "/home", &Value::Null)?;
        let posts = for_all_users(&Method::POST, "/posts", &new_post)?;
        let like = json(&ReactRequest { reaction: Reaction::Like })?;
        let (mut reactions, mut shares) = (Vec::new(), Vec::new());
        for (follower, followee) in pairs {
            let (follower, post) = (&users[follower], &users[followee].post);
            reactions.push(request(
                feed,
                target,
                follower,
                Method::PUT,
                &format!("/posts/{post}/reaction"),
                &like,
            )?);
            shares.push(request(
                feed,
                target,
                follower,
                Method::PUT,
                &format!("/posts/{post}/share"),
                &Value::Null,
            )?);
        }
        Ok(FeedWorkload { requests: [home, posts, reactions, shares] })
    }
}

/// Signs up a user and creates its first post.
async fn sign_up(feed: &FeedClient, handle: String) -> Result<SimulatedUser, Failure> {
    let new_user = NewUser { name: handle.clone(), handle };
    let signed_up = feed.send(None, Method::POST, "/users", Some(&new_user)).await?;
    let signed_up: SignUpResponse = decode(&signed_up)?;
    let token = bearer(&signed_up.token, "the response")?;
    let hello = NewPost { text: "Hello, everybody.".to_owned(), url: None, pictures: None };
    let post = feed.send(Some(token.clone()), Method::POST, "/posts", Some(&hello)).await?;
    let post: Item = decode(&post)?;
    Ok(SimulatedUser { id: signed_up.user.id.to_string(), token, post: post.id.to_string() })
}

fn request(
    feed: &FeedClient,
    target: SocketAddr,
    user: &SimulatedUser,
    method: Method,
    path: &str,
    body: &Value,
) -> Result<RepeatedRequest, Failure> {
    let url = format!("http://{target}/api/v1{path}");
    let headers = vec![
        (HOST, feed.api.server.address.authority().try_into().map_err(Failure::internal)?),
        (AUTHORIZATION, user.token.clone()),
        (CONTENT_TYPE, HeaderValue::from_static("application/json")),
    ];
    let body = if body.is_null() { String::new() } else { body.to_string() };
    RepeatedRequest::new(method, &url, headers, body.into(), REQUEST_TIMEOUT)
        .map_err(|e| Failure::Internal(chain(&e)))
}

fn json(value: &impl Serialize) -> Result<Value, Failure> {
    serde_json::to_value(value).map_err(Failure::internal)
}

impl Workload for FeedWorkload {
    fn operations(&self) -> Vec<Operation> {
        // With only two users there may be no follows, and so no requests for some operations.
        let operation = |(&(name, weight), requests): (&(&'static str, u32), &Vec<RepeatedRequest>)| {
            Operation { name, weight: if requests.is_empty() { 0 } else { weight } }
        };
        OPERATIONS.iter().zip(&self.requests).map(operation).collect()
    }

    fn call<'a>(&'a self, operation: usize, mut call: Call, client: &'a mut Client) -> CallFuture<'a> {
        let requests = &self.requests[operation];
        let index = call.rng.below(requests.len() as u64) as usize;
        requests[index].call(0, call, client)
    }
}
