//! The validity period of certificates whose keys are not at hand.

use seawall_policy::Wall;

/// When a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start.
    pub not_before: Wall,
    /// The end.
    pub not_after: Wall,
}

impl Validity {
    /// `None` if `der` is not a certificate.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Validity> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let validity = certificate.validity();
        Some(Validity {
            not_before: Wall(validity.not_before.timestamp() * 1000),
            not_after: Wall(validity.not_after.timestamp() * 1000),
        })
    }
}
