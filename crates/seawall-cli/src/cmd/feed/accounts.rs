//! Feed commands for listing, deactivating and reactivating accounts.

use http::Method;
use seawall_feed::model::Account;
use serde_json::json;

use super::client::{Auth, FeedClient};
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

pub(super) async fn list(feed: &FeedClient) -> Result<(), Failure> {
    let mut accounts: Vec<Account> = feed.list("/operator/users").await?;
    accounts.sort_by(|a, b| a.user.handle.cmp(&b.user.handle));

    if feed.api.json {
        return accounts.iter().try_for_each(|account| feed.api.print(account, String::new));
    }
    let rows = accounts.into_iter().map(|Account { user, deactivated_at, suspended }| {
        let state = match (deactivated_at, suspended) {
            (None, false) => "active",
            (None, true) => "suspended",
            (Some(_), false) => "deactivated",
            (Some(_), true) => "deactivated,suspended",
        };
        [user.id.to_string(), user.handle, state.to_owned(), user.name]
    });
    terminal::print_line(&terminal::table(["ID", "HANDLE", "STATE", "NAME"], rows)).map(drop)
}

pub(super) async fn deactivate(feed: &FeedClient, user: &str) -> Result<(), Failure> {
    let path = format!("/operator/users/{}/deactivate", encode_segment(user));
    feed.execute(Auth::Operator, Method::POST, &path).await?;
    feed.api.print(&json!({"who": user, "deactivated": true}), || format!("{} is deactivated", escape(user)))
}

pub(super) async fn reactivate(feed: &FeedClient, user: &str) -> Result<(), Failure> {
    let path = format!("/operator/users/{}/reactivate", encode_segment(user));
    feed.execute(Auth::Operator, Method::POST, &path).await?;
    feed.api.print(&json!({"who": user, "deactivated": false}), || format!("{} is active", escape(user)))
}
