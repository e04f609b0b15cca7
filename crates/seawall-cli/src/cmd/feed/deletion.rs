//! Feed commands for deleting accounts.

use std::time::Duration;

use clap::Args;
use http::Method;
use seawall_feed::id::Id;
use seawall_feed::model::{Deletion, DeletionState, Timeline};

use super::client::{Auth, FeedClient};
use crate::cmd::confirm::Confirm;
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(super) struct DeleteArgs {
    /// Handle or id (operator); `me` is the authenticated user
    user: String,
    /// Wait until the account's data is erased (operator)
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn delete(feed: &FeedClient, args: &DeleteArgs) -> Result<(), Failure> {
    let (auth, path, account) = match args.user.as_str() {
        "me" if args.wait => {
            return Err(Failure::Usage("--wait is for operators; name the account".to_owned()));
        }
        "me" => (Auth::User, "/users/me".to_owned(), "your account".to_owned()),
        user => {
            let path = format!("/operator/users/{}", encode_segment(user));
            (Auth::Operator, path, format!("the account {}", escape(user)))
        }
    };
    args.confirm.ask(&format!("delete {account} and all its data"))?;
    let mut deletion: Deletion = feed.call(auth, Method::DELETE, &path, None::<&()>).await?;
    while args.wait && deletion.state != DeletionState::Done {
        tokio::time::sleep(POLL_INTERVAL).await;
        deletion = fetch(feed, deletion.user_id).await?;
    }
    print(feed, &deletion)
}

pub(super) async fn list(feed: &FeedClient, user: Option<Id>) -> Result<(), Failure> {
    if let Some(user) = user {
        return print(feed, &fetch(feed, user).await?);
    }
    let mut after = String::new();
    loop {
        let page: Timeline<Deletion> =
            feed.get(Auth::Operator, &format!("/operator/deletions?limit=100{after}")).await?;
        page.items.iter().try_for_each(|deletion| print(feed, deletion))?;
        let Some(next) = page.next else { return Ok(()) };
        after = format!("&after={}", encode_segment(&next));
    }
}

async fn fetch(feed: &FeedClient, user: Id) -> Result<Deletion, Failure> {
    feed.get(Auth::Operator, &format!("/operator/deletions/{user}")).await
}

fn print(feed: &FeedClient, deletion: &Deletion) -> Result<(), Failure> {
    let state = match deletion.state {
        DeletionState::Queued => "queued",
        DeletionState::Running => "running",
        DeletionState::Done => "done",
    };
    feed.api.print(deletion, || format!("{}  {state:<7}  items {}", deletion.user_id, deletion.items))
}
