//! The gRPC health checking protocol. Its two messages have one field each, so they are coded by hand:
//!
//! ```text
//! message HealthCheckRequest  { string service = 1; }
//! message HealthCheckResponse { ServingStatus status = 1; }
//! ```

use h2::RecvStream;
use http::{Method, Response, StatusCode, header};

use super::{Failure, Io, http2};
use crate::varint;

const PATH: &str = "/grpc.health.v1.Health/Check";
/// A protobuf key is the field number, shifted left by three, and the wire type.
const SERVICE_KEY: u8 = (1 << 3) | 2;
const STATUS_KEY: u64 = 1 << 3;

pub(super) async fn check(stream: Box<dyn Io>, host: &str, service: &str, tls: bool) -> Result<(), Failure> {
    let request = http2::request(host, PATH, tls)?
        .method(Method::POST)
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers");
    let body = http2::exchange(stream, request, Some(encode_request(service).into()), read_response).await?;
    Err(returned(match decode_status(&body) {
        Some(1) => return Ok(()),
        Some(0) => "UNKNOWN",
        Some(2) => "NOT_SERVING",
        Some(3) => "SERVICE_UNKNOWN",
        Some(_) => "an unknown serving status",
        None => "an invalid message",
    }))
}

fn returned(what: &str) -> Failure {
    Failure::new(format!("gRPC health check returned {what}"))
}

/// Returns the body of a successful call.
async fn read_response(response: Response<RecvStream>) -> Result<Vec<u8>, Failure> {
    let (head, mut stream) = response.into_parts();
    if head.status != StatusCode::OK {
        return Err(returned(&format!("HTTP status {}", head.status.as_u16())));
    }
    let body = http2::read_body(&mut stream).await?;
    let trailers = stream.trailers().await.map_err(|e| http2::failure("incomplete response", &e))?;
    // A call that fails at once has its status in the headers.
    let fields = trailers.unwrap_or(head.headers);
    match fields.get("grpc-status").and_then(|value| value.to_str().ok()?.parse::<u32>().ok()) {
        Some(0) => Ok(body),
        Some(5) => Err(returned("grpc-status 5: the server does not know the service")),
        Some(12) => Err(returned("grpc-status 12: the server does not implement grpc.health.v1.Health")),
        Some(code) => Err(returned(&format!("grpc-status {code}"))),
        None => Err(returned("no grpc-status")),
    }
}

/// A message is framed by a compression flag and a 32-bit length.
fn encode_request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        message.push(SERVICE_KEY);
        varint::put(&mut message, service.len() as u64);
        message.extend_from_slice(service.as_bytes());
    }
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()
}

/// Skips unknown fields, as protobuf requires.
fn decode_status(body: &[u8]) -> Option<u64> {
    let (length, mut rest) = body.strip_prefix(&[0])?.split_first_chunk()?;
    if u32::from_be_bytes(*length) as usize != rest.len() {
        return None;
    }
    let mut status = 0;
    while !rest.is_empty() {
        let key = varint::take_wrapping(&mut rest)?;
        let skipped = match key & 7 {
            0 => {
                let value = varint::take_wrapping(&mut rest)?;
                if key == STATUS_KEY {
                    status = value;
                }
                0
            }
            1 => 8,
            2 => usize::try_from(varint::take_wrapping(&mut rest)?).ok()?,
            5 => 4,
            _ => return None,
        };
        rest = rest.get(skipped..)?;
    }
    Some(status)
}
