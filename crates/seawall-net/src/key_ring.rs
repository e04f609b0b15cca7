//! A shared key, and the others that are valid while it is being replaced.
//!
//! In its file, each line `also KEY` is such another key. The rest is the current key, which may span several lines.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Starts a line with another key.
pub const ALSO: &str = "also ";
/// Whatever a stranger sends costs one attempt per key.
pub const KEYS_MAX: usize = 4;
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The contents of a key file.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRing(Vec<String>);

impl KeyRing {
    /// Reads a key file, and blocks meanwhile.
    ///
    /// # Errors
    /// The file is unreadable or too large, or has more than [`KEYS_MAX`] keys.
    pub fn read(file: &Path) -> io::Result<KeyRing> {
        let mut text = String::new();
        if File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)? as u64 > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        let ring = KeyRing::parse(&text);
        if ring.0.len() > KEYS_MAX {
            return Err(io::Error::other(format!("it has more than {KEYS_MAX} keys")));
        }
        Ok(ring)
    }

    /// The first line always belongs to the current key. The caller checks the keys' lengths.
    #[must_use]
    pub fn parse(text: &str) -> KeyRing {
        let mut current = String::new();
        let mut keys = Vec::new();
        for line in text.trim().split_inclusive('\n') {
            match line.strip_prefix(ALSO) {
                Some(key) if !current.is_empty() => keys.push(key.trim().to_owned()),
                _ => current.push_str(line),
            }
        }
        keys.insert(0, current.trim().to_owned());
        KeyRing(keys)
    }

    /// The key to present or sign with.
    #[must_use]
    pub fn current(&self) -> &str {
        &self.0[0]
    }

    /// The keys to accept, the current one first.
    #[must_use]
    pub fn keys(&self) -> &[String] {
        &self.0
    }
}

impl std::fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyRing").field("keys", &self.0.len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marked_lines_are_further_keys() {
        for (text, keys) in [
            (" two\r\nlines\n", &["two\r\nlines"][..]),
            ("also a passphrase\n", &["also a passphrase"]),
            ("two\nlines\nalso new \r\nalso third", &["two\nlines", "new", "third"]),
            ("", &[""]),
        ] {
            assert_eq!(KeyRing::parse(text).keys(), keys);
        }
    }
}
