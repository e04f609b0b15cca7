//! Reads secrets, and signs requests as [Standard Webhooks](https://www.standardwebhooks.com) specifies.

use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::request::Builder;
use ring::hmac;
use seawall_net::idempotency;
use seawall_policy::Wall;

/// The sizes that the specification allows.
const KEY_BYTES: RangeInclusive<usize> = 24..=64;
const FILE_BYTES_MAX: u64 = 4096;

/// The text of a file of up to 4 KiB, trimmed. It blocks.
///
/// # Errors
/// The error names the file and never quotes it.
pub fn read_secret(file: &Path) -> Result<String, String> {
    let mut text = String::new();
    let name = file.display();
    let read = File::open(file).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
    if read.map_err(|error| format!("cannot read {name}: {error}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} is longer than {FILE_BYTES_MAX} bytes"));
    }
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

/// A webhook's secrets: more than one while a secret is being replaced.
pub struct SigningKeys(Vec<hmac::Key>);

impl SigningKeys {
    /// How to make a valid file, for error messages.
    pub const ADVICE: &str =
        "use a file with whsec_ and 24 to 64 bytes in base64, as from: echo whsec_$(openssl rand -base64 32)";

    /// Reads one secret per line. It blocks.
    ///
    /// # Errors
    /// The error names the file and never quotes it.
    pub fn read(file: &Path) -> Result<SigningKeys, String> {
        let key = |word: &str| {
            let bytes = STANDARD.decode(word.strip_prefix("whsec_")?).ok()?;
            KEY_BYTES.contains(&bytes.len()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        };
        let keys: Option<Vec<_>> = read_secret(file)?.split_whitespace().map(key).collect();
        let invalid = || format!("{} is not a list of secrets; {}", file.display(), SigningKeys::ADVICE);
        keys.filter(|keys| !keys.is_empty()).map(SigningKeys).ok_or_else(invalid)
    }

    /// Adds the headers that identify and sign the message `id`.
    pub fn sign(&self, request: Builder, id: &str, now: Wall, body: &[u8]) -> Builder {
        let seconds = now.0 / 1000;
        let content = [format!("{id}.{seconds}.").as_bytes(), body].concat();
        let signature = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, &content)));
        request
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds)
            .header("webhook-signature", self.0.iter().map(signature).collect::<Vec<_>>().join(" "))
            // Lets the client send it again at once if the receiver has just closed an idle connection.
            .header(idempotency::KEY, id)
    }
}
