//! When a certificate is renewed: by its lifetime, or as the CA's renewal information (ARI, RFC 9773) suggests.
//!
//! `instant-acme` offers that request only on an account, which a balancer that has never ordered lacks.

use std::time::Duration;

use instant_acme::CertificateIdentifier;
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use seawall_net::tls::Certificate;
use seawall_policy::Wall;
use serde_json::Value;

use super::client::{BoxError, Client};
use super::domain::Issued;
use super::order::Issuer;
use super::store::short_hash;

/// Between requests, unless the CA's `Retry-After` says otherwise, and the limits on that.
const CHECK_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(60);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(24 * 3600);
const CHECK_RETRY: Duration = Duration::from_secs(3600);

/// Two thirds into the lifetime, which leaves 30 days of a 90-day certificate to repair a failure. A suggestion
/// leaves at least half of that.
pub(super) fn time(certificate: &Certificate, suggested: Option<Wall>) -> Wall {
    let start = certificate.not_before().0;
    let lifetime = certificate.not_after().0 - start;
    match suggested {
        Some(suggested) => suggested.min(Wall(start + lifetime / 6 * 5)),
        None => Wall(start + lifetime / 3 * 2),
    }
}

/// The name of the first certificate in `pem`, for ARI.
pub(super) fn identifier(pem: &str) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    Some(CertificateIdentifier::try_from(&leaf).ok()?.into_owned())
}

/// Updates the suggested renewal time if a check is due. A failure keeps the last suggestion.
pub(super) async fn refresh(issuer: &Issuer, issued: &mut Issued) {
    let now = issuer.clock.now();
    if now < issued.check_at {
        return;
    }
    issued.check_at = now + CHECK_INTERVAL;
    if issued.certificate.not_after() < issuer.clock.wall() {
        return;
    }

    let client = Client::new(issuer.tls.clone());
    match fetch(&client, &issuer.config.directory, &issued.pem).await {
        Ok(suggested) => issued.suggested = suggested,
        Err(error) => {
            tracing::warn!(names = ?issued.certificate.names(), %error, "cannot read the renewal information");
            issued.check_at = now + CHECK_RETRY;
        }
    }
    if !client.retry_after().is_zero() {
        issued.check_at = now + client.retry_after().clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
    }
}

/// Returns `None` if the CA has no ARI.
async fn fetch(client: &Client, directory: &str, pem: &str) -> Result<Option<Wall>, BoxError> {
    let directory = client.get_json(directory).await?;
    let Some(base) = directory["renewalInfo"].as_str() else { return Ok(None) };

    let id = identifier(pem).ok_or("the certificate has no authority key identifier")?.to_string();
    let info = client.get_json(&format!("{}/{id}", base.trim_end_matches('/'))).await?;
    Ok(Some(choose(&info["suggestedWindow"], &id).ok_or("the suggested window is invalid")?))
}

/// A time in the window. It follows from the certificate, so that all balancers and all checks choose the same.
fn choose(window: &Value, id: &str) -> Option<Wall> {
    let bound = |name: &str| Some(window[name].as_str()?.parse::<Timestamp>().ok()?.as_millisecond());
    let start = bound("start")?;
    let length = u64::try_from(bound("end")? - start).ok()?;
    start.checked_add_unsigned(short_hash(id).checked_rem(length)?).map(Wall)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_follows_the_suggestion_within_the_lifetime() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(2030, 1, 1);
        params.not_after = rcgen::date_time_ymd(2030, 4, 1);
        let pem = key.serialize_pem() + params.self_signed(&key).unwrap().pem().as_str();
        let certificate = Certificate::from_pem(pem.as_bytes(), pem.as_bytes()).unwrap();

        for (start, end, expected) in [
            ("2030-01-05T00:00:00Z", "2030-01-06T01:00:00+01:00", "2030-01-05"),
            ("2031-01-01T00:00:00Z", "2031-01-02T00:00:00Z", "2030-03-17"),
            ("2030-01-05T00:00:00Z", "2030-01-05T00:00:00Z", "2030-03-02"),
            ("2030-01-06T00:00:00Z", "2030-01-05T00:00:00Z", "2030-03-02"),
            ("soon", "", "2030-03-02"),
        ] {
            let suggested = choose(&serde_json::json!({ "start": start, "end": end }), "id");
            assert_eq!(&time(&certificate, suggested).to_string()[..10], expected, "{start} to {end}");
        }
    }
}
