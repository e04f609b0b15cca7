//! The configuration keys that every receiver has, and their checks. No message quotes a URL, whose path may be a secret.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use seawall_net::host::{Fault, Host, chain};
use seawall_net::tls;
use url::{Position, Url};

use crate::{Endpoint, SigningKeys};

const NAME_LEN_MAX: usize = 64;

/// One entry of a list of webhooks or similar receivers.
#[derive(Clone)]
pub struct Receiver<'a> {
    /// As errors print it: `links.webhooks[0]`.
    pub key: String,
    /// The prefix of its destination, which keeps it from getting the messages of another kind of receiver.
    pub kind: &'static str,
    /// Empty for the host and port of `url`.
    pub name: &'a str,
    /// Where messages go.
    pub url: &'a str,
    /// Empty for none.
    pub secret_file: &'a Path,
    /// Empty for the system's CAs.
    pub ca_file: &'a Path,
    /// Whether `secret_file` must hold [`SigningKeys`].
    pub is_signed: bool,
}

impl Receiver<'_> {
    /// Its name in the outbox.
    #[must_use]
    pub fn destination(&self) -> String {
        let url = http_url(self.url);
        let host = url.as_ref().map_or("", Url::authority);
        format!("{}:{}", self.kind, if self.name.is_empty() { host } else { self.name })
    }

    /// The mistakes in its keys, without reading files. `earlier` collects the destinations of the entries so far.
    pub fn check(&self, earlier: &mut HashSet<String>) -> Vec<String> {
        let mut errors = Vec::new();
        let mut require = |ok: bool, key: &str, advice: &str| {
            errors.extend((!ok).then(|| format!("{}.{key}: {advice}", self.key)));
        };
        let is_word = self.name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.:".contains(&b));
        require(is_word && self.name.len() <= NAME_LEN_MAX, "name", "use up to 64 letters, digits and -_.:");
        let Some(url) = http_url(self.url) else {
            require(false, "url", "use an http or https URL without a user name or a fragment");
            return errors;
        };
        let is_unique = earlier.insert(self.destination());
        require(is_unique, "name", "set one that no other entry has; the default is the URL's host");
        let has_secret = !self.secret_file.as_os_str().is_empty();
        let has_ca = self.ca_file().is_some();
        require(has_secret || !self.is_signed, "secret_file", SigningKeys::ADVICE);
        require(!has_ca || url.scheme() == "https", "ca_file", "remove it, or use an https URL");
        errors
    }

    /// The problems of its files, given the error from reading `secret_file`, if any. It blocks.
    #[must_use]
    pub fn check_files(&self, secret_error: Option<String>) -> Vec<String> {
        let options =
            self.ca_file().map(|file| tls::ClientOptions { ca_file: Some(file), ..Default::default() });
        let ca_error = options.and_then(|options| tls::client_config(&options).err()).map(|e| chain(&e));
        let describe = |(key, error): (&str, Option<String>)| Some(format!("{}.{key}: {}", self.key, error?));
        [("secret_file", secret_error), ("ca_file", ca_error)].into_iter().filter_map(describe).collect()
    }

    /// Its server, and the path and query of its URL.
    ///
    /// # Errors
    /// The URL is invalid, or the CAs cannot be loaded.
    pub fn endpoint(&self, host: &Host) -> Result<(Endpoint, String), Fault> {
        let url = http_url(self.url).ok_or_else(|| Fault::new(format!("{}.url is invalid", self.key)))?;
        let endpoint = Endpoint::new(url.as_str(), self.ca_file(), host);
        let endpoint = endpoint.map_err(|error| Fault::because(self.key.clone(), error))?;
        Ok((endpoint, url[Position::BeforePath..].to_owned()))
    }

    fn ca_file(&self) -> Option<PathBuf> {
        (!self.ca_file.as_os_str().is_empty()).then(|| self.ca_file.to_owned())
    }
}

/// Parses an http or https URL without a user name or a fragment.
#[must_use]
pub fn http_url(text: &str) -> Option<Url> {
    Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https") && !url.authority().contains('@') && url.fragment().is_none()
    })
}
