//! A received response. Its accessors panic with the whole response in the message.

use std::fmt;

use serde_json::Value;

/// An HTTP response, read to its end.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// The status code; 0 in the default value, which stands for "no response".
    pub status: u16,
    /// The status line and the header lines, as received.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// Splits `bytes` into head and body. `None` if the head is incomplete or has no status code.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Response> {
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some(Response { status, head, body: bytes[end + 4..].to_vec() })
    }

    /// The value of the first header with this name, in any case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }

    /// The body as text.
    ///
    /// # Panics
    /// When it is not UTF-8.
    #[must_use]
    #[track_caller]
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    /// Like [`Response::text`], for a caller that keeps the text.
    #[must_use]
    #[track_caller]
    pub fn into_text(self) -> String {
        self.text().to_owned()
    }

    /// The body as JSON; null if it is empty.
    ///
    /// # Panics
    /// When it is not JSON.
    #[must_use]
    #[track_caller]
    pub fn json(&self) -> Value {
        if self.body.is_empty() {
            return Value::Null;
        }
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    /// The code in Seawall's error body, `{"error": {"code": …, "message": …}}`.
    ///
    /// # Panics
    /// When the response is not labelled as JSON, or lacks the code or the message.
    #[must_use]
    #[track_caller]
    pub fn error_code(&self) -> String {
        assert_eq!(self.header("content-type"), Some("application/json"), "{self:?}");
        let error = &self.json()["error"];
        assert!(error["message"].as_str().is_some_and(|message| !message.is_empty()), "{self:?}");
        error["code"].as_str().unwrap_or_else(|| panic!("no error code: {self:?}")).to_owned()
    }
}

impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.head, String::from_utf8_lossy(&self.body))
    }
}
