//! Where avatars are uploaded and served. The field `picture` of the graph's user holds the path, so showing one costs
//! no further read.

use seawall_media::{Key, Media};

use crate::graph::Profile;
use crate::id::Id;
use crate::model::Author;
use crate::pictures::PREFIX;

pub(crate) const API_PATH: &str = "/api/v1/users/me/avatar";
pub(crate) const FORM_PATH: &str = "/me/avatar";
pub(crate) const FILE_NAME: &str = "avatar.png";

pub(crate) fn path(key: &Key) -> String {
    format!("{PREFIX}/{key}/{FILE_NAME}")
}

/// `None` for any other text. The graph has other writers, whose URLs a reader's client must not be sent to.
pub(crate) fn parse_path(path: &str) -> Option<Key> {
    let (key, name) = path.strip_prefix(PREFIX)?.strip_prefix('/')?.split_once('/')?;
    Key::parse(key).filter(|_| name == FILE_NAME)
}

/// A user as shown to one viewer. `is_approved` says that the viewer is that user or follows them.
pub(crate) fn author(media: &Media, id: Id, profile: &Profile, is_approved: bool) -> Author {
    let avatar = profile.avatar.as_ref().filter(|_| !profile.is_locked || is_approved);
    let avatar_url = avatar.map(|key| format!("{}{}", media.config().public_url, path(key)));
    Author { id, handle: profile.handle.clone(), name: profile.name.clone(), avatar_url }
}
