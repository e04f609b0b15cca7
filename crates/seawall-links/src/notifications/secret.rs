//! Reads signing secrets and API tokens, and signs as [Standard Webhooks](https://www.standardwebhooks.com) specifies.

use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use seawall_net::host::chain;
use seawall_net::tls;

use super::config::Entry;
use crate::config::Config;

pub(super) const ADVICE: &str =
    "use a file with whsec_ and 24 to 64 bytes in base64, as from: echo whsec_$(openssl rand -base64 32)";
/// The sizes that the specification allows.
const KEY_BYTES: RangeInclusive<usize> = 24..=64;
const FILE_BYTES_MAX: u64 = 4096;

/// The contents of a `secret_file`.
pub(super) enum Secret {
    None,
    /// More than one while a secret is being replaced.
    Keys(Vec<hmac::Key>),
    Token(String),
}

impl Secret {
    /// The error names the file and never quotes it.
    pub(super) fn read(file: &Path, is_signed: bool) -> Result<Secret, String> {
        if file.as_os_str().is_empty() {
            return Ok(Secret::None);
        }
        let (mut text, name) = (String::new(), file.display());
        let read = File::open(file).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
        if read.map_err(|error| format!("cannot read {name}: {error}"))? as u64 > FILE_BYTES_MAX {
            return Err(format!("{name} is longer than {FILE_BYTES_MAX} bytes"));
        }
        let text = text.trim_start_matches('\u{feff}').trim();
        if is_signed {
            return Secret::keys(text).ok_or_else(|| format!("{name} is not a list of secrets; {ADVICE}"));
        }
        match !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic()) {
            true => Ok(Secret::Token(text.to_owned())),
            false => Err(format!("{name} must hold one token and nothing else")),
        }
    }

    fn keys(text: &str) -> Option<Secret> {
        let key = |word: &str| {
            let bytes = STANDARD.decode(word.strip_prefix("whsec_")?).ok()?;
            KEY_BYTES.contains(&bytes.len()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        };
        let keys: Vec<_> = text.split_whitespace().map(key).collect::<Option<_>>()?;
        (!keys.is_empty()).then_some(Secret::Keys(keys))
    }
}

/// The value of `webhook-signature`.
pub(super) fn sign(keys: &[hmac::Key], id: &str, unix_seconds: i64, body: &[u8]) -> String {
    let content = [format!("{id}.{unix_seconds}.").as_bytes(), body].concat();
    let signatures = keys.iter().map(|key| format!("v1,{}", STANDARD.encode(hmac::sign(key, &content))));
    signatures.collect::<Vec<_>>().join(" ")
}

/// The problems of the files that webhooks and purges name, each with its key.
#[must_use]
pub fn check_files(config: &Config) -> Vec<String> {
    let mut problems = Vec::new();
    for entry @ Entry { secret_file, ca_file, .. } in Entry::all(config) {
        let secret = Secret::read(secret_file, entry.is_signed());
        problems.extend(secret.err().map(|error| format!("{}.secret_file: {error}", entry.key)));
        if !ca_file.as_os_str().is_empty() {
            let options = tls::ClientOptions { ca_file: Some(ca_file.clone()), ..Default::default() };
            let error = tls::client_config(&options).err();
            problems.extend(error.map(|error| format!("{}.ca_file: {}", entry.key, chain(&error))));
        }
    }
    problems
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
        assert_eq!(sign(&keys, "msg_1", 1_700_000_000, "{\"a\":\"é\"}".as_bytes()), [expected; 2].join(" "));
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
