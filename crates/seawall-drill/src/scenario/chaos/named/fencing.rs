//! Checks that an owner that has been replaced cannot write.
//!
//! A user posts in several chat guilds, so that their owners hold them in memory. During the fault the user is removed
//! from all of them at another node, and then posts in each at the faulty one. A paused process finds these requests in
//! its sockets when it resumes, possibly before it looks at its lease. Whatever the response, no message may be stored.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Request};
use http_body_util::Full;
use seawall_rig::{Client, Endpoint};
use serde_json::{Value as Json, json};

use crate::scenario::DrillError;
use crate::scenario::hosts::api::{self, number};
use crate::scenario::hosts::scale::pacer::{Caller, with_header};
use crate::scenario::traffic::Traffic;

/// One of three nodes owns none of so many guilds once in 650 runs.
const GUILDS: usize = 16;
const LATE: &str = "late";

pub(super) struct Probe {
    owner_token: String,
    user: (u64, String),
    /// A guild, its channel, and a connection to the faulty node: a paused process completes no TLS handshake.
    guilds: Vec<(u64, u64, Client)>,
}

fn as_bot(token: &str, method: Method, path: &str, body: &Json) -> Request<Full<Bytes>> {
    with_header(
        api::request(method, &format!("/api/v10{path}"), body),
        "authorization",
        &format!("Bot {token}"),
    )
}

impl Probe {
    /// Call it before the fault. `name` must be different for each probe.
    pub(super) async fn prepare(
        victim: &Endpoint,
        name: &str,
        timeout: Duration,
    ) -> Result<Probe, DrillError> {
        let mut operator = Caller::new(victim.clone());
        let mut create_user = async |role: &str| {
            let body = json!({"username": format!("{name}-{role}"), "bot": true});
            let created = operator.require(api::request(Method::POST, "/api/admin/users", &body)).await?;
            let token = created["token"].as_str().unwrap_or_default().to_owned();
            Ok::<_, DrillError>((number(&created["user"]["id"]).unwrap_or_default(), token))
        };
        let ((owner, owner_token), user) = (create_user("owner").await?, create_user("user").await?);
        let mut probe = Probe { owner_token, user, guilds: Vec::new() };
        for _ in 0..GUILDS {
            let body = json!({"name": name, "owner_id": owner.to_string()});
            let created = operator.require(api::request(Method::POST, "/api/admin/guilds", &body)).await?;
            let [guild, channel] =
                ["id", "system_channel_id"].map(|field| number(&created[field]).unwrap_or_default());
            let member = format!("/api/admin/guilds/{guild}/members/{}", probe.user.0);
            operator.require(api::request(Method::PUT, &member, &Json::Null)).await?;
            probe.guilds.push((guild, channel, Traffic::connect(victim.clone())));
        }
        match probe.post("early", timeout).await {
            GUILDS => Ok(probe),
            _ => Err(DrillError::not_serving("chat did not accept a message in every guild", timeout)),
        }
    }

    /// Removes the user from every guild through `healthy`. False if that did not succeed.
    pub(super) async fn remove_user(&self, healthy: &Endpoint) -> bool {
        let mut caller = Caller::new(healthy.clone());
        for (guild, ..) in &self.guilds {
            let path = format!("/guilds/{guild}/members/{}", self.user.0);
            if caller.send(as_bot(&self.owner_token, Method::DELETE, &path, &Json::Null)).await.is_none() {
                // An attempt without a response may have removed the user.
                let guilds =
                    caller.json(as_bot(&self.user.1, Method::GET, "/users/@me/guilds", &Json::Null)).await;
                let is_listed =
                    |guilds: &Vec<Json>| guilds.iter().any(|listed| number(&listed["id"]) == Some(*guild));
                if guilds.as_ref().and_then(Json::as_array).is_none_or(is_listed) {
                    return false;
                }
            }
        }
        true
    }

    /// Returns how many of the late messages were acknowledged.
    pub(super) async fn post_late(&mut self, timeout: Duration) -> usize {
        self.post(LATE, timeout).await
    }

    async fn post(&mut self, content: &str, timeout: Duration) -> usize {
        let (token, body) = (&self.user.1, json!({ "content": content }));
        let sends = self.guilds.iter_mut().map(|(_, channel, client)| {
            client.send(as_bot(token, Method::POST, &format!("/channels/{channel}/messages"), &body), timeout)
        });
        join_all(sends).await.iter().flatten().filter(|response| response.status().is_success()).count()
    }

    /// How many late messages are stored. `None` if a history cannot be read.
    pub(super) async fn count_stored(&self, healthy: &Endpoint) -> Option<usize> {
        let (mut caller, mut count) = (Caller::new(healthy.clone()), 0);
        for (_, channel, _) in &self.guilds {
            let read =
                as_bot(&self.owner_token, Method::GET, &format!("/channels/{channel}/messages"), &Json::Null);
            count += caller
                .json(read)
                .await?
                .as_array()?
                .iter()
                .filter(|message| message["content"] == LATE)
                .count();
        }
        Some(count)
    }
}
