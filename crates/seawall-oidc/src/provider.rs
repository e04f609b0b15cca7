//! The calls to the provider: discovery, redeeming a code, and UserInfo.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION};
use http::{Request, StatusCode};
use jsonwebtoken::Validation;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    ExtraTokenFields, HttpRequest, HttpResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope, StandardRevocableToken, StandardTokenResponse, TokenResponse, TokenUrl,
};
use parking_lot::Mutex;
use seawall_net::host::Host;
use seawall_policy::{Clock, Mono};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use crate::config::Settings;
use crate::fetch::{FetchError, Fetcher, is_confidential, parse_url, transport};
use crate::jwt::{DecodeError, KeySets};
use crate::person::has_all_claims;

const METADATA_TTL: Duration = Duration::from_secs(300);
const CLOCK_SKEW_SECONDS: f64 = 60.0;

/// Why a sign-in failed. No message holds a code, a token or the secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProviderError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("the discovery document lacks an endpoint, or has one without https")]
    Metadata,
    #[error("the token endpoint refused the request: {0}")]
    Refused(String),
    #[error("the token endpoint sent no signed ID token")]
    NoIdToken,
    #[error("the ID token's claim {0} is missing or wrong")]
    Claim(&'static str),
    #[error("the ID token has expired or is not yet valid; compare this machine's clock with the provider's")]
    Time,
    #[error("the UserInfo response is not JSON about the ID token's subject")]
    UserInfo,
    #[error("the provider did not respond in time")]
    Timeout,
    #[error("too many sign-ins are waiting for the provider")]
    Busy,
}

/// What ties the provider's response to the browser that asked for it. Not `Debug`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) state: String,
    nonce: String,
    verifier: String,
}

#[derive(Deserialize)]
struct Metadata {
    authorization_endpoint: Url,
    token_endpoint: Url,
    userinfo_endpoint: Option<Url>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl Metadata {
    fn is_confidential(&self) -> bool {
        let required = [&self.authorization_endpoint, &self.token_endpoint];
        required.into_iter().chain(&self.userinfo_endpoint).all(is_confidential)
    }

    /// Basic authentication is the protocol's default.
    fn auth_type(&self) -> AuthType {
        let offers = |name: &str| {
            self.token_endpoint_auth_methods_supported.iter().flatten().any(|method| method == name)
        };
        if offers("client_secret_post") && !offers("client_secret_basic") {
            AuthType::RequestBody
        } else {
            AuthType::BasicAuth
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct IdTokenField {
    id_token: String,
}

impl ExtraTokenFields for IdTokenField {}

type Tokens = StandardTokenResponse<IdTokenField, BasicTokenType>;
type Client = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

pub(crate) struct Provider {
    settings: Arc<Settings>,
    clock: Arc<dyn Clock>,
    fetcher: Fetcher,
    keys: KeySets,
    metadata: Mutex<Option<(Mono, Arc<Metadata>)>>,
}

impl Provider {
    pub(crate) fn new(settings: Arc<Settings>, host: &Host) -> Provider {
        Provider {
            settings,
            clock: host.clock.clone(),
            fetcher: Fetcher::new(host),
            keys: KeySets::new(host),
            metadata: Mutex::default(),
        }
    }

    /// Where to send the browser, and what it must bring back.
    pub(crate) async fn authorize(&self, callback: Url) -> Result<(Url, Attempt), ProviderError> {
        let endpoint = AuthUrl::from_url(self.metadata().await?.authorization_endpoint.clone());
        let client = self.client(callback).set_auth_uri(endpoint);

        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let nonce = CsrfToken::new_random().into_secret();
        let (url, state) = client
            .authorize_url(CsrfToken::new_random)
            .add_scopes(self.settings.config.scopes.iter().cloned().map(Scope::new))
            .add_extra_param("nonce", nonce.clone())
            .set_pkce_challenge(challenge)
            .url();
        Ok((url, Attempt { state: state.into_secret(), nonce, verifier: verifier.into_secret() }))
    }

    /// Redeems a code for the person's claims. The provider's tokens are not kept.
    pub(crate) async fn claims(
        &self,
        code: &str,
        attempt: Attempt,
        callback: Url,
    ) -> Result<Value, ProviderError> {
        let metadata = self.metadata().await?;
        let client = self
            .client(callback)
            .set_auth_type(metadata.auth_type())
            .set_token_uri(TokenUrl::from_url(metadata.token_endpoint.clone()));
        let request = client
            .exchange_code(AuthorizationCode::new(code.to_owned()))
            .set_pkce_verifier(PkceCodeVerifier::new(attempt.verifier));
        let tokens = request.request_async(self).await.map_err(token_error)?;

        let mut claims = self.verify(&tokens.extra_fields().id_token, &attempt.nonce).await?;
        if let Some(endpoint) = &metadata.userinfo_endpoint
            && !has_all_claims(&claims, &self.settings.config)
        {
            let info = self.user_info(endpoint, tokens.access_token().secret()).await?;
            merge(&mut claims, &info)?;
        }
        Ok(claims)
    }

    fn client(&self, callback: Url) -> Client {
        Client::new(ClientId::new(self.settings.config.client_id.clone()))
            .set_client_secret(ClientSecret::new(self.settings.client_secret.clone()))
            .set_redirect_uri(RedirectUrl::from_url(callback))
    }

    async fn metadata(&self) -> Result<Arc<Metadata>, ProviderError> {
        let cached = self.metadata.lock().clone();
        if let Some((at, metadata)) = cached
            && self.clock.now().since(at) < METADATA_TTL
        {
            return Ok(metadata);
        }

        let document = self.fetcher.discover(&self.settings.issuer).await?;
        let metadata = Metadata::deserialize(document).ok().filter(Metadata::is_confidential);
        let metadata = Arc::new(metadata.ok_or(ProviderError::Metadata)?);
        *self.metadata.lock() = Some((self.clock.now(), metadata.clone()));
        Ok(metadata)
    }

    /// OpenID Connect Core 1.0, section 3.1.3.7.
    async fn verify(&self, id_token: &str, nonce: &str) -> Result<Value, ProviderError> {
        let config = &self.settings.config;
        let header = jsonwebtoken::decode_header(id_token).map_err(|_| ProviderError::NoIdToken)?;
        if !crate::jwt::is_supported(header.alg) {
            return Err(DecodeError::Jwt(jsonwebtoken::errors::ErrorKind::UnsupportedAlgorithm).into());
        }

        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&config.issuer]);
        validation.set_audience(&[&config.client_id]);
        validation.set_required_spec_claims(&["iss", "aud"]);
        // The host's clock judges the times below.
        validation.validate_exp = false;
        let claims = self.keys.decode(&self.settings.issuer, id_token, &header, &validation).await?;

        let conditions = [
            ("sub", claims["sub"].as_str().is_some_and(|subject| !subject.is_empty())),
            ("nonce", claims["nonce"] == nonce),
            ("azp", claims["azp"].is_null() || claims["azp"] == config.client_id),
        ];
        if let Some((name, _)) = conditions.into_iter().find(|(_, holds)| !holds) {
            return Err(ProviderError::Claim(name));
        }

        let start = claims["nbf"].as_f64().unwrap_or_default() - CLOCK_SKEW_SECONDS;
        let end = claims["exp"].as_f64().ok_or(ProviderError::Claim("exp"))? + CLOCK_SKEW_SECONDS;
        let now = self.clock.wall().0 as f64 / 1000.0;
        if (start..end).contains(&now) { Ok(claims) } else { Err(ProviderError::Time) }
    }

    async fn user_info(&self, endpoint: &Url, access_token: &str) -> Result<Value, FetchError> {
        let request = Request::builder()
            .header(AUTHORIZATION, format!("Bearer {access_token}"))
            .header(ACCEPT, "application/json")
            .body(Bytes::new())
            .map_err(transport)?;
        let response = self.fetcher.send(&self.settings.issuer, endpoint, request).await?;
        match response.status() {
            StatusCode::OK => Ok(serde_json::from_slice(response.body()).unwrap_or_default()),
            status => Err(FetchError::Status(status)),
        }
    }
}

impl<'c> AsyncHttpClient<'c> for Provider {
    type Error = FetchError;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, FetchError>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let target = parse_url(&request.uri().to_string())?;
            let response =
                self.fetcher.send(&self.settings.issuer, &target, request.map(Bytes::from)).await?;
            if response.status().is_server_error() {
                return Err(FetchError::Status(response.status()));
            }
            Ok(response.map(|body| body.to_vec()))
        })
    }
}

fn token_error(error: RequestTokenError<FetchError, BasicErrorResponse>) -> ProviderError {
    match error {
        RequestTokenError::Request(error) => error.into(),
        // The description may quote the request.
        RequestTokenError::ServerResponse(response) => ProviderError::Refused(response.error().to_string()),
        _ => ProviderError::NoIdToken,
    }
}

/// Adds the claims of a UserInfo response to those of the ID token.
fn merge(claims: &mut Value, info: &Value) -> Result<(), ProviderError> {
    let added = info.as_object().filter(|_| info["sub"] == claims["sub"]).ok_or(ProviderError::UserInfo)?;
    // The flag holds only for the address that it came with.
    let has_other_address = info["email"] != claims["email"];
    let flag =
        if added.contains_key("email") { &info["email_verified"] } else { &claims["email_verified"] }.clone();

    for (name, value) in added {
        claims[name] = value.clone();
    }
    if has_other_address {
        claims["email_verified"] = flag;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
