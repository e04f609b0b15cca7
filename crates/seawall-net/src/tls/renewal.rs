//! Certificates that renew themselves.
//!
//! The file of such a certificate also holds its own issuer, with that issuer's key. The issuer's name constraints
//! allow only the certificate's names, so a host needs neither the CA's key nor another host to renew, however long it
//! was switched off. Programs that do not know the key's PEM label skip it.
//!
//! A renewal moves the validity period by thirds of the lifetime until the present is in the middle third. A period
//! that began at the present would be refused by every peer if this host's clock were ahead.

use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use seawall_policy::Wall;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{TlsError, pem};

/// The PEM label of the issuer's key.
pub const ISSUER_KEY_LABEL: &str = "SEAWALL ISSUER KEY";
/// Starts the issuer's common name.
pub const ISSUER_NAME: &str = "Seawall issuer";
/// A certificate is valid this long before its lifetime begins, so that a host whose clock is behind accepts it.
pub const BACKDATED: Duration = Duration::from_secs(60 * 60);

const CERTIFICATE_START: &str = "-----BEGIN CERTIFICATE-----";
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";

/// A validity period, in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    start: i64,
    end: i64,
}

impl Period {
    pub(super) fn of(certificate: &X509Certificate<'_>) -> Period {
        let validity = certificate.validity();
        Period { start: validity.not_before.timestamp(), end: validity.not_after.timestamp() }
    }

    /// The period that replaces this one, if that is due.
    pub(super) fn successor(self, now: Wall) -> Option<Period> {
        let now = now.0 / 1000;
        let third = ((self.end - self.start - BACKDATED.as_secs().cast_signed()) / 3).max(1);
        let due = self.end - third;
        if (self.start..due).contains(&now) {
            return None;
        }

        let shift = ((now - due).div_euclid(third) + 1) * third;
        Some(Period { start: self.start + shift, end: self.end + shift })
    }
}

/// Issues the successors of one certificate.
pub(super) struct Renewer {
    template: CertificateParams,
    issuer: Issuer<'static, KeyPair>,
    /// The sections of the file that a renewal keeps.
    issuer_pem: String,
    issuer_key_pem: String,
    /// Of the certificate in the file.
    period: Period,
    /// When the issuer expires.
    pub(super) end: Wall,
}

impl Renewer {
    /// `None` if `file` has no issuer's key.
    pub(super) fn parse(file: &[u8], origin: &str) -> Result<Option<Renewer>, TlsError> {
        let text = String::from_utf8_lossy(file);
        let Some(start) = text.find(&format!("-----BEGIN {ISSUER_KEY_LABEL}-----")) else { return Ok(None) };

        let renewer = Renewer::from_sections(&text[..start], &text[start..]);
        let problem = "its issuer is damaged or belongs to another certificate; run `seawall cluster renew`";
        renewer.map(Some).ok_or_else(|| TlsError::new(origin, problem))
    }

    fn from_sections(chain_pem: &str, key_pem: &str) -> Option<Renewer> {
        let chain = pem::certificates(chain_pem.as_bytes(), "").ok()?;
        let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let (_, issuer) = x509_parser::parse_x509_certificate(chain.get(1)?).ok()?;
        let key = KeyPair::from_pem(&key_pem.replace(ISSUER_KEY_LABEL, "PRIVATE KEY")).ok()?;
        if key.public_key_raw() != &*issuer.public_key().subject_public_key.data
            || leaf.issuer().as_raw() != issuer.subject().as_raw()
        {
            return None;
        }

        let mut issuer_params = CertificateParams::default();
        issuer_params.distinguished_name = subject(common_name(&issuer)?);
        let (body, _) = chain_pem.split(CERTIFICATE_START).nth(2)?.split_once(CERTIFICATE_END)?;
        Some(Renewer {
            template: template(&leaf)?,
            issuer: Issuer::new(issuer_params, key),
            issuer_pem: format!("{CERTIFICATE_START}{body}{CERTIFICATE_END}\n"),
            issuer_key_pem: key_pem.to_owned(),
            period: Period::of(&leaf),
            end: Wall(Period::of(&issuer).end * 1000),
        })
    }

    /// The file's contents with a certificate for `period` and a new key.
    pub(super) fn issue(&self, period: Period) -> Result<String, TlsError> {
        let failed = |error| TlsError::new("cannot renew a certificate", error);
        let time =
            |seconds: i64| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.max(0).cast_unsigned());
        let mut params = self.template.clone();
        params.not_before = time(period.start);
        params.not_after = time(period.end);

        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let leaf = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(leaf.pem() + &self.issuer_pem + &key.serialize_pem() + &self.issuer_key_pem)
    }
}

/// The new contents of a certificate's file, if it has an issuer and a renewal is due. `origin` names it in errors.
///
/// # Errors
/// The issuer is damaged.
pub fn renew(contents: &str, origin: &str, now: Wall) -> Result<Option<String>, TlsError> {
    let Some(renewer) = Renewer::parse(contents.as_bytes(), origin)? else { return Ok(None) };
    renewer.period.successor(now).map(|period| renewer.issue(period)).transpose()
}

/// Whether `certificate` is an issuer whose key is on a host.
pub(super) fn is_host_issuer(certificate: &X509Certificate<'_>) -> bool {
    common_name(certificate).is_some_and(|name| name.starts_with(ISSUER_NAME))
}

/// A certificate's parameters, without its validity period. `names` are DNS names and IP addresses.
///
/// # Errors
/// A name is not ASCII.
pub fn leaf_params(
    common_name: &str,
    names: Vec<String>,
    usages: Vec<ExtendedKeyUsagePurpose>,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = subject(common_name);
    params.is_ca = IsCa::ExplicitNoCa;
    // Python's default TLS context requires it.
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages;
    Ok(params)
}

fn template(leaf: &X509Certificate<'_>) -> Option<CertificateParams> {
    let names = leaf.subject_alternative_name().ok()??.value.general_names.iter().map(name_text);
    let usage = leaf.extended_key_usage().ok()??.value;
    let usages = [
        usage.server_auth.then_some(ExtendedKeyUsagePurpose::ServerAuth),
        usage.client_auth.then_some(ExtendedKeyUsagePurpose::ClientAuth),
    ];
    leaf_params(common_name(leaf)?, names.collect::<Option<_>>()?, usages.into_iter().flatten().collect())
        .ok()
}

fn name_text(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    }
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().next()?.as_str().ok()
}

/// A subject that has only a common name.
#[must_use]
pub fn subject(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn renewed_period_has_a_third_on_each_side(third in 20_i64..30_000_000, offset in -99.0..99.0_f64) {
            let issued = 4_000_000_000;
            let first = Period { start: issued - 3600, end: issued + 3 * third };
            let now = issued + (offset * third as f64) as i64;

            let period = first.successor(Wall(now * 1000)).unwrap_or(first);
            prop_assert_eq!(period.end - period.start, first.end - first.start);
            prop_assert!(period.start <= now && period.end - now > third);
            prop_assert!(period == first || now - period.start >= third);
            prop_assert_eq!(period.successor(Wall(now * 1000)), None);
        }
    }
}
