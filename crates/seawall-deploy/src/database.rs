//! Splits the PostgreSQL and Redis URLs into configuration keys without secrets, and the files that go beside them.
//!
//! No error repeats the URL: a password with an unescaped delimiter can be in any part of it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use percent_encoding::{percent_decode_str, percent_encode};
use seawall_input::edit::{ESCAPED_IN_URL, map_url_files};
use toml::Value;

use crate::names::is_loopback;

/// Several times the largest bundle of a cloud provider's CAs.
const FILE_BYTES_MAX: u64 = 4 << 20;
const ENCODE: &str = "percent-encode the special characters of the user and the password: @ as %40, / as %2F";

#[derive(Clone, Default)]
pub struct Databases {
    /// Values by dotted key.
    pub keys: Vec<(&'static str, Value)>,
    /// Contents by file name.
    pub files: BTreeMap<String, Vec<u8>>,
    pub warnings: Vec<&'static str>,
}

impl Databases {
    /// `fallback_password` applies if the URL has none.
    pub fn add_postgres(&mut self, url: &str, fallback_password: Option<String>) -> Result<(), String> {
        let url = Url::split(url).map_err(str::to_owned)?;
        if !["postgres", "postgresql"].contains(&url.scheme) {
            return Err("use postgres://USER@HOST:PORT/DATABASE".into());
        }
        if url.parameter("sslpassword").is_some() {
            return Err("sslpassword is not supported; use a key without a passphrase".into());
        }
        if url.hosts().next().is_none() && url.parameter("host").or(url.parameter("hostaddr")).is_none() {
            return Err("name the server's host".into());
        }
        if url.hosts().any(is_loopback) {
            self.warnings.push("--postgres names a loopback address, which is another server on each host");
        } else if !matches!(url.parameter("sslmode"), Some("verify-full" | "verify-ca"))
            && url.parameter("sslrootcert") != Some("system")
        {
            self.warnings
                .push("--postgres does not verify the server; add sslmode=verify-full and sslrootcert");
        }
        let text = self.copy_files(&url.without_password(), "postgres")?;
        self.keys.push(("store.url", text.into()));
        self.add_password("store.password_file", "postgres.password", url.password()?.or(fallback_password))
    }

    /// For servers that the cluster's own CA vouches for, so that `urls` name only files that each host has.
    pub fn add_own_postgres(&mut self, urls: &[String], password: String) -> Result<(), String> {
        self.keys
            .push(("store.url", if let [url] = urls { url.as_str().into() } else { urls.to_vec().into() }));
        self.add_password("store.password_file", "postgres.password", Some(password))
    }

    pub fn add_redis(&mut self, url: &str, ca_file: Option<&Path>) -> Result<(), String> {
        let ca_file = ca_file
            .map(|file| percent_encode(file.as_os_str().as_encoded_bytes(), ESCAPED_IN_URL).to_string());
        let mut url = Url::split(url).map_err(str::to_owned)?;
        let password = url.password()?;
        // redis-cli reads a lone word before the @ as the password, and most libraries as the user.
        if password.is_none() && !url.user.is_empty() {
            return Err("write USER:PASSWORD@HOST or :PASSWORD@HOST".into());
        }
        if url.parameter("sentinel_password").is_some() {
            return Err(
                "sentinel_password has no file; set SEAWALL_LINKS__REDIS__URL on the hosts instead".into()
            );
        }
        let is_tls = url.scheme.starts_with("rediss") || url.scheme.starts_with("valkeys");
        match &ca_file {
            Some(_) if !is_tls => {
                return Err("--redis-ca-file needs a URL with TLS, such as rediss://HOST".into());
            }
            Some(_) if url.parameter("ssl_ca_certs").is_some() => {
                return Err("pass only one of ssl_ca_certs and --redis-ca-file".into());
            }
            Some(file) => url.parameters.push(("ssl_ca_certs", file)),
            None if is_tls => {}
            None => self.warnings.push("--redis is not encrypted; use rediss://"),
        }
        let text = self.copy_files(&url.without_password(), "redis")?;
        self.keys.push(("links.redis.url", text.into()));
        self.add_password("links.redis.password_file", "redis.password", password)
    }

    fn add_password(
        &mut self,
        key: &'static str,
        file: &str,
        password: Option<String>,
    ) -> Result<(), String> {
        let Some(password) = password.filter(|password| !password.is_empty()) else { return Ok(()) };
        if password.trim() != password || password.contains(['\n', '\r']) {
            return Err("a password file cannot hold a line break, or a space at either end".into());
        }
        self.files.insert(file.to_owned(), format!("{password}\n").into());
        self.keys.push((key, file.into()));
        Ok(())
    }

    /// Takes the files that `url` names as `PREFIX.PARAMETER`, and returns the URL with those names.
    fn copy_files(&mut self, url: &str, prefix: &str) -> Result<String, String> {
        map_url_files(url, |parameter, path| {
            let mut contents = Vec::new();
            let read =
                File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut contents));
            if read.map_err(|error| format!("cannot read {path}: {error}"))? as u64 > FILE_BYTES_MAX {
                return Err(format!("{path} is larger than {FILE_BYTES_MAX} bytes"));
            }
            let name = format!("{prefix}.{parameter}");
            self.files.insert(name.clone(), contents);
            Ok(name)
        })
    }
}

/// `SCHEME://[USER[:PASSWORD]@]LOCATION[?PARAMETERS]`, still percent-encoded. A general URL parser would refuse a
/// list of hosts.
struct Url<'a> {
    scheme: &'a str,
    user: &'a str,
    password: Option<&'a str>,
    location: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
}

impl<'a> Url<'a> {
    fn split(text: &'a str) -> Result<Url<'a>, &'static str> {
        let (scheme, rest) =
            text.trim().split_once("://").ok_or("use a URL, such as SCHEME://USER@HOST:PORT")?;
        let (credentials, rest) =
            rest.split_once('@').filter(|(credentials, _)| !credentials.contains('/')).unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').map_or((credentials, None), |(u, p)| (u, Some(p)));
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let parameters: Option<Vec<_>> =
            query.split_terminator('&').map(|pair| pair.split_once('=')).collect();
        match parameters {
            Some(parameters) if !location.contains('@') && !user.contains('?') => {
                Ok(Url { scheme, user, password, location, parameters })
            }
            _ => Err(ENCODE),
        }
    }

    /// The last one wins, as in libpq.
    fn parameter(&self, name: &str) -> Option<&'a str> {
        self.parameters.iter().rfind(|(other, _)| *other == name).map(|(_, value)| *value)
    }

    fn hosts(&self) -> impl Iterator<Item = &'a str> {
        let addresses = self.location.split('/').next().unwrap_or_default().split(',');
        let host = |address: &'a str| match address.strip_prefix('[') {
            Some(bracketed) => bracketed.split(']').next(),
            None => address.split(':').next(),
        };
        addresses.filter_map(host).filter(|host| !host.is_empty())
    }

    fn password(&self) -> Result<Option<String>, &'static str> {
        let Some(encoded) = self.parameter("password").or(self.password).filter(|text| !text.is_empty())
        else {
            return Ok(None);
        };
        let is_escape =
            |after: &str| after.get(..2).is_some_and(|hex| hex.bytes().all(|b| b.is_ascii_hexdigit()));
        match percent_decode_str(encoded).decode_utf8() {
            Ok(password) if encoded.split('%').skip(1).all(is_escape) => Ok(Some(password.into_owned())),
            _ => Err(ENCODE),
        }
    }

    fn without_password(&self) -> String {
        let Url { scheme, user, location, .. } = self;
        let kept = self.parameters.iter().filter(|(name, _)| *name != "password");
        let query = kept.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&");
        let (at, mark) = (if user.is_empty() { "" } else { "@" }, if query.is_empty() { "" } else { "?" });
        format!("{scheme}://{user}{at}{location}{mark}{query}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_move_from_the_url_to_a_file() {
        for (url, stored, password) in [
            ("postgres://u:p%40s:s@a:1,[::2]:2/d", "postgres://u@a:1,[::2]:2/d", "p@s:s\n"),
            ("postgresql://h/d?password=a+b&user=u@x", "postgresql://h/d?user=u@x", "a+b\n"),
            ("postgres://u@h/d?sslrootcert=system", "postgres://u@h/d?sslrootcert=system", "fallback\n"),
            ("rediss://u:p@h:1/2", "rediss://u@h:1/2", "p\n"),
            ("redis://:p@h", "redis://h", "p\n"),
        ] {
            let mut databases = Databases::default();
            match url.starts_with("redis") {
                true => databases.add_redis(url, None).unwrap(),
                false => databases.add_postgres(url, Some("fallback".into())).unwrap(),
            }
            assert_eq!(databases.keys[0].1.as_str(), Some(stored));
            assert_eq!(databases.files[databases.keys[1].1.as_str().unwrap()], password.as_bytes(), "{url}");
        }
    }

    #[test]
    fn malformed_urls_are_refused_without_repeating_them() {
        for url in [
            "host=h password=s3cret",
            "mysql://u:s3cret@h/d",
            "postgres://u:a@s3cret@h/d",
            "postgres://u:a/s3cret@h/d",
            "postgres://u:s3cret%zz@h/d",
            "postgres://u:s3cret%0A@h/d",
            "postgres://u:s3cret@/d",
            "postgres://h/d?password=a&s3cret",
            "postgres://h/d?sslpassword=s3cret",
        ] {
            let error = Databases::default().add_postgres(url, None).unwrap_err();
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
