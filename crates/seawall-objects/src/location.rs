//! Parses the URL of a directory or a bucket, and connects to it.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::client::HttpClient;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, CredentialProvider, ObjectStore, RetryConfig};
use seawall_net::file::create_dir_durably;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;

use super::checksum::WithChecksum;
use super::credentials::Credentials;
use super::http::Transport;
use super::skew::SkewCorrection;
use super::{ObjectError, Objects};

/// Rides out a throttled request or a dropped connection. Callers decide what to do about a longer outage.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 2.0,
    },
    max_retries: 4,
    retry_timeout: Duration::from_secs(180),
};

/// Where objects are stored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// A local or mounted directory.
    Directory(PathBuf),
    /// A bucket of Amazon S3 or a compatible service.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The directory within it, without outer slashes. May be empty.
        prefix: String,
    },
}

/// How to reach an S3 service. What is not set comes from the usual `AWS_*` variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct S3Settings {
    /// The URL of a service other than Amazon's. With [`S3Settings::BUCKET_IN_HOST`], requests are virtual-hosted.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// A file with `ACCESS_KEY_ID:SECRET_ACCESS_KEY`, and any session token on a second line. Read for each request.
    pub credentials_file: Option<PathBuf>,
    /// The CAs to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
}

impl Location {
    /// Parses a path, `file://PATH` or `s3://BUCKET/PREFIX`.
    pub fn parse(url: &str) -> Result<Location, String> {
        let rest = match url.split_once("://") {
            None if url.is_empty() => return Err("it is empty".to_owned()),
            None if url.starts_with('~') => {
                return Err("write the home directory in full, without ~".to_owned());
            }
            // Other tools write `s3:bucket` or `sftp:host:path`, which must not become a local directory.
            None if url.split('/').next().is_some_and(|first| first.contains(':')) => {
                return Err("use a directory or s3://BUCKET/PREFIX".to_owned());
            }
            None => return Ok(Location::Directory(url.into())),
            Some(("file", path)) if !path.is_empty() => return Ok(Location::Directory(path.into())),
            Some(("s3", rest)) => rest,
            Some(_) => return Err("use a directory or s3://BUCKET/PREFIX".to_owned()),
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_name) || prefix.contains('?') {
            return Err("use s3://BUCKET/PREFIX; the endpoint and credentials have their own keys".to_owned());
        }
        let prefix = Key::parse(prefix.trim_matches('/')).map_err(|error| error.to_string())?;
        Ok(Location::S3 { bucket: bucket.to_owned(), prefix: prefix.into() })
    }

    /// The subdirectory `name`.
    #[must_use]
    pub fn join(&self, name: &str) -> Location {
        match self {
            Location::Directory(path) => Location::Directory(path.join(name)),
            Location::S3 { bucket, prefix } => Location::S3 {
                bucket: bucket.clone(),
                prefix: format!("{prefix}/{name}").trim_start_matches('/').to_owned(),
            },
        }
    }

    /// Creates a missing directory. A bucket must exist already.
    pub fn create(&self) -> Result<(), ObjectError> {
        let Location::Directory(path) = self else { return Ok(()) };
        create_dir_durably(path).map_err(|error| self.error("create", error.to_string()))
    }

    /// Prepares access, without a request. `tasks` drives the connections.
    ///
    /// # Errors
    /// The settings are invalid, or the directory [does not exist](ObjectError::is_not_found).
    pub fn open(&self, s3: &S3Settings, clock: Arc<dyn Clock>, tasks: Tasks) -> Result<Objects, ObjectError> {
        let failed = |cause| self.error("open", cause);
        match self {
            Location::Directory(path) => {
                if let Err(error) = path.read_dir() {
                    let is_not_found = error.kind() == std::io::ErrorKind::NotFound;
                    return Err(ObjectError { is_not_found, ..failed(error.to_string()) });
                }
                let directory = LocalFileSystem::new_with_prefix(path).map_err(|e| failed(e.to_string()))?;
                Ok(Objects::new(self.clone(), Arc::new(directory.with_fsync(true)), None, tasks))
            }
            Location::S3 { bucket, prefix } => {
                let prefix = Key::parse(prefix).map_err(|e| failed(e.to_string()))?;
                let transport = Transport::new(s3.ca_file.clone(), clock.clone(), tasks.clone());
                let builder = s3.builder(bucket).map_err(failed)?;
                let builder = with_transport(builder, transport, clock).map_err(|e| failed(e.to_string()))?;

                let build = |builder: AmazonS3Builder| -> Result<Arc<dyn ObjectStore>, ObjectError> {
                    let bucket = builder.build().map_err(|e| failed(e.to_string()))?;
                    Ok(Arc::new(PrefixStore::new(bucket, prefix.clone())))
                };
                let store = build(builder.clone().with_disable_bulk_delete(true))?;
                Ok(Objects::new(self.clone(), store, Some(build(builder)?), tasks))
            }
        }
    }

    pub(super) fn error(&self, operation: &'static str, cause: String) -> ObjectError {
        ObjectError { operation, place: self.to_string(), cause, is_not_found: false }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Location::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

impl S3Settings {
    /// Stands for the bucket's name at the start of an endpoint's host: `https://{bucket}.s3.example.com`.
    pub const BUCKET_IN_HOST: &str = "://{bucket}.";

    /// The endpoint, if the service is not Amazon's.
    #[must_use]
    pub fn effective_endpoint(&self) -> Option<String> {
        let environment = AmazonS3Builder::from_env();
        let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
        self.endpoint.clone().or_else(|| keys.iter().find_map(|key| environment.get_config_value(key)))
    }

    /// The access key id and the secret key in `credentials_file`, if it is set.
    pub fn credentials(&self) -> Result<Option<(String, String)>, String> {
        Ok(self.read_credentials()?.map(|found| (found.key_id, found.secret_key)))
    }

    /// Whether `credentials_file` holds temporary credentials.
    #[must_use]
    pub fn has_session_token(&self) -> bool {
        matches!(self.read_credentials(), Ok(Some(AwsCredential { token: Some(_), .. })))
    }

    fn read_credentials(&self) -> Result<Option<AwsCredential>, String> {
        let Some(file) = &self.credentials_file else { return Ok(None) };
        let name = file.display();
        let text = std::fs::read_to_string(file).map_err(|e| format!("cannot read {name}: {e}"))?;
        parse_credentials(&text).map(Some).ok_or_else(|| {
            format!("{name} must hold one line, ACCESS_KEY_ID:SECRET_ACCESS_KEY, and any session token on a second")
        })
    }

    fn builder(&self, bucket: &str) -> Result<AmazonS3Builder, String> {
        let mut builder = AmazonS3Builder::from_env().with_retry(RETRY).with_bucket_name(bucket);
        if let Some(region) = &self.region {
            builder = builder.with_region(region);
        }
        let has_file = self.credentials()?.is_some();
        if has_file {
            builder = builder.with_credentials(Arc::new(CredentialsFile(self.clone())));
        }
        let Some(mut endpoint) = self.effective_endpoint() else { return Ok(builder) };
        if endpoint.contains(Self::BUCKET_IN_HOST) {
            endpoint = endpoint.trim_end_matches('/').replace(Self::BUCKET_IN_HOST, &format!("://{bucket}."));
            builder = builder.with_virtual_hosted_style_request(true);
        }
        let is_url = endpoint.parse::<http::Uri>().is_ok_and(|uri| {
            matches!(uri.scheme_str(), Some("http" | "https")) && !endpoint.contains(['@', '?'])
        });
        if !is_url {
            return Err("the endpoint must be a URL such as https://s3.example.com".to_owned());
        }
        // The last resort is the role of an EC2 instance, which only Amazon accepts.
        let is_configured = |key| builder.get_config_value(&key).is_some();
        let has_variables =
            is_configured(AmazonS3ConfigKey::AccessKeyId) || is_configured(AmazonS3ConfigKey::RoleArn);
        if !(has_file || has_variables || endpoint.contains(".amazonaws.com")) {
            return Err("no credentials: name a credentials file, or set AWS_ACCESS_KEY_ID and \
                        AWS_SECRET_ACCESS_KEY"
                .to_owned());
        }
        Ok(builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint))
    }
}

/// Only a built client reveals which source of credentials applies. Building one makes no request.
fn with_transport(
    builder: AmazonS3Builder,
    transport: Transport,
    clock: Arc<dyn Clock>,
) -> object_store::Result<AmazonS3Builder> {
    let source = builder.clone().with_http_connector(transport.clone());
    let credentials = Arc::new(Credentials::new(move || Ok(source.clone().build()?.credentials().clone()))?);
    let region =
        builder.get_config_value(&AmazonS3ConfigKey::Region).unwrap_or_else(|| "us-east-1".to_owned());

    let corrected =
        SkewCorrection::new(HttpClient::new(transport), credentials.clone(), region.clone(), clock);
    let connector =
        WithChecksum { inner: HttpClient::new(corrected), credentials: credentials.clone(), region };
    Ok(builder.with_credentials(credentials).with_http_connector(connector))
}

fn parse_credentials(text: &str) -> Option<AwsCredential> {
    let mut lines = text.trim_start_matches('\u{feff}').trim().lines();
    let (id, secret) = lines.next()?.split_once(':')?;
    let token = lines.next();

    // A second key pair must not be sent as a token.
    let is_token = |token: &str| is_key(token) && !token.contains(':');
    let is_valid = is_key(id) && is_key(secret) && token.is_none_or(is_token) && lines.next().is_none();
    is_valid.then(|| AwsCredential {
        key_id: id.to_owned(),
        secret_key: secret.to_owned(),
        token: token.map(str::to_owned),
    })
}

fn is_key(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic())
}

#[derive(Debug)]
struct CredentialsFile(S3Settings);

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let failed = |message: String| object_store::Error::Generic { store: "S3", source: message.into() };
        let found = self.0.read_credentials().map_err(failed)?;
        found.map(Arc::new).ok_or_else(|| failed("no credentials file".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_may_have_a_session_token() {
        let token = |text| parse_credentials(text).map(|found| found.token);
        assert_eq!(token("id:se:cret\n"), Some(None));
        assert_eq!(token("id:secret\r\nto/ken=\r\n"), Some(Some("to/ken=".to_owned())));
        for text in ["", "id", "id:", "id:secret\nid:other", "id:secret\na b", "id:secret\na\nb"] {
            assert_eq!(token(text), None, "{text}");
        }
    }

    #[test]
    fn urls_are_parsed_or_refused() {
        for (url, joined) in [
            ("/srv/backups", "/srv/backups/x"),
            ("file:///srv/backups", "/srv/backups/x"),
            ("backups", "backups/x"),
            ("s3://bucket", "s3://bucket/x"),
            ("s3://bucket/a/b/", "s3://bucket/a/b/x"),
        ] {
            assert_eq!(Location::parse(url).unwrap().join("x").to_string(), joined);
        }
        for url in [
            "",
            "s3://",
            "gs://bucket",
            "s3:bucket/a",
            "s3:/bucket",
            "~/backups",
            "s3://id:secret@bucket",
            "s3://b/a?region=x",
            "s3://b/a/../c",
        ] {
            let error = Location::parse(url).unwrap_err();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
