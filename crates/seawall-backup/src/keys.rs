//! The age keys that backups are encrypted to and decrypted with.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead, Read, Write};
use std::path::Path;

use age::secrecy::ExposeSecret;
use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, IdentityFile};

use crate::{Config, Error};

/// How every age file starts.
pub(crate) const MAGIC: &[u8] = b"age-encryption.org/";

/// The keys of `backup.identity_file` and `backup.recipients`.
#[derive(Default)]
pub struct Keys {
    identities: Vec<Box<dyn age::Identity + Send + Sync>>,
    /// The text of the identity file, and public keys. Parsed for each object, since recipients are not `Sync`.
    identity_file: String,
    recipients: Vec<String>,
}

impl Keys {
    /// Reads and validates the keys. An error names the configuration key.
    pub fn load(config: &Config) -> Result<Keys, String> {
        let mut keys = Keys { recipients: config.recipients.clone(), ..Keys::default() };
        if !config.identity_file.as_os_str().is_empty() {
            (keys.identity_file, keys.identities) =
                read_identities(&config.identity_file).map_err(|reason| {
                    format!("backup.identity_file: cannot use {}: {reason}", config.identity_file.display())
                })?;
        }
        keys.encryptor()?;
        Ok(keys)
    }

    /// Whether new backups are encrypted.
    #[must_use]
    pub fn encrypts(&self) -> bool {
        !self.identities.is_empty() || !self.recipients.is_empty()
    }

    /// Whether new backups can be read back with these keys.
    #[must_use]
    pub fn can_read_own(&self) -> bool {
        !self.encrypts() || !self.identities.is_empty()
    }

    /// Text that is equal for equal sets of recipients. It can hold secret keys.
    pub(crate) fn recipient_list(&self) -> String {
        let public = |line: &str| match line.parse::<age::x25519::Identity>() {
            Ok(identity) => identity.to_public().to_string(),
            Err(_) => line.trim().to_owned(),
        };
        let identities = self.identity_file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let all: BTreeSet<String> =
            identities.chain(self.recipients.iter().map(String::as_str)).map(public).collect();
        Vec::from_iter(all).join("\n")
    }

    fn encryptor(&self) -> Result<Option<Encryptor>, String> {
        if !self.encrypts() {
            return Ok(None);
        }
        let file = IdentityFile::from_buffer(self.identity_file.as_bytes()).map_err(|e| e.to_string())?;
        let mut recipients = file.to_recipients().map_err(|e| format!("backup.identity_file: {e}"))?;
        for (index, text) in self.recipients.iter().enumerate() {
            // The text is not shown: it may be a secret key in the wrong place.
            let invalid =
                || format!("backup.recipients[{index}]: use an age public key, which starts with age1");
            recipients.push(parse_recipient(text.trim()).ok_or_else(invalid)?);
        }
        let encryptor =
            Encryptor::with_recipients(recipients.iter().map(|key| &**key as &dyn age::Recipient));
        encryptor.map(Some).map_err(|error| format!("backup.recipients: {error}"))
    }

    /// Wraps `output`, or gives it back if backups are not encrypted.
    pub(crate) fn encrypt<W: Write>(&self, output: W) -> io::Result<Result<StreamWriter<W>, W>> {
        match self.encryptor().map_err(Error::Refused)? {
            Some(encryptor) => encryptor.wrap_output(output).map(Ok),
            None => Ok(Err(output)),
        }
    }

    pub(crate) fn decrypt<R: BufRead>(&self, key: &str, input: R) -> Result<impl Read + use<R>, Error> {
        if self.identities.is_empty() {
            return Err(Error::NoIdentity { key: key.to_owned() });
        }
        let identities = self.identities.iter().map(|identity| &**identity as &dyn age::Identity);
        Decryptor::new_buffered(input).and_then(|file| file.decrypt(identities)).map_err(
            |error| match error {
                DecryptError::NoMatchingKeys => Error::WrongIdentity { key: key.to_owned() },
                DecryptError::Io(error) => Error::from_io(error, |error| Error::damaged(key, error)),
                _ => Error::damaged(key, "its encryption header is invalid"),
            },
        )
    }
}

type Identities = Vec<Box<dyn age::Identity + Send + Sync>>;

fn read_identities(file: &Path) -> Result<(String, Identities), String> {
    let text = fs::read_to_string(file).map_err(|error| error.to_string())?;
    // Editors add a byte order mark or spaces, which age refuses.
    let text = text.trim_start_matches('\u{feff}').lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let parsed = IdentityFile::from_buffer(text.as_bytes()).ok().and_then(|file| file.into_identities().ok());
    match parsed {
        Some(identities) if !identities.is_empty() => Ok((text, identities)),
        _ => {
            Err("it is not an unencrypted age identity; create one with `seawall backup keygen FILE`".into())
        }
    }
}

#[expect(deprecated, reason = "most age keys are X25519 keys")]
fn parse_recipient(text: &str) -> Option<Box<dyn age::Recipient + Send>> {
    match text.parse::<age::x25519::Recipient>() {
        Ok(recipient) => Some(Box::new(recipient)),
        Err(_) => Some(Box::new(text.parse::<age::pq::Recipient>().ok()?)),
    }
}

/// A new identity file, as `age-keygen` writes it, and its public key.
#[must_use]
#[expect(deprecated, reason = "the age in current distributions cannot read post-quantum keys")]
pub fn generate() -> (String, String) {
    let identity = age::x25519::Identity::generate();
    let public = identity.to_public().to_string();
    (format!("# public key: {public}\n{}\n", identity.to_string().expose_secret()), public)
}
