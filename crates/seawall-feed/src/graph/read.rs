//! The graph's answers as people, posts, comments and lists.

use seawall_net::resp::{Answers, Value};

use super::{next, odd};
use crate::id::Id;
use crate::rank::Tally;
use crate::refusal::Refusal;
use crate::time::Timestamp;

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Person {
    /// Unique, for addresses and mentions.
    pub handle: String,
    /// As shown.
    pub name: String,
    /// In their own words.
    pub about: Option<String>,
}

/// A post.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Post {
    /// Whose.
    pub author: Id,
    /// What it says.
    pub text: String,
    /// A page it shows.
    pub url: Option<String>,
    /// When it was last changed, in seconds since 1970.
    pub edited: Option<u32>,
}

/// A comment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comment {
    /// Whose.
    pub author: Id,
    /// What it says.
    pub text: String,
}

/// An object, as far as a feed cares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Object {
    /// A user.
    Person(Person),
    /// A post.
    Post(Post),
    /// A comment.
    Comment(Comment),
    /// Something that another program keeps in the same graph.
    Other,
}

/// One association of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edge {
    /// To whom or what.
    pub to: Id,
    /// When it was added.
    pub at: Timestamp,
}

/// One association with its fields.
#[derive(Debug, Clone, PartialEq)]
pub struct Rich<T> {
    /// To whom or what, and when.
    pub edge: Edge,
    /// What was made of its fields.
    pub fields: T,
}

/// The answer to `OBJ.MGET`: in the order asked for, nothing for what is not there.
///
/// # Errors
/// The graph's own.
pub fn objects(answers: &mut Answers<'_>) -> Result<Vec<Option<Object>>, Refusal> {
    (0..array(answers)?).map(|_| object(answers)).collect()
}

fn object(answers: &mut Answers<'_>) -> Result<Option<Object>, Refusal> {
    let pairs = match next(answers)? {
        Value::Null => return Ok(None),
        Value::Array(values) => values / 2,
        _ => return Err(odd()),
    };
    let mut kind = "";
    let (mut text, mut handle, mut name) = (None, None, None);
    let (mut about, mut url, mut author, mut edited) = (None, None, None, None);
    for _ in 0..pairs {
        let (field, value) = (next(answers)?, next(answers)?);
        let Value::Text(field) = field else { return Err(odd()) };
        match field {
            b"type" => kind = value.text().unwrap_or_default(),
            b"text" => text = value.text(),
            b"handle" => handle = value.text(),
            b"name" => name = value.text(),
            b"about" => about = value.text(),
            b"url" => url = value.text(),
            b"author" => author = value.number().and_then(|id| Id::try_from(id).ok()),
            b"edited" => edited = value.number().and_then(|at| u32::try_from(at).ok()),
            _ => {}
        }
    }
    let own = |text: Option<&str>| text.map(str::to_owned);
    let is_said = text.map(str::to_owned).unwrap_or_default();
    Ok(Some(match (kind, author) {
        ("user", _) => Object::Person(Person {
            handle: own(handle).unwrap_or_default(),
            name: own(name).unwrap_or_default(),
            about: own(about),
        }),
        ("post", Some(author)) => Object::Post(Post { author, text: is_said, url: own(url), edited }),
        ("comment", Some(author)) => Object::Comment(Comment { author, text: is_said }),
        _ => Object::Other,
    }))
}

/// The answer to [`range`](super::query::range) and [`time_range`](super::query::time_range): newest first.
///
/// # Errors
/// The graph's own.
pub fn edges(answers: &mut Answers<'_>) -> Result<Vec<Edge>, Refusal> {
    (0..array(answers)? / 2).map(|_| edge(answers, 1)).collect()
}

/// The answer to [`edge`](super::query::edge): when the association was added, if it exists.
///
/// # Errors
/// The graph's own.
pub fn edge_time(answers: &mut Answers<'_>) -> Result<Option<Timestamp>, Refusal> {
    if array(answers)? == 0 {
        return Ok(None);
    }
    array(answers)?;
    let found = edge(answers, 1)?;
    // Its fields.
    answers.pass();
    Ok(Some(found.at))
}

/// The answer to `ASSOC.GET` and to ranges with data, without `MICROS`: newest first. `read` is given each field's name and value, to
/// put it where it belongs.
///
/// # Errors
/// The graph's own.
pub fn rich<T: Default>(
    answers: &mut Answers<'_>,
    read: impl Fn(&mut T, &[u8], Value<'_>),
) -> Result<Vec<Rich<T>>, Refusal> {
    let items = array(answers)?;
    let one = |_| {
        if array(answers)? != 3 {
            return Err(odd());
        }
        let edge = edge(answers, 1_000_000)?;
        let mut fields = T::default();
        for _ in 0..array(answers)? / 2 {
            let Value::Text(name) = next(answers)? else { return Err(odd()) };
            read(&mut fields, name, next(answers)?);
        }
        Ok(Rich { edge, fields })
    };
    (0..items).map(one).collect()
}

fn edge(answers: &mut Answers<'_>, micros_per_unit: u64) -> Result<Edge, Refusal> {
    let (to, at) = (number(answers)?, number(answers)?);
    let at = u64::try_from(at).ok().and_then(|at| Timestamp::from_micros(at.checked_mul(micros_per_unit)?));
    Ok(Edge { to: Id::try_from(to).map_err(|_| odd())?, at: at.ok_or_else(odd)? })
}

/// The answer to `ASSOC.MCOUNT`: in the order asked for.
///
/// # Errors
/// The graph's own.
pub fn counts(answers: &mut Answers<'_>) -> Result<Vec<u32>, Refusal> {
    (0..array(answers)?).map(|_| Ok(u32::try_from(number(answers)?).unwrap_or(u32::MAX))).collect()
}

/// A number, or the digits of one.
///
/// # Errors
/// The graph's own.
pub fn number(answers: &mut Answers<'_>) -> Result<i64, Refusal> {
    next(answers)?.number().ok_or_else(odd)
}

/// `interacted` associations with their fields: with whom, and how much.
///
/// # Errors
/// The graph's own.
pub fn tallies(answers: &mut Answers<'_>) -> Result<Vec<(Id, Tally)>, Refusal> {
    let read = |tally: &mut Tally, name: &[u8], value: Value<'_>| {
        let count = value.text().and_then(|text| text.parse().ok());
        let count = count.filter(|count: &f32| count.is_finite()).unwrap_or(0.0).max(0.0);
        match name {
            b"day" => tally.day = count,
            b"week" => tally.week = count,
            b"month" => tally.month = count,
            _ => {}
        }
    };
    let all = rich(answers, read)?.into_iter();
    Ok(all.map(|one| (one.edge.to, Tally { last: one.edge.at.seconds(), ..one.fields })).collect())
}

pub(super) fn array(answers: &mut Answers<'_>) -> Result<usize, Refusal> {
    match next(answers)? {
        Value::Array(items) => Ok(items),
        _ => Err(odd()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u64) -> Id {
        Id::try_from(n).unwrap()
    }

    #[test]
    fn objects_are_what_their_type_says() {
        let bytes = b"*4\r\n\
            *6\r\n$4\r\ntype\r\n$4\r\nuser\r\n$7\r\nversion\r\n$1\r\n1\r\n$4\r\nname\r\n$3\r\nAda\r\n\
            $-1\r\n\
            *8\r\n$4\r\ntype\r\n$4\r\npost\r\n$7\r\nversion\r\n$1\r\n2\r\n$4\r\ntext\r\n$2\r\nhi\r\n$6\r\nauthor\r\n$1\r\n7\r\n\
            *4\r\n$4\r\ntype\r\n$5\r\nplace\r\n$7\r\nversion\r\n$1\r\n1\r\n";
        let all = objects(&mut Answers::new(bytes)).unwrap();
        let ada = Person { name: "Ada".to_owned(), ..Person::default() };
        let post = Post { author: id(7), text: "hi".to_owned(), url: None, edited: None };
        assert_eq!(all, [Some(Object::Person(ada)), None, Some(Object::Post(post)), Some(Object::Other)]);
    }

    #[test]
    fn lists_come_with_and_without_fields() {
        let bytes = b"*4\r\n:5\r\n:100\r\n:6\r\n:90\r\n*1\r\n*3\r\n:5\r\n:100\r\n*2\r\n$3\r\nday\r\n$3\r\n1.5\r\n*2\r\n:3\r\n:0\r\n";
        let mut answers = Answers::new(bytes);
        let two =
            [Edge { to: id(5), at: Timestamp::new(0, 100) }, Edge { to: id(6), at: Timestamp::new(0, 90) }];
        assert_eq!(edges(&mut answers).unwrap(), two);
        let tally = Tally { last: 100, day: 1.5, ..Tally::default() };
        assert_eq!(tallies(&mut answers).unwrap(), [(id(5), tally)]);
        assert_eq!(counts(&mut answers).unwrap(), [3, 0]);
    }

    #[test]
    fn an_error_in_the_place_of_an_answer_is_one() {
        let mut answers = Answers::new(b"-TRYAGAIN shard 0; retry in 5 ms\r\n:1\r\n");
        assert!(matches!(objects(&mut answers), Err(Refusal::Unavailable { .. })));
        assert!(matches!(objects(&mut answers), Err(Refusal::Broken(_))));
        assert!(matches!(number(&mut answers), Err(Refusal::Broken(_))), "nothing is left");
    }
}
