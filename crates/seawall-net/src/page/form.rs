//! Fields in the `application/x-www-form-urlencoded` format: a form's body, or a query string.

use axum::body::Body;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use percent_encoding::percent_decode;

use crate::body;
use crate::problem::Problem;

const MEDIA_TYPE: &str = "application/x-www-form-urlencoded";
/// Bounds the memory that a body of empty fields takes.
const FIELDS_MAX: usize = 2000;

/// A form's fields, in the order sent. Not `Debug`, because they may hold secrets.
#[derive(Clone, Default)]
pub struct Form(Vec<(String, String)>);

impl Form {
    /// Parses a body or a query string.
    ///
    /// # Errors
    /// 400 if it is not UTF-8 or has too many fields.
    pub fn parse(encoded: &[u8]) -> Result<Form, Problem> {
        let mut fields = Vec::new();
        for field in encoded.split(|byte| *byte == b'&').filter(|field| !field.is_empty()) {
            if fields.len() == FIELDS_MAX {
                return Err(Problem::bad_request(format!("the form has more than {FIELDS_MAX} fields")));
            }
            let mut parts = field.splitn(2, |byte| *byte == b'=');
            let mut next = || decode(parts.next().unwrap_or_default());
            fields.push((next()?, next()?));
        }
        Ok(Form(fields))
    }

    /// Reads and parses a body of up to `max` bytes.
    ///
    /// # Errors
    /// 415 for another media type, and those of [`body::read`] and [`Form::parse`].
    pub async fn read(headers: &HeaderMap, body: Body, max: usize) -> Result<Form, Problem> {
        let bytes = body::read(headers, body, max).await?;
        if !headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(MEDIA_TYPE.as_bytes()))
        {
            let message = format!("send the form as {MEDIA_TYPE}");
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", message));
        }
        Form::parse(&bytes)
    }

    /// The first value of a field, as sent. An unchecked checkbox has none.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// A field without surrounding white space. Empty if it is missing.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default().trim()
    }

    /// Like [`Form::text`], but `None` in place of an empty value.
    #[must_use]
    pub fn filled(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// Every value of a field.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
    }
}

fn decode(encoded: &[u8]) -> Result<String, Problem> {
    let spaced: Vec<u8> = encoded.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    String::from_utf8(percent_decode(&spaced).collect())
        .map_err(|_| Problem::bad_request("the form is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_decoded_and_bounded() {
        let form = Form::parse(b"a=+x%2B%C3%A9=+&&on&t=1&t=2").unwrap();
        assert_eq!((form.get("a"), form.text("a")), (Some(" x+é= "), "x+é="));
        assert_eq!((form.get("on"), form.filled("on"), form.get("off")), (Some(""), None, None));
        assert_eq!(form.all("t").collect::<Vec<_>>(), ["1", "2"]);
        assert!(Form::parse(b"a=%ff").is_err());
        assert!(Form::parse("a&".repeat(FIELDS_MAX + 1).as_bytes()).is_err());
    }
}
