//! Feed user commands: sign up, post, follow and read.

use clap::Subcommand;
use http::Method;
use seawall_feed::api::{AccountLink, NewPost, NewUser, SignUpResponse};
use seawall_feed::model::{FeedPage, Item, Relation, User};
use serde_json::json;

use super::client::{Auth, FeedClient};
use super::{accounts, deletion, moderation};
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum UserVerb {
    /// Create a user and print its token; the token is shown only once
    #[command(after_help = "  seawall feed user create ada \"Ada Lovelace\"")]
    Create {
        /// Unique handle: 2 to 30 characters from a-z, 0-9 and _, starting with a letter
        handle: String,
        /// Display name
        name: String,
        /// Create it as the operator, which works even if feed.sign_up is not "open"
        #[arg(long)]
        operator: bool,
    },
    /// Print a link with which one person creates an account; it works for 7 days (operator)
    Invite,
    /// Print a link with which a user chooses a new password; it works for 24 hours (operator)
    ResetPassword {
        /// Handle or id
        user: String,
    },
    /// List all accounts (operator)
    List,
    /// Lock an account out, and keep its posts, comments and follows (operator)
    Deactivate {
        /// Handle or id
        user: String,
    },
    /// Let a deactivated account log in again; its earlier tokens stay revoked (operator)
    Reactivate {
        /// Handle or id
        user: String,
    },
    /// Lock an account out, and hide its profile, posts and comments (operator)
    Suspend {
        /// Handle or id
        user: String,
    },
    /// Lift a suspension (operator)
    Unsuspend {
        /// Handle or id
        user: String,
    },
    /// Delete a user's avatar (operator)
    RemoveAvatar {
        /// Handle or id
        user: String,
    },
    /// Show a profile
    Show {
        /// Handle or id; `me` is the authenticated user
        user: String,
    },
    /// Delete an account with its posts, comments, reactions, follows and notifications
    #[command(after_help = "  seawall feed user delete ada --wait\n  seawall feed user delete me --yes")]
    Delete(deletion::DeleteArgs),
}

async fn print_link(feed: &FeedClient, path: &str) -> Result<(), Failure> {
    let link: AccountLink = feed.call(Auth::Operator, Method::POST, path, None::<&()>).await?;
    feed.api.print(&link, || feed.api.server.url(&escape(&link.path)))
}

pub(super) async fn run(feed: &FeedClient, verb: UserVerb) -> Result<(), Failure> {
    match verb {
        UserVerb::Create { handle, name, operator } => {
            let (auth, path) =
                if operator { (Auth::Operator, "/operator/users") } else { (Auth::Anonymous, "/users") };
            let request = NewUser { handle, name };
            let created: SignUpResponse = feed.call(auth, Method::POST, path, Some(&request)).await?;
            feed.api.print(&created, || escape(&created.token))
        }
        UserVerb::Invite => print_link(feed, "/operator/invites").await,
        UserVerb::ResetPassword { user } => {
            print_link(feed, &format!("/operator/users/{}/password-reset", encode_segment(&user))).await
        }
        UserVerb::List => accounts::list(feed).await,
        UserVerb::Deactivate { user } => accounts::deactivate(feed, &user).await,
        UserVerb::Reactivate { user } => accounts::reactivate(feed, &user).await,
        UserVerb::Suspend { user } => moderation::set_suspended(feed, &user, true).await,
        UserVerb::Unsuspend { user } => moderation::set_suspended(feed, &user, false).await,
        UserVerb::RemoveAvatar { user } => moderation::remove_avatar(feed, &user).await,
        UserVerb::Delete(args) => deletion::delete(feed, &args).await,
        UserVerb::Show { user: target } => {
            let user: User =
                feed.get(Auth::OptionalUser, &format!("/users/{}", encode_segment(&target))).await?;
            feed.api.print(&user, || format_profile(&user))
        }
    }
}

fn format_profile(user: &User) -> String {
    let User { author, about, locked, followers, follows, posts, you } = user;
    let mut text = format!("@{}  {}  {}\n", escape(&author.handle), author.id, escape(&author.name));
    if let Some(about) = about {
        text.push_str(&format!("{}\n", escape(about)));
    }
    text.push_str(&format!("posts {posts}  followers {followers}  follows {follows}"));
    if *locked {
        text.push_str("  locked");
    }
    if let Some(Relation { follow, followed, block, mute, requested }) = you {
        let relations = [
            (follow, "you follow them"),
            (followed, "they follow you"),
            (block, "you block them"),
            (mute, "you mute them"),
            (requested, "you have asked to follow them"),
        ];
        let relations = relations.into_iter().filter(|(applies, _)| **applies).map(|(_, label)| label);
        relations.for_each(|label| text.push_str(&format!("\n{label}")));
    }
    text
}

pub(super) async fn post(feed: &FeedClient, text: String, url: Option<String>) -> Result<(), Failure> {
    let request = NewPost { text, url, pictures: None };
    let created: Item = feed.call(Auth::User, Method::POST, "/posts", Some(&request)).await?;
    feed.api.print(&created, || created.id.to_string())
}

pub(super) async fn follow(feed: &FeedClient, target: &str, should_follow: bool) -> Result<(), Failure> {
    let method = if should_follow { Method::PUT } else { Method::DELETE };
    feed.execute(Auth::User, method, &format!("/users/{}/follow", encode_segment(target))).await?;
    if should_follow {
        let user: User = feed.get(Auth::User, &format!("/users/{}", encode_segment(target))).await?;
        if user.you.is_some_and(|you| you.requested) {
            let result = json!({"who": target, "follow": false, "requested": true});
            return feed.api.print(&result, || format!("{} must approve your request first", escape(target)));
        }
    }

    if feed.api.json {
        feed.api.print(&json!({"who": target, "follow": should_follow}), String::new)
    } else {
        Ok(())
    }
}

pub(super) async fn home(feed: &FeedClient, limit: u8, latest: bool) -> Result<(), Failure> {
    let order = if latest { "latest" } else { "ranked" };
    let home: FeedPage = feed.get(Auth::User, &format!("/home?limit={limit}&order={order}")).await?;
    if feed.api.json {
        return feed.api.print(&home, String::new);
    }
    // Print to standard error, so that standard output has exactly one line per post.
    if let Some(notice) = &home.notice {
        eprintln!("{}", escape(notice));
    }
    for item in home.items.iter() {
        if !terminal::print_line(&format_post(item))? {
            break;
        }
    }
    Ok(())
}

fn format_post(item: &Item) -> String {
    let mut line = format!("{}  @{}", item.id, escape(&item.author.handle));
    if let Some(by) = &item.shared_by {
        line.push_str(&format!(" (shared by @{})", escape(&by.handle)));
    }
    line.push_str(&format!(": {}", escape(&item.text)));
    if let Some(url) = &item.url {
        line.push_str(&format!("  {}", escape(url)));
    }
    line
}
