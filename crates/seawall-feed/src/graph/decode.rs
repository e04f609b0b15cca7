//! Decodes the graph's replies into users, posts, comments and association lists.

use seawall_net::resp::{Replies, Value};

use super::{next_reply, unexpected_reply};
use crate::error::FeedError;
use crate::id::Id;
use crate::model::PICTURES_KIND;
use crate::rank::DecayedCounts;
use crate::time::Timestamp;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Profile {
    /// Unique handle, used in URLs and mentions.
    pub handle: String,
    pub name: String,
    /// The user's bio.
    pub about: Option<String>,
    pub avatar: Option<seawall_media::Key>,
    /// Only approved followers may read the user's posts.
    pub is_locked: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Post {
    pub author: Id,
    pub text: String,
    pub url: Option<String>,
    pub has_pictures: bool,
    /// When it was last edited, in Unix seconds.
    pub edited: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comment {
    pub author: Id,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Object {
    User(Profile),
    Post(Post),
    Comment(Comment),
    /// An object that another application stores in the same graph.
    Other,
}

/// One association of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edge {
    pub to: Id,
    /// When it was added.
    pub at: Timestamp,
}

#[derive(Debug, Clone, PartialEq)]
pub struct EdgeWithFields<T> {
    pub edge: Edge,
    pub fields: T,
}

/// Decodes an `OBJ.MGET` reply, in request order, with `None` for missing objects.
pub fn objects(replies: &mut Replies<'_>) -> Result<Vec<Option<Object>>, FeedError> {
    (0..array(replies)?).map(|_| object(replies)).collect()
}

/// Decodes an `OBJ.GET` reply.
pub fn object(replies: &mut Replies<'_>) -> Result<Option<Object>, FeedError> {
    let pairs = match next_reply(replies)? {
        Value::Null => return Ok(None),
        Value::Array(values) => values / 2,
        _ => return Err(unexpected_reply()),
    };
    let (mut kind, mut has_pictures) = ("", false);
    let (mut text, mut handle, mut name) = (None, None, None);
    let (mut about, mut url, mut author, mut edited) = (None, None, None, None);
    let mut is_locked = false;
    let mut avatar = None;
    for _ in 0..pairs {
        let (field, value) = (next_reply(replies)?, next_reply(replies)?);
        let Value::Text(field) = field else { return Err(unexpected_reply()) };
        match field {
            b"type" => kind = value.text().unwrap_or_default(),
            b"text" => text = value.text(),
            b"handle" => handle = value.text(),
            b"name" => name = value.text(),
            b"about" => about = value.text(),
            b"picture" => avatar = value.text().and_then(crate::avatars::parse_path),
            b"private" => is_locked = value.text() != Some("false"),
            b"kind" => has_pictures = value.text() == Some(PICTURES_KIND),
            b"url" => url = value.text(),
            b"author" => author = value.number().and_then(|id| Id::try_from(id).ok()),
            b"edited" => edited = value.number().and_then(|at| u32::try_from(at).ok()),
            _ => {}
        }
    }
    let to_owned = |text: Option<&str>| text.map(str::to_owned);
    let content = text.map(str::to_owned).unwrap_or_default();
    Ok(Some(match (kind, author) {
        ("user", _) => Object::User(Profile {
            handle: to_owned(handle).unwrap_or_default(),
            name: to_owned(name).unwrap_or_default(),
            about: to_owned(about),
            avatar,
            is_locked,
        }),
        ("post", Some(author)) => {
            Object::Post(Post { author, text: content, url: to_owned(url), has_pictures, edited })
        }
        ("comment", Some(author)) => Object::Comment(Comment { author, text: content }),
        _ => Object::Other,
    }))
}

/// Decodes the reply to [`range`](super::query::range) or [`time_range`](super::query::time_range), newest
/// first.
pub fn edges(replies: &mut Replies<'_>) -> Result<Vec<Edge>, FeedError> {
    (0..array(replies)? / 2).map(|_| edge(replies, 1)).collect()
}

/// Decodes the reply to [`edge`](super::query::edge): when the association was added, if it exists.
pub fn edge_time(replies: &mut Replies<'_>) -> Result<Option<Timestamp>, FeedError> {
    if array(replies)? == 0 {
        return Ok(None);
    }
    array(replies)?;
    let found = edge(replies, 1)?;
    // Skip its fields.
    replies.skip_value();
    Ok(Some(found.at))
}

/// Decodes the reply to `ASSOC.GET` or to a range with data, sent without `MICROS`, newest first. Calls
/// `set_field` with each field's name and value.
pub fn edges_with_fields<T: Default>(
    replies: &mut Replies<'_>,
    set_field: impl Fn(&mut T, &[u8], Value<'_>),
) -> Result<Vec<EdgeWithFields<T>>, FeedError> {
    let items = array(replies)?;
    let decode_edge = |_| {
        if array(replies)? != 3 {
            return Err(unexpected_reply());
        }
        let edge = edge(replies, 1_000_000)?;
        let mut fields = T::default();
        for _ in 0..array(replies)? / 2 {
            let Value::Text(name) = next_reply(replies)? else { return Err(unexpected_reply()) };
            set_field(&mut fields, name, next_reply(replies)?);
        }
        Ok(EdgeWithFields { edge, fields })
    };
    (0..items).map(decode_edge).collect()
}

fn edge(replies: &mut Replies<'_>, micros_per_unit: u64) -> Result<Edge, FeedError> {
    let (to, at) = (number(replies)?, number(replies)?);
    let at = u64::try_from(at).ok().and_then(|at| Timestamp::from_micros(at.checked_mul(micros_per_unit)?));
    Ok(Edge { to: Id::try_from(to).map_err(|_| unexpected_reply())?, at: at.ok_or_else(unexpected_reply)? })
}

/// Decodes an `ASSOC.MCOUNT` reply, in request order.
pub fn counts(replies: &mut Replies<'_>) -> Result<Vec<u32>, FeedError> {
    (0..array(replies)?).map(|_| Ok(u32::try_from(number(replies)?).unwrap_or(u32::MAX))).collect()
}

/// Decodes an integer or a string of digits.
pub fn number(replies: &mut Replies<'_>) -> Result<i64, FeedError> {
    next_reply(replies)?.number().ok_or_else(unexpected_reply)
}

/// Decodes `interacted` associations into the other user and the interaction counts.
pub fn interaction_counts(replies: &mut Replies<'_>) -> Result<Vec<(Id, DecayedCounts)>, FeedError> {
    let set_field = |counts: &mut DecayedCounts, name: &[u8], value: Value<'_>| {
        let count = value.text().and_then(|text| text.parse().ok());
        let count = count.filter(|count: &f32| count.is_finite()).unwrap_or(0.0).max(0.0);
        match name {
            b"day" => counts.day = count,
            b"week" => counts.week = count,
            b"month" => counts.month = count,
            _ => {}
        }
    };
    let all = edges_with_fields(replies, set_field)?.into_iter();
    Ok(all
        .map(|item| (item.edge.to, DecayedCounts { last: item.edge.at.seconds(), ..item.fields }))
        .collect())
}

/// Decodes the start of a scan's reply: its cursor, or `None` at the end. The array of results follows.
pub(crate) fn scan_cursor<'a>(replies: &mut Replies<'a>) -> Result<Option<&'a str>, FeedError> {
    array(replies)?;
    let cursor = next_reply(replies)?.text().ok_or_else(unexpected_reply)?;
    Ok((cursor != "0").then_some(cursor))
}

pub(crate) fn array(replies: &mut Replies<'_>) -> Result<usize, FeedError> {
    match next_reply(replies)? {
        Value::Array(items) => Ok(items),
        _ => Err(unexpected_reply()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;

    #[test]
    fn objects_decode_by_type_field() {
        let bytes = b"*4\r\n\
            *6\r\n$4\r\ntype\r\n$4\r\nuser\r\n$7\r\nversion\r\n$1\r\n1\r\n$4\r\nname\r\n$3\r\nAda\r\n\
            $-1\r\n\
            *8\r\n$4\r\ntype\r\n$4\r\npost\r\n$7\r\nversion\r\n$1\r\n2\r\n$4\r\ntext\r\n$2\r\nhi\r\n$6\r\nauthor\r\n$1\r\n7\r\n\
            *4\r\n$4\r\ntype\r\n$5\r\nplace\r\n$7\r\nversion\r\n$1\r\n1\r\n";
        let all = objects(&mut Replies::new(bytes)).unwrap();
        let ada = Profile { name: "Ada".to_owned(), ..Profile::default() };
        let post =
            Post { author: id(7), text: "hi".to_owned(), url: None, has_pictures: false, edited: None };
        assert_eq!(all, [Some(Object::User(ada)), None, Some(Object::Post(post)), Some(Object::Other)]);
    }

    #[test]
    fn lists_decode_with_and_without_fields() {
        let bytes = b"*4\r\n:5\r\n:100\r\n:6\r\n:90\r\n*1\r\n*3\r\n:5\r\n:100\r\n*2\r\n$3\r\nday\r\n$3\r\n1.5\r\n*2\r\n:3\r\n:0\r\n";
        let mut replies = Replies::new(bytes);
        let expected =
            [Edge { to: id(5), at: Timestamp::new(0, 100) }, Edge { to: id(6), at: Timestamp::new(0, 90) }];
        assert_eq!(edges(&mut replies).unwrap(), expected);
        let expected = DecayedCounts { last: 100, day: 1.5, ..DecayedCounts::default() };
        assert_eq!(interaction_counts(&mut replies).unwrap(), [(id(5), expected)]);
        assert_eq!(counts(&mut replies).unwrap(), [3, 0]);
    }

    #[test]
    fn error_or_malformed_reply_is_an_error() {
        let mut replies = Replies::new(b"-TRYAGAIN shard 0; retry in 5 ms\r\n:1\r\n");
        assert!(matches!(objects(&mut replies), Err(FeedError::Unavailable { .. })));
        assert!(matches!(objects(&mut replies), Err(FeedError::Internal(_))));
        assert!(matches!(number(&mut replies), Err(FeedError::Internal(_))), "no replies remain");
    }
}
