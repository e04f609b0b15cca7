//! The accounts in chat and the feed that the load uses.

use http::Method;
use serde_json::{Value as Json, json};

use super::caller::{Caller, retry, text};
use super::history::System;
use crate::scenario::DrillError;
use crate::scenario::hosts::api;

/// Each stays below chat's default of one message a second, and together they have owners on every host.
pub(super) const AUTHORS: u64 = 8;

/// A user, or whatever else has an id and a secret.
#[derive(Clone)]
pub(super) struct Account {
    pub(super) id: String,
    pub(super) secret: String,
}

impl Account {
    /// Creates a user of chat or the feed, or a key of links.
    pub(super) async fn create(admin: &mut Caller, name: &str) -> Result<Account, DrillError> {
        let (path, body) = match admin.system {
            System::Links => {
                let key = admin.call(Method::POST, "/api/v1/keys", json!({"name": name})).await?;
                return Ok(Account { id: text(&key["id"]), secret: text(&key["secret"]) });
            }
            System::Feed => ("/api/v1/operator/users", json!({"handle": name, "name": name})),
            _ => ("/api/admin/users", json!({"username": name, "bot": true})),
        };
        let created = admin.call(Method::POST, path, body).await?;
        Ok(Account { id: text(&created["user"]["id"]), secret: text(&created["token"]) })
    }
}

/// Writes to a guild of its own, and follows the previous author in the feed.
pub(super) struct Author {
    pub(super) chat: Account,
    pub(super) feed: Account,
    guild: String,
    pub(super) channel: u64,
}

impl Author {
    async fn create(chat: &mut Caller, feed: &mut Caller, name: &str) -> Result<Author, DrillError> {
        let poster = Account::create(feed, name).await?;
        let owner = Account::create(chat, name).await?;
        let guild =
            chat.call(Method::POST, "/api/admin/guilds", json!({"name": name, "owner_id": owner.id})).await?;
        let channel = api::number(&guild["channels"][0]["id"]).unwrap_or_default();
        Ok(Author { chat: owner, feed: poster, guild: text(&guild["id"]), channel })
    }

    pub(super) async fn add_member(&self, chat: &mut Caller, user: &Account) -> Result<(), DrillError> {
        let path = format!("/api/admin/guilds/{}/members/{}", self.guild, user.id);
        chat.call(Method::PUT, &path, Json::Null).await.map(drop)
    }
}

pub(super) struct Users {
    pub(super) authors: Vec<Author>,
    /// A member of every guild, who has all the sessions.
    pub(super) listener: Account,
}

impl Users {
    pub(super) async fn create(mut chat: Caller, mut feed: Caller) -> Result<Users, DrillError> {
        // An attempt that failed may have taken its name.
        let mut attempts = 0;
        let mut name = || {
            attempts += 1;
            format!("user{attempts}")
        };
        let listener = retry(async || Account::create(&mut chat, &name()).await).await?;

        let mut authors: Vec<Author> = Vec::new();
        for _ in 0..AUTHORS {
            let author = retry(async || Author::create(&mut chat, &mut feed, &name()).await).await?;
            retry(async || author.add_member(&mut chat, &listener).await).await?;
            if let Some(previous) = authors.last() {
                let path = format!("/api/v1/users/{}/follow", previous.feed.id);
                let follow =
                    feed.authorised(api::request(Method::PUT, &path, &Json::Null), &author.feed.secret);
                retry(async || feed.expect(follow.clone()).await).await?;
            }
            authors.push(author);
        }
        Ok(Users { authors, listener })
    }

    pub(super) fn author_of(&self, item: u64) -> &Author {
        &self.authors[(item % AUTHORS) as usize]
    }
}
