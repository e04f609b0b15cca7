//! JSON types of the API. The web pages and the command line use them too.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::cache::message::Order;
use crate::id::Id;

/// A user's id and names, as shown next to a post or comment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Author {
    /// User id.
    pub id: Id,
    /// Unique handle. The user's page is `/@handle`.
    pub handle: String,
    /// Display name.
    pub name: String,
    /// A square picture, if the user has one that the caller may see. Its URL is like that of a post's picture.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub avatar_url: Option<String>,
}

/// An account, as the operator sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Account {
    /// Id and names.
    #[serde(flatten)]
    pub user: Author,
    /// When it was deactivated, in Unix seconds; null while it is active.
    #[schema(required)]
    pub deactivated_at: Option<u32>,
    /// Whether it is suspended.
    #[serde(default, skip_serializing_if = "is_false")]
    pub suspended: bool,
}

/// A user profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct User {
    /// Id and names.
    #[serde(flatten)]
    pub author: Author,
    /// The user's bio.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub about: Option<String>,
    /// Only approved followers may read the user's posts.
    #[serde(default, skip_serializing_if = "is_false")]
    pub locked: bool,
    /// Number of followers.
    pub followers: u32,
    /// Number of followed users.
    pub follows: u32,
    /// Number of posts.
    pub posts: u32,
    /// The caller's relation to this user. Omitted for unauthenticated callers and for the caller's own
    /// profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub you: Option<Relation>,
}

/// The caller's relation to another user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Relation {
    /// The caller follows them.
    pub follow: bool,
    /// They follow the caller.
    pub followed: bool,
    /// The caller blocks them.
    pub block: bool,
    /// The caller mutes them.
    #[serde(default)]
    pub mute: bool,
    /// The caller has asked to follow them, and waits for approval.
    #[serde(default, skip_serializing_if = "is_false")]
    pub requested: bool,
}

/// A post as one viewer sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Post)]
pub struct Item {
    /// Post id.
    pub id: Id,
    /// The post's author.
    pub author: Author,
    /// The post's text.
    pub text: String,
    /// Attached link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub url: Option<String>,
    /// Its pictures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pictures: Vec<Picture>,
    /// When it was posted, or shared if `shared_by` is set, in Unix seconds.
    pub at: u32,
    /// When it was last edited, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub edited: Option<u32>,
    /// The sharer, if the item appears because of a share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub shared_by: Option<Author>,
    /// The author's account is locked.
    #[serde(default, skip_serializing_if = "is_false")]
    pub locked: bool,
    /// The caller has hidden it from their home feed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub hidden: bool,
    /// Number of reactions.
    pub reactions: u32,
    /// Number of comments.
    pub comments: u32,
    /// Number of shares.
    pub shares: u32,
    /// The caller's own reaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub your_reaction: Option<Reaction>,
}

/// The `kind` of a post with pictures.
pub(crate) const PICTURES_KIND: &str = "photo";

/// A picture of a post.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Picture {
    /// Picture id.
    pub id: String,
    /// Its URL: a path on this server, unless the server has `feed.files.public_url`.
    pub url: String,
    /// A copy of at most 800 pixels a side, or `url` if the picture is small or animated.
    pub thumbnail_url: String,
    /// In pixels.
    pub width: u32,
    /// In pixels.
    pub height: u32,
    /// The description for people who cannot see it.
    pub alt: String,
}

/// An uploaded picture to put into a post.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPicture {
    /// From `POST /api/v1/pictures`.
    pub id: String,
    /// The description for people who cannot see it.
    #[serde(default)]
    #[schema(max_length = 1500)]
    pub alt: String,
}

impl Item {
    /// Whether a user is its author or sharer.
    pub(crate) fn names(&self, user: Id) -> bool {
        self.author.id == user || self.shared_by.as_ref().is_some_and(|sharer| sharer.id == user)
    }
}

/// A reference-counted [`Item`], optionally with its pre-serialised JSON.
#[derive(Debug, Clone)]
pub struct CachedItem(Arc<(Item, Option<Box<RawValue>>)>);

impl CachedItem {
    /// Serialises the item once for all readers.
    #[must_use]
    pub fn with_json(item: Item) -> CachedItem {
        // Serialisation cannot fail. If it did, serialising the page would report the error.
        let json = serde_json::value::to_raw_value(&item).ok();
        CachedItem(Arc::new((item, json)))
    }

    /// Compares by pointer, which is faster than comparing by value.
    #[must_use]
    pub fn ptr_eq(&self, other: &CachedItem) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns the memory used, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let (item, json) = &*self.0;
        let names = |author: &Author| {
            author.name.len() + author.handle.len() + author.avatar_url.as_ref().map_or(0, String::len)
        };
        let names = names(&item.author) + item.shared_by.as_ref().map_or(0, names);
        let texts = item.text.len() + item.url.as_ref().map_or(0, String::len) + names;
        let picture = |it: &Picture| size_of_val(it) + it.url.len() + it.thumbnail_url.len() + it.alt.len();
        let texts = texts + item.pictures.iter().map(picture).sum::<usize>();
        size_of_val(&*self.0) + texts + json.as_ref().map_or(0, |json| json.get().len())
    }
}

impl From<Item> for CachedItem {
    fn from(item: Item) -> CachedItem {
        CachedItem(Arc::new((item, None)))
    }
}

impl Deref for CachedItem {
    type Target = Item;

    fn deref(&self) -> &Item {
        &self.0.0
    }
}

impl PartialEq for CachedItem {
    fn eq(&self, other: &CachedItem) -> bool {
        **self == **other
    }
}

impl Eq for CachedItem {}

impl Serialize for CachedItem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0.1 {
            Some(json) => json.serialize(serializer),
            None => self.0.0.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for CachedItem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CachedItem, D::Error> {
        Item::deserialize(deserializer).map(CachedItem::from)
    }
}

/// A reaction to a post.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Reaction {
    /// Thumbs up.
    #[default]
    Like,
    /// Heart.
    Love,
    /// Laughing face.
    Laugh,
    /// Surprised face.
    Wow,
    /// Sad face.
    Sad,
    /// Angry face.
    Angry,
}

impl Reaction {
    /// Every reaction with its name and emoji.
    pub const ALL: [(Reaction, &'static str, &'static str); 6] = [
        (Reaction::Like, "like", "👍"),
        (Reaction::Love, "love", "❤️"),
        (Reaction::Laugh, "laugh", "😄"),
        (Reaction::Wow, "wow", "😮"),
        (Reaction::Sad, "sad", "😢"),
        (Reaction::Angry, "angry", "😠"),
    ];

    /// Returns the name used in JSON and in the graph.
    #[must_use]
    pub fn name(self) -> &'static str {
        Reaction::ALL[self as usize].1
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Reaction> {
        Reaction::ALL.iter().find(|(_, candidate, _)| *candidate == name).map(|(reaction, ..)| *reaction)
    }
}

/// One page of a home feed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Home)]
pub struct FeedPage {
    /// Best first.
    // The allocation is shared with the fallback page kept for graph outages.
    #[serde(with = "arc_slice")]
    #[schema(value_type = Vec<Item>)]
    pub items: Arc<[CachedItem]>,
    /// Cursor to send as `after` for the next page. Omitted on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub next: Option<String>,
    /// How the items are ordered.
    pub order: Order,
    /// Version of the ranking model; 0 is the built-in one.
    pub model: u64,
    /// Degradation level; 0 is normal operation.
    pub level: u8,
    /// The graph was unavailable, so this repeats the last page served.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stale: bool,
    /// Some posts are omitted because the caller follows too many users.
    #[serde(default, skip_serializing_if = "is_false")]
    pub sampled: bool,
    /// Banner text that explains a degradation or an empty feed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub notice: Option<String>,
}

/// One page of a chronological list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline<T> {
    /// Newest first.
    pub items: Vec<T>,
    /// Cursor to send as `after` for the next page. Omitted on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A comment on a post.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Comment {
    /// Comment id.
    pub id: Id,
    /// The comment's author.
    pub author: Author,
    /// The comment's text.
    pub text: String,
    /// Creation time, in Unix seconds.
    pub at: u32,
}

/// A notification for the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Notification {
    /// Notification id. Increases with time.
    #[schema(pattern = "^[0-9]+$")]
    pub id: String,
    /// The user that performed the action.
    pub from: Author,
    /// Time of the action, in Unix seconds.
    pub at: u32,
    /// The action.
    #[serde(flatten)]
    pub kind: crate::storage::NotificationKind,
}

/// Explains why a post is in the caller's feed and how it was ranked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// Human-readable reasons.
    pub words: Vec<String>,
    /// Each reason's score contribution relative to the feed's average. Omitted if no model ranked the post.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub points: Vec<(crate::rank::Reason, f32)>,
    /// Version of the ranking model.
    pub model: u64,
}

/// A deleted account, and how far the erasure of its data has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deletion {
    /// The account's id.
    pub user_id: Id,
    /// The state of the erasure.
    pub state: DeletionState,
    /// Posts, comments, associations and notifications deleted so far.
    pub items: u64,
    /// When the account was deleted, in Unix seconds.
    pub requested_at: u32,
    /// When the erasure finished, in Unix seconds.
    #[schema(required)]
    pub finished_at: Option<u32>,
}

/// The state of an erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeletionState {
    /// It has not begun.
    Queued,
    /// It is deleting the account's data.
    Running,
    /// No data is left.
    Done,
}

/// Serialises an `Arc<[CachedItem]>` as a JSON array.
mod arc_slice {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::CachedItem;

    pub(super) fn serialize<S: Serializer>(
        items: &Arc<[CachedItem]>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(items.iter())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<[CachedItem]>, D::Error> {
        Vec::deserialize(deserializer).map(Arc::from)
    }
}

fn is_false(value: &bool) -> bool {
    !value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserialised_item_matches_plain_json() {
        let author = Author {
            id: 5_u64.try_into().unwrap(),
            handle: "ada".into(),
            name: "A \"L\"".into(),
            avatar_url: None,
        };
        let item = Item {
            pictures: Vec::new(),
            id: 7_u64.try_into().unwrap(),
            author: author.clone(),
            text: "a\n<b>".to_owned(),
            url: None,
            at: 1,
            edited: Some(2),
            shared_by: Some(author),
            reactions: 3,
            comments: 0,
            shares: 0,
            locked: false,
            hidden: false,
            your_reaction: Some(Reaction::Wow),
        };
        let home = |items: [CachedItem; 1]| FeedPage { items: items.into(), ..FeedPage::default() };
        let (preserialised, plain) = (home([CachedItem::with_json(item.clone())]), home([item.into()]));
        let json = serde_json::to_string(&preserialised).unwrap();
        assert_eq!(json, serde_json::to_string(&plain).unwrap());
        assert_eq!(serde_json::from_str::<FeedPage>(&json).unwrap(), plain);
    }

    #[test]
    fn reaction_names_round_trip() {
        for (reaction, name, _) in Reaction::ALL {
            assert_eq!((Reaction::from_name(name), reaction.name()), (Some(reaction), name));
            assert_eq!(serde_json::to_string(&reaction).unwrap(), format!("{name:?}"));
        }
        assert_eq!(Reaction::from_name("meh"), None);
    }
}
