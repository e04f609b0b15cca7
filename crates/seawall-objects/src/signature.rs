//! Signs a request again for a given time, by Signature Version 4. `object_store` signs only with the system's clock.

use http::header::AUTHORIZATION;
use http::{HeaderValue, Uri};
use object_store::aws::AwsCredential;
use object_store::client::{HttpError, HttpRequest};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use seawall_policy::Wall;

use super::checksum::failed;

pub(super) const SIGNED_AT: &str = "x-amz-date";
pub(super) const TOKEN: &str = "x-amz-security-token";
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const UNSIGNED_HEADERS: [&str; 3] = ["authorization", "content-length", "user-agent"];
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Such as `20261120T140307Z`. These sort by time.
pub(super) fn timestamp(time: Wall) -> String {
    let with_fraction = time.to_string().replace(['-', ':'], "");
    format!("{with_fraction:.15}Z")
}

/// Empty if the request lacks it.
pub(super) fn header<'a>(request: &'a HttpRequest, name: &str) -> &'a str {
    request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Replaces the signature that `object_store` made, and keeps its hash of the body.
pub(super) fn sign_again(
    request: &mut HttpRequest,
    credential: &AwsCredential,
    region: &str,
    timestamp: &str,
) -> Result<(), HttpError> {
    let headers = request.headers_mut();
    headers.insert(SIGNED_AT, HeaderValue::from_str(timestamp).map_err(failed)?);
    headers.remove(TOKEN);
    if let Some(token) = &credential.token {
        headers.insert(TOKEN, HeaderValue::from_str(token).map_err(failed)?);
    }

    let (names, lines) = canonical_headers(request);
    let query = canonical_query(request.uri());
    let body_hash = header(request, "x-amz-content-sha256");
    let canonical =
        format!("{}\n{}\n{query}\n{lines}\n\n{names}\n{body_hash}", request.method(), request.uri().path());
    let hash = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
    let scope = format!("{timestamp:.8}/{region}/s3/aws4_request");

    let mut key = format!("AWS4{}", credential.secret_key).into_bytes();
    for part in scope.split('/') {
        key = mac(&key, part);
    }
    let signature = hex(&mac(&key, &format!("{ALGORITHM}\n{timestamp}\n{scope}\n{hash}")));

    let id = &credential.key_id;
    let value = format!("{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
    request.headers_mut().insert(AUTHORIZATION, HeaderValue::from_str(&value).map_err(failed)?);
    Ok(())
}

/// The list of names, and a line for each. Our requests repeat no header, and have no runs of spaces in one.
fn canonical_headers(request: &HttpRequest) -> (String, String) {
    // The transport adds this header.
    let host = request.uri().authority().map_or("", |authority| authority.as_str());
    let mut headers = vec![("host", host)];
    for name in request.headers().keys().filter(|name| !UNSIGNED_HEADERS.contains(&name.as_str())) {
        headers.push((name.as_str(), header(request, name.as_str())));
    }
    headers.sort_unstable();

    let names: Vec<&str> = headers.iter().map(|(name, _)| *name).collect();
    let lines: Vec<String> = headers.iter().map(|(name, value)| format!("{name}:{value}")).collect();
    (names.join(";"), lines.join("\n"))
}

fn canonical_query(uri: &Uri) -> String {
    let escape = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
    let pairs = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let mut pairs: Vec<(String, String)> =
        pairs.map(|(name, value)| (escape(&name), escape(&value))).collect();
    pairs.sort_unstable();
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<String>>().join("&")
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use object_store::aws::AwsAuthorizer;

    use super::*;

    #[test]
    fn signature_equals_that_of_object_store() {
        for (url, token) in [
            ("https://bucket.s3.example.com/a%20b/%C3%A4", None),
            ("http://[::1]:8333/bucket?prefix=a+b%2F*%7E&list-type=2&list=%2B%3D", Some("to/ken=")),
            ("http://localhost:8333/bucket?delete", None),
        ] {
            let credential = AwsCredential {
                key_id: "id".into(),
                secret_key: "secret".into(),
                token: token.map(String::from),
            };
            let head = http::Request::post(url).header("if-match", "\"1\"").header("content-length", "1");
            let mut theirs: HttpRequest = head.body(vec![1_u8].into()).unwrap();
            AwsAuthorizer::new(&credential, "s3", "eu-west-1").try_authorize(&mut theirs, None).unwrap();

            let mut ours = theirs.clone();
            ours.headers_mut().remove(AUTHORIZATION);
            sign_again(&mut ours, &credential, "eu-west-1", header(&theirs, SIGNED_AT)).unwrap();
            assert_eq!(ours.headers(), theirs.headers(), "{url}");
        }
    }
}
