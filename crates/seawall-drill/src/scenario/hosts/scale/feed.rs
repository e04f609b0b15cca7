//! The feed's workload: authors post, and readers that follow two authors each poll their first page.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request};
use http_body_util::Full;
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono};
use seawall_rig::Endpoint;
use serde_json::{Value as Json, json};

use super::super::api::{self, number};
use super::pacer::{Caller, Work, for_each, with_header};
use crate::scenario::DrillError;

pub(in crate::scenario) struct User {
    id: u64,
    token: String,
    /// The acknowledged posts, with the time of each acknowledgement.
    pub(in crate::scenario) posts: Mutex<Vec<(u64, Mono)>>,
    /// When each post first appeared on the user's page.
    pub(in crate::scenario) seen: Mutex<BTreeMap<u64, Mono>>,
}

impl User {
    pub(in crate::scenario) fn request(
        &self,
        method: Method,
        path: &str,
        body: &Json,
    ) -> Request<Full<Bytes>> {
        let request = api::request(method, &format!("/api/v1{path}"), body);
        with_header(request, "authorization", &format!("Bearer {}", self.token))
    }
}

pub(in crate::scenario) struct Users {
    pub(in crate::scenario) authors: Vec<User>,
    pub(in crate::scenario) readers: Vec<User>,
    /// The query of a reader's request.
    query: &'static str,
    /// Posts that a page listed more than once.
    pub(in crate::scenario) doubled: AtomicU64,
    next_key: AtomicU64,
    clock: Arc<dyn Clock>,
}

impl Users {
    pub(in crate::scenario) async fn create(
        endpoint: &Endpoint,
        clock: Arc<dyn Clock>,
        authors: usize,
        readers: usize,
        query: &'static str,
    ) -> Result<Arc<Users>, DrillError> {
        let sign_up = async |caller: &mut Caller, n: usize| {
            let request = api::request(
                Method::POST,
                "/api/v1/users",
                &json!({"handle": format!("drill{n}"), "name": "Drill"}),
            );
            let key = format!("user-{n}-signs-up-for-the-drill");
            let created = caller.require(with_header(request, "idempotency-key", &key)).await?;
            let (id, token) = (number(&created["user"]["id"]).unwrap_or_default(), created["token"].as_str());
            Ok(User {
                id,
                token: token.unwrap_or_default().to_owned(),
                posts: Mutex::default(),
                seen: Mutex::default(),
            })
        };
        let mut all = for_each(endpoint, authors + readers, sign_up).await?;
        let readers = all.split_off(authors);
        let users = Users {
            authors: all,
            readers,
            query,
            doubled: AtomicU64::new(0),
            next_key: AtomicU64::new(0),
            clock,
        };
        let follow = async |caller: &mut Caller, reader: usize| {
            for author in users.followed_by(reader) {
                let path = format!("/users/{}/follow", author.id);
                caller.require(users.readers[reader].request(Method::PUT, &path, &Json::Null)).await?;
            }
            Ok(())
        };
        for_each(endpoint, users.readers.len(), follow).await?;
        Ok(Arc::new(users))
    }

    pub(in crate::scenario) fn followed_by(&self, reader: usize) -> [&User; 2] {
        [reader, reader + 1].map(|n| &self.authors[n % self.authors.len()])
    }
}

/// Posts, with one worker for each author.
pub(in crate::scenario) struct Posting(pub(in crate::scenario) Arc<Users>);

impl Work for Posting {
    fn call<'a>(&'a self, caller: &'a mut Caller, worker: usize, _: u64, _: Mono) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let author = &self.0.authors[worker];
            let key = format!("post-{}", self.0.next_key.fetch_add(1, Ordering::Relaxed));
            let request = author.request(Method::POST, "/posts", &json!({ "text": key }));
            let post = caller.json(with_header(request, "idempotency-key", &key)).await;
            author
                .posts
                .lock()
                .extend(post.and_then(|post| Some((number(&post["id"])?, self.0.clock.now()))));
        })
    }
}

/// Reads first pages, with one worker for each reader.
pub(in crate::scenario) struct Reading(pub(in crate::scenario) Arc<Users>);

impl Work for Reading {
    fn call<'a>(&'a self, caller: &'a mut Caller, worker: usize, _: u64, _: Mono) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let reader = &self.0.readers[worker];
            let request = reader.request(Method::GET, &format!("/home{}", self.0.query), &Json::Null);
            let ids = post_ids(&caller.json(request).await.unwrap_or_default());
            let doubled = ids.len() - ids.iter().collect::<BTreeSet<_>>().len();
            self.0.doubled.fetch_add(doubled as u64, Ordering::Relaxed);
            let (mut seen, now) = (reader.seen.lock(), self.0.clock.now());
            ids.into_iter().for_each(|id| _ = seen.entry(id).or_insert(now));
        })
    }
}

pub(in crate::scenario) fn post_ids(page: &Json) -> Vec<u64> {
    page["items"].as_array().into_iter().flatten().filter_map(|item| number(&item["id"])).collect()
}
