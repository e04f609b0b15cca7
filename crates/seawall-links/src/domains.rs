//! The host names that links are published under.

use http::HeaderMap;
use http::header::HOST;
use url::Url;

use crate::config::Config;
use crate::link::LinkId;
use crate::name::{self, Name};
use crate::safety;
use crate::service::LinkError;

#[derive(Debug, Clone)]
pub struct Domains {
    /// Without a trailing slash.
    public_url: String,
    default: String,
    others: Vec<String>,
    /// What stands before and after the host in `public_url`.
    scheme: String,
    port: String,
}

impl Domains {
    #[must_use]
    pub fn new(config: &Config) -> Domains {
        let url = Url::parse(&config.public_url).ok();
        let default = config.public_host().and_then(|host| safety::canonical(&host)).unwrap_or_default();
        let others = config.domains.iter().filter_map(|domain| safety::canonical(domain));
        Domains {
            public_url: config.public_url.trim_end_matches('/').to_owned(),
            others: others.filter(|domain| *domain != default).collect(),
            default,
            scheme: url.as_ref().map_or("http", Url::scheme).to_owned(),
            port: url.and_then(|url| url.port()).map(|port| format!(":{port}")).unwrap_or_default(),
        }
    }

    /// The host of `links.public_url`, and then the other domains.
    pub fn all(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.default).chain(&self.others).map(String::as_str)
    }

    /// The domain to store for a new link: `None` for the default one.
    ///
    /// # Errors
    /// It is not configured.
    pub fn configured(&self, text: &str) -> Result<Option<String>, LinkError> {
        match safety::canonical(text) {
            Some(domain) if domain == self.default => Ok(None),
            Some(domain) if self.others.contains(&domain) => Ok(Some(domain)),
            _ => Err(LinkError::UnknownDomain(self.all().collect::<Vec<_>>().join(", "))),
        }
    }

    /// The id of an existing link. Its domain need not be configured any more, so that it can still be deleted.
    ///
    /// # Errors
    /// [`LinkError::NotFound`] if no link can have this code or domain.
    pub fn id(&self, code: &str, domain: Option<&str>) -> Result<LinkId, LinkError> {
        let code = Name::parse(code).ok_or(LinkError::NotFound)?;
        let domain = domain.map(|text| safety::canonical(text).ok_or(LinkError::NotFound)).transpose()?;
        Ok(LinkId { code, domain: domain.filter(|domain| *domain != self.default) })
    }

    /// The host name in a link's short URL.
    #[must_use]
    pub fn host<'a>(&'a self, id: &'a LinkId) -> &'a str {
        id.domain.as_deref().unwrap_or(&self.default)
    }

    /// Whether a request's `Host` is exactly that of a short URL, with its port.
    #[must_use]
    pub fn is_authority(&self, headers: &HeaderMap) -> bool {
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()?.strip_suffix(&self.port));
        self.all().any(|domain| Some(domain) == host)
    }

    /// Other domains have the scheme and port of `links.public_url`.
    #[must_use]
    pub fn short_url(&self, id: &LinkId) -> String {
        let path = name::in_url(id.code.as_str());
        match &id.domain {
            Some(domain) => format!("{}://{domain}{}/{path}", self.scheme, self.port),
            None => format!("{}/{path}", self.public_url),
        }
    }
}
