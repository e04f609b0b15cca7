//! Reads signing secrets and API tokens.

use std::path::Path;

use seawall_store::outbox::{SigningKeys, read_secret};

/// The contents of a `secret_file`.
pub enum Secret {
    None,
    Keys(SigningKeys),
    Token(String),
}

impl Secret {
    /// The error names the file and never quotes it.
    pub fn read(file: &Path, is_signed: bool) -> Result<Secret, String> {
        if file.as_os_str().is_empty() {
            return Ok(Secret::None);
        }
        if is_signed {
            return SigningKeys::read(file).map(Secret::Keys);
        }
        let text = read_secret(file)?;
        match !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic()) {
            true => Ok(Secret::Token(text)),
            false => Err(format!("{} must hold one token and nothing else", file.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX";

    fn read(text: &str, is_signed: bool) -> Result<Secret, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        Secret::read(file.path(), is_signed)
    }

    /// The expected value is from the Python package `standardwebhooks`.
    #[test]
    fn signature_matches_an_independent_implementation() {
        let Ok(Secret::Keys(keys)) = read(&format!("\u{feff}{KEY}\r\n\r\n{KEY}\n"), true) else { panic!() };
        let expected = "v1,f8mTBueWJfhFyjEKFVfhBhmQcUlCAd1l1Zmsq0COoWY=";
        let (now, body) = (seawall_policy::Wall(1_700_000_000_000), "{\"a\":\"é\"}");
        let request = keys.sign(http::Request::builder(), "msg_1", now, body.as_bytes());
        assert_eq!(request.headers_ref().unwrap()["webhook-signature"], [expected; 2].join(" "));
    }

    #[test]
    fn unusable_files_are_refused_without_quoting_them() {
        let (unprefixed, long) = (&KEY[6..], KEY.repeat(200));
        for text in ["", "whsec_AAECAwQF", unprefixed, &format!("{KEY}!"), &format!("{KEY}\nAAEC"), &long] {
            assert!(read(text, true).is_err_and(|error| !error.contains("AAEC")), "{text}");
        }
        for text in ["\n", "Bearer AAEC", "AAEC\nAAEC"] {
            assert!(read(text, false).is_err_and(|error| !error.contains("AAEC")), "{text}");
        }
    }
}
