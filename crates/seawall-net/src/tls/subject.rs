//! Formats a certificate or its subject for a header or a log line.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::AttributeTypeAndValue;

/// Returns the subject of a DER certificate in the style of RFC 4514, such as `CN=alice,O=Example`, or `None`
/// if the certificate is invalid.
///
/// The result is printable ASCII. Separators within values are escaped, so a value cannot pose as a further
/// attribute.
#[must_use]
pub fn subject(der: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let mut parts: Vec<String> = certificate
        .subject()
        .iter()
        .map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+"))
        .collect();
    parts.reverse();
    Some(parts.join(","))
}

/// Returns a DER certificate as percent-encoded PEM, like nginx's `$ssl_client_escaped_cert`.
#[must_use]
pub fn escaped_pem(der: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
    const BYTES_PER_LINE: usize = 48;

    let lines: Vec<String> = der.chunks(BYTES_PER_LINE).map(|line| STANDARD.encode(line)).collect();
    let pem = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
    utf8_percent_encode(&pem, ESCAPED).to_string()
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type();
    let mut text = oid2abbrev(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned);
    text.push('=');
    let value = attribute.as_slice();
    for (at, &byte) in value.iter().enumerate() {
        match byte {
            b'"' | b'+' | b',' | b';' | b'<' | b'>' | b'\\' => text.extend(['\\', char::from(byte)]),
            b'#' if at == 0 => text.push_str("\\#"),
            b' ' if at > 0 && at + 1 < value.len() => text.push(' '),
            b'!'..=b'~' => text.push(char::from(byte)),
            _ => text.push_str(&format!("\\{byte:02X}")),
        }
    }
    text
}
