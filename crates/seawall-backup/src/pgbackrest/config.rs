//! The `[backup.postgres]` section, and the pgBackRest options that follow from `[backup]`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_policy::duration;
use seawall_store::objects::{Location, S3Settings};
use serde::{Deserialize, Serialize};

use super::Error;
use crate::config::{Config, S3};

/// The directory below `backup.url` that pgBackRest owns.
const PREFIX: &str = "postgres";

/// Backups of a PostgreSQL server, by pgBackRest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Postgres {
    /// The data directory of the server on this host. If empty, this host backs up no server.
    pub data_dir: PathBuf,
    /// Its first line encrypts the backups.
    pub passphrase_file: PathBuf,
    /// The longest that a commit waits to be archived.
    #[serde(with = "duration")]
    pub archive_timeout: Duration,
    /// Tells apart several primaries that share `backup.url`. A primary and its standbys have the same.
    pub stanza: String,
    /// Holds pgBackRest's configuration and locks, and the scratch copy of a verification.
    pub work_dir: PathBuf,
}

impl Default for Postgres {
    fn default() -> Postgres {
        Postgres {
            data_dir: PathBuf::new(),
            passphrase_file: PathBuf::new(),
            archive_timeout: Duration::from_secs(60),
            stanza: "seawall".to_owned(),
            // The packages of pgBackRest create its parent for the user postgres.
            work_dir: "/var/lib/pgbackrest/seawall".into(),
        }
    }
}

impl Postgres {
    /// Whether this host runs a server to back up.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        is_set(&self.data_dir)
    }

    /// The pgBackRest configuration that `seawall backup setup` writes.
    #[must_use]
    pub fn config_file(&self) -> PathBuf {
        self.work_dir.join("pgbackrest.conf")
    }

    /// The server settings that turn archiving on.
    #[must_use]
    pub fn server_settings(&self) -> [(&'static str, String); 3] {
        let (file, stanza) = (self.config_file(), &self.stanza);
        [
            ("archive_mode", "on".to_owned()),
            (
                "archive_command",
                format!("pgbackrest --config={} --stanza={stanza} archive-push %p", file.display()),
            ),
            ("archive_timeout", self.archive_timeout.as_secs().to_string()),
        ]
    }
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

/// Checks what pgBackRest needs of `config`, without reading any file.
pub fn validate(config: &Config) -> Result<(), String> {
    let Postgres { data_dir, passphrase_file, archive_timeout, stanza, work_dir } = &config.postgres;
    // Both end up in a shell command.
    let is_plain =
        |text: &str, more: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c));
    let is_encrypted = is_set(&config.identity_file) || !config.recipients.is_empty();
    let problem = if config.url.is_empty() {
        "backup.url is not set"
    } else if is_set(data_dir) && !data_dir.is_absolute() {
        "backup.postgres.data_dir must be an absolute path"
    } else if !work_dir.is_absolute() || !is_plain(&work_dir.to_string_lossy(), "/._-") {
        "backup.postgres.work_dir must be an absolute path of letters, digits and . _ -"
    } else if is_set(data_dir) && work_dir.starts_with(data_dir) {
        "backup.postgres.work_dir must be outside the data directory"
    } else if is_set(data_dir)
        && matches!(config.location(), Ok(Location::Directory(path)) if path.starts_with(data_dir))
    {
        "backup.url must be outside backup.postgres.data_dir"
    } else if stanza.is_empty() || !is_plain(stanza, "_-") {
        "backup.postgres.stanza must consist of letters, digits, _ and -"
    } else if !(1..=86_400).contains(&archive_timeout.as_secs()) || archive_timeout.subsec_nanos() != 0 {
        "backup.postgres.archive_timeout must be whole seconds, from 1s to 1d"
    } else if is_set(data_dir) && is_encrypted && !is_set(passphrase_file) {
        "pgBackRest cannot encrypt with age, so the database would be stored unencrypted; set \
         backup.postgres.passphrase_file"
    } else if config.url.starts_with("s3://") && config.s3.endpoint.starts_with("http://") {
        HTTPS_ONLY
    } else {
        return Ok(());
    };
    Err(problem.to_owned())
}

const HTTPS_ONLY: &str =
    "pgBackRest reaches S3 only over TLS; backup.s3.endpoint must be https://HOST[:PORT]";

/// pgBackRest's options. They include secrets, so they reach it only by a private file or its environment.
pub(super) struct Options {
    pub(super) pairs: Vec<(&'static str, String)>,
    /// The repository, if it is a directory.
    pub(super) directory: Option<PathBuf>,
}

impl Options {
    /// `env` reads an environment variable.
    pub(super) fn new(config: &Config, env: &dyn Fn(&str) -> Option<String>) -> Result<Options, Error> {
        validate(config).map_err(Error::Config)?;
        let fixed = [
            ("repo1-bundle", "y"),
            // Seawall decides what expires. This is the largest count, and silences a warning.
            ("repo1-retention-full", "9999999"),
            ("expire-auto", "n"),
            ("start-fast", "y"),
            // For WAL. pgBackRest hands a segment to the server unchecked, so only gzip's CRC tells damage from
            // the end of the log. The files of a backup have checksums, and use zstd.
            ("compress-type", "gz"),
            ("compress-level", "3"),
            ("log-level-file", "off"),
            ("log-level-console", "off"),
            // Newer versions default to `off`, and would fail without a message.
            ("log-level-stderr", "warn"),
            ("log-timestamp", "n"),
        ];
        let mut options =
            Options { pairs: fixed.map(|(key, value)| (key, value.to_owned())).into(), directory: None };
        match config.location().map_err(Error::Config)?.join(PREFIX) {
            Location::S3 { bucket, prefix } => options.add_s3(&bucket, &prefix, &config.s3, env)?,
            Location::Directory(path) => {
                let directory = std::path::absolute(&path).map_err(Error::io("find", &path))?;
                let directory: PathBuf = directory.components().collect();
                options.add("repo1-path", directory.display());
                options.directory = Some(directory);
            }
            other => return Err(Error::Config(format!("pgBackRest cannot store backups in {other}"))),
        }
        if is_set(&config.postgres.passphrase_file) {
            options.add("repo1-cipher-type", "aes-256-cbc");
            options.add("repo1-cipher-pass", first_line(&config.postgres.passphrase_file)?);
        }
        match options.pairs.iter().find(|(_, value)| value.contains(char::is_control)) {
            Some((key, _)) => {
                Err(Error::Config(format!("the value for pgBackRest's {key} has a control character")))
            }
            None => Ok(options),
        }
    }

    fn add(&mut self, key: &'static str, value: impl ToString) {
        self.pairs.push((key, value.to_string()));
    }

    fn add_s3(
        &mut self,
        bucket: &str,
        prefix: &str,
        s3: &S3,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), Error> {
        let setting = |value: &str, variables: &[&str]| {
            let values = variables.iter().filter_map(|name| env(name));
            std::iter::once(value.to_owned()).chain(values).find(|value| !value.is_empty())
        };
        let region =
            setting(&s3.region, &["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or("us-east-1".to_owned());
        self.add("repo1-type", "s3");
        self.add("repo1-s3-bucket", bucket);
        self.add("repo1-path", format!("/{prefix}"));
        self.add("repo1-s3-region", &region);
        let endpoint = setting(&s3.endpoint, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
        // Amazon's certificate does not cover a bucket with a dot as part of the host name.
        let is_amazon = endpoint.as_ref().is_none_or(|url| url.contains(".amazonaws.com"));
        let is_path_style =
            endpoint.as_ref().map_or(bucket.contains('.'), |url| !url.contains(S3Settings::BUCKET_IN_HOST));
        if is_path_style {
            self.add("repo1-s3-uri-style", "path");
        }
        let endpoint = endpoint.unwrap_or(format!("https://s3.{region}.amazonaws.com"));
        let endpoint = endpoint.replace(S3Settings::BUCKET_IN_HOST, "://");
        let authority =
            endpoint.trim_end_matches('/').strip_prefix("https://").filter(|rest| !rest.contains(['/', '@']));
        self.add("repo1-s3-endpoint", authority.ok_or_else(|| Error::Config(HTTPS_ONLY.to_owned()))?);
        if is_set(&s3.ca_file) {
            let file = std::path::absolute(&s3.ca_file).map_err(Error::io("find", &s3.ca_file))?;
            self.add("repo1-storage-ca-file", file.display());
        }
        if s3.settings().has_session_token() {
            let problem = "the server cannot archive with temporary credentials; use a backup.s3.credentials_file \
                           without a session token";
            return Err(Error::Config(problem.to_owned()));
        }
        let from_file = s3
            .settings()
            .credentials()
            .map_err(|e| Error::Config(format!("backup.s3.credentials_file: {e}")))?;
        let (key, secret) = if let Some(pair) = from_file {
            pair
        } else if setting("", &["AWS_SESSION_TOKEN"]).is_some() {
            let problem = "the server cannot archive with temporary credentials (AWS_SESSION_TOKEN); set \
                           backup.s3.credentials_file";
            return Err(Error::Config(problem.to_owned()));
        } else if let Some(pair) =
            setting("", &["AWS_ACCESS_KEY_ID"]).zip(setting("", &["AWS_SECRET_ACCESS_KEY"]))
        {
            pair
        } else if is_amazon {
            // The role of the EC2 instance.
            self.add("repo1-s3-key-type", "auto");
            return Ok(());
        } else {
            let problem = "no S3 credentials: set backup.s3.credentials_file, or AWS_ACCESS_KEY_ID and \
                           AWS_SECRET_ACCESS_KEY";
            return Err(Error::Config(problem.to_owned()));
        };
        self.add("repo1-s3-key", key);
        self.add("repo1-s3-key-secret", secret);
        Ok(())
    }

    /// The contents of [`Postgres::config_file`].
    pub(super) fn render(&self, postgres: &Postgres) -> String {
        let global: String = self.pairs.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        format!(
            "# Written by `seawall backup setup`, which overwrites any change.\n[global]\n{global}lock-path={}\n\n\
             [{}]\npg1-path={}\n",
            postgres.work_dir.join("lock").display(),
            postgres.stanza,
            postgres.data_dir.display()
        )
    }
}

fn first_line(file: &Path) -> Result<String, Error> {
    let text = fs::read_to_string(file).map_err(Error::io("read", file))?;
    // pgBackRest trims the values of its file but not those of its environment.
    let line = text.lines().map(str::trim).find(|line| !line.is_empty());
    line.map(str::to_owned).ok_or_else(|| Error::Config(format!("{} is empty", file.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(change: fn(&mut Config), variables: &[(&str, &str)]) -> Result<String, String> {
        let mut config = Config { url: "s3://bucket/a/b/".to_owned(), ..Config::default() };
        config.postgres.data_dir = "/pg".into();
        change(&mut config);
        let env = |name: &str| variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
        Options::new(&config, &env).map(|options| options.render(&config.postgres)).map_err(|e| e.to_string())
    }

    const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];

    #[test]
    fn s3_settings_become_pgbackrest_options() {
        let text = render(|config| config.s3.region = "eu-west-1".to_owned(), &KEYS).unwrap();
        for line in
            ["repo1-path=/a/b/postgres", "repo1-s3-endpoint=s3.eu-west-1.amazonaws.com", "repo1-s3-key=id"]
        {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
        assert!(!text.contains("uri-style"), "{text}");

        let text =
            render(|config| config.s3.endpoint = "https://{bucket}.s3.test".to_owned(), &KEYS).unwrap();
        assert!(text.contains("repo1-s3-endpoint=s3.test\n") && !text.contains("uri-style"), "{text}");
    }

    #[test]
    fn what_pgbackrest_cannot_do_is_refused() {
        type Change = fn(&mut Config);
        let cases: [(Change, &str); 7] = [
            (|c| c.s3.endpoint = "http://127.0.0.1:1".to_owned(), "only over TLS"),
            (|c| c.recipients = vec!["age1".to_owned()], "passphrase_file"),
            (|c| c.postgres.data_dir = "pg".into(), "absolute"),
            (|c| c.postgres.work_dir = "/a b".into(), "letters"),
            (|c| c.postgres.stanza = "a;b".to_owned(), "letters"),
            (|c| c.postgres.archive_timeout = Duration::ZERO, "whole seconds"),
            (|c| c.s3.region = "a\nb".to_owned(), "control character"),
        ];
        for (change, expected) in cases {
            let error = render(change, &KEYS).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert!(
            render(|c| c.s3.endpoint = "https://127.0.0.1:1".to_owned(), &[])
                .unwrap_err()
                .contains("no S3 credentials")
        );
        assert!(render(|_| {}, &[("AWS_SESSION_TOKEN", "t")]).unwrap_err().contains("temporary"));
    }
}
