//! The PROXY protocol, versions 1 and 2, as in HAProxy's `proxy-protocol.txt`: a header at the start of a
//! connection that names the original client.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::TcpStream;

use crate::body::invalid;
use crate::buffer::Buffer;

/// The longest header, with its TLVs. HAProxy accepts as much as fits its buffer, which is this size.
pub const HEADER_BYTES_MAX: usize = 16 * 1024;
const V1_PREFIX: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The signature, the command, the transport and the length.
const V2_FIXED_BYTES: usize = 16;
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;
const V2_TCP4: u8 = 0x11;
const V2_TCP6: u8 = 0x21;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    V1,
    V2,
}

/// The two ends of the client's own connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// `None` if the connection's own addresses apply: `LOCAL`, `UNKNOWN`, or a transport other than TCP.
    pub addresses: Option<Addresses>,
    /// In bytes.
    pub len: usize,
}

/// Parses the header at the start of `input`. `None` if it is incomplete.
///
/// # Errors
/// What is wrong with it.
pub fn parse(input: &[u8]) -> Result<Option<Header>, &'static str> {
    let may_start_with = |prefix: &[u8]| input.iter().zip(prefix).all(|(a, b)| a == b);
    if may_start_with(V1_PREFIX) {
        parse_v1(input)
    } else if may_start_with(V2_SIGNATURE) {
        parse_v2(input)
    } else {
        Err("the connection does not start with a PROXY header")
    }
}

fn parse_v1(input: &[u8]) -> Result<Option<Header>, &'static str> {
    let Some(end) = memchr::memmem::find(&input[..input.len().min(V1_BYTES_MAX)], b"\r\n") else {
        return if input.len() < V1_BYTES_MAX { Ok(None) } else { Err("the PROXY line is too long") };
    };
    let line = &input[V1_PREFIX.len()..end];
    let addresses = match line.split(|byte| *byte == b' ').next() {
        Some(b"UNKNOWN") => None,
        _ => Some(v1_addresses(line).ok_or("the PROXY line is malformed")?),
    };
    Ok(Some(Header { addresses, len: end + 2 }))
}

fn v1_addresses(line: &[u8]) -> Option<Addresses> {
    let words: Vec<&str> = str::from_utf8(line).ok()?.split(' ').collect();
    let [family, source, destination, source_port, destination_port] = words[..] else { return None };
    let address = |ip: &str, port: &str| {
        let ip = match family {
            "TCP4" => IpAddr::V4(ip.parse().ok()?),
            "TCP6" => IpAddr::V6(ip.parse().ok()?),
            _ => return None,
        };
        // No sign and no leading zero.
        let is_canonical = port == "0" || !port.starts_with(['0', '+']);
        Some(SocketAddr::new(ip, port.parse().ok().filter(|_| is_canonical)?))
    };
    Some(Addresses {
        source: address(source, source_port)?,
        destination: address(destination, destination_port)?,
    })
}

fn parse_v2(input: &[u8]) -> Result<Option<Header>, &'static str> {
    let Some(&[.., command, transport, high, low]) = input.first_chunk::<V2_FIXED_BYTES>() else {
        return Ok(None);
    };
    let len = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if command != V2_LOCAL && command != V2_PROXY {
        return Err("the PROXY header has an unknown version or command");
    } else if command == V2_PROXY && (transport >> 4 > 3 || transport & 0xf > 2) {
        return Err("the PROXY header has an unknown address family or transport");
    } else if len > HEADER_BYTES_MAX {
        return Err("the PROXY header is too long");
    }
    let Some(block) = input.get(V2_FIXED_BYTES..len) else { return Ok(None) };
    let short = "the PROXY header is too short for its addresses";
    let addresses = match (command, transport) {
        (V2_PROXY, V2_TCP4) => Some(v2_addresses::<4>(block).ok_or(short)?),
        (V2_PROXY, V2_TCP6) => Some(v2_addresses::<16>(block).ok_or(short)?),
        _ => None,
    };
    Ok(Some(Header { addresses, len }))
}

/// Reads addresses of `N` bytes. The TLVs after them are skipped.
fn v2_addresses<const N: usize>(block: &[u8]) -> Option<Addresses>
where
    IpAddr: From<[u8; N]>,
{
    let (source, rest) = block.split_first_chunk::<N>()?;
    let (destination, rest) = rest.split_first_chunk::<N>()?;
    let &[a, b, c, d] = rest.first_chunk()?;
    Some(Addresses {
        source: SocketAddr::new((*source).into(), u16::from_be_bytes([a, b])),
        destination: SocketAddr::new((*destination).into(), u16::from_be_bytes([c, d])),
    })
}

/// The header for a client's connection or, without `addresses`, for one of the proxy's own.
#[must_use]
pub fn encode(version: Version, addresses: Option<Addresses>) -> Vec<u8> {
    let Some(Addresses { source, destination }) = addresses else {
        return match version {
            Version::V1 => b"PROXY UNKNOWN\r\n".to_vec(),
            Version::V2 => [V2_SIGNATURE, &[V2_LOCAL, 0, 0, 0]].concat(),
        };
    };
    // A header has one family, so an IPv4 address beside an IPv6 address is mapped.
    let mapped = |ip| match ip {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    };
    let (from_port, to_port) = (source.port(), destination.port());
    let v2 = |transport: u8, ips: &[u8]| {
        let fixed = [V2_PROXY, transport, 0, ips.len() as u8 + 4];
        [V2_SIGNATURE, &fixed, ips, &from_port.to_be_bytes(), &to_port.to_be_bytes()].concat()
    };
    match (version, source.ip(), destination.ip()) {
        (Version::V1, IpAddr::V4(from), IpAddr::V4(to)) => {
            format!("PROXY TCP4 {from} {to} {from_port} {to_port}\r\n").into_bytes()
        }
        (Version::V1, from, to) => {
            format!("PROXY TCP6 {} {} {from_port} {to_port}\r\n", mapped(from), mapped(to)).into_bytes()
        }
        (Version::V2, IpAddr::V4(from), IpAddr::V4(to)) => {
            v2(V2_TCP4, [from, to].map(|ip: Ipv4Addr| ip.octets()).as_flattened())
        }
        (Version::V2, from, to) => {
            v2(V2_TCP6, [from, to].map(mapped).map(|ip: Ipv6Addr| ip.octets()).as_flattened())
        }
    }
}

/// Reads the header. What arrived after it stays in `input`.
pub(crate) async fn read(stream: &mut TcpStream, input: &mut Buffer) -> io::Result<Option<Addresses>> {
    loop {
        if poll_fn(|cx| input.poll_recv(cx, stream)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(header) = parse(input.data()).map_err(invalid)? {
            input.consume(header.len);
            input.release();
            return Ok(header.addresses);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v2(command: u8, transport: u8, block: &[u8]) -> Vec<u8> {
        [V2_SIGNATURE, &[command, transport], &(block.len() as u16).to_be_bytes(), block].concat()
    }

    #[test]
    fn valid_headers_give_their_addresses() {
        let pair = |source: &str, destination: &str| {
            Some(Addresses { source: source.parse().unwrap(), destination: destination.parse().unwrap() })
        };
        let (v4, block) = (pair("192.0.2.1:256", "192.0.2.2:80"), [192, 0, 2, 1, 192, 0, 2, 2, 1, 0, 0, 80]);
        for (header, addresses) in [
            (b"PROXY TCP4 192.0.2.1 192.0.2.2 256 80\r\n".to_vec(), v4),
            (b"PROXY TCP6 2001:DB8::1 ::1 0 65535\r\n".to_vec(), pair("[2001:db8::1]:0", "[::1]:65535")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (format!("PROXY UNKNOWN {}\r\n", "f".repeat(91)).into_bytes(), None),
            (v2(0x21, 0x11, &block), v4),
            (v2(0x21, 0x11, &[&block[..], b"\x04\0\x02ab"].concat()), v4),
            (v2(0x20, 0x11, &block), None),
            (v2(0x20, 0xff, &[]), None),
            (v2(0x21, 0x00, &[]), None),
            (v2(0x21, 0x31, &[0; 216]), None),
        ] {
            let input = [&header[..], b"data\r\n"].concat();
            assert_eq!(parse(&input), Ok(Some(Header { addresses, len: header.len() })), "{header:?}");
            assert!((0..header.len()).all(|len| parse(&header[..len]) == Ok(None)), "{header:?}");
        }
    }

    #[test]
    fn invalid_headers_are_refused() {
        let lines = [
            "TCP4 192.0.2.1 192.0.2.2 1",
            "TCP4 192.0.2.1 192.0.2.2 1 2 ",
            "TCP4 192.0.2.01 192.0.2.2 1 2",
            "TCP4 192.0.2.1 192.0.2.2 01 2",
            "TCP4 192.0.2.1 192.0.2.2 +1 2",
            "TCP4 192.0.2.1 192.0.2.2 1 65536",
            "TCP4 192.0.2.1 192.0.2.2 1 2\n",
            "TCP4 ::1 ::1 1 2",
            "TCP6 192.0.2.1 192.0.2.2 1 2",
            "UDP4 192.0.2.1 192.0.2.2 1 2",
            "",
            &format!("UNKNOWN {}", "f".repeat(92)),
        ];
        let others = [
            b"GET".to_vec(),
            v2(0x22, 0x11, &[0; 12]),
            v2(0x11, 0x11, &[0; 12]),
            v2(0x21, 0x41, &[0; 12]),
            v2(0x21, 0x13, &[0; 12]),
            v2(0x21, 0x11, &[0; 11]),
            v2(0x21, 0x21, &[0; 35]),
            v2(0x20, 0x00, &[0; HEADER_BYTES_MAX])[..V2_FIXED_BYTES].to_vec(),
        ];
        for input in lines.map(|line| format!("PROXY {line}\r\n").into_bytes()).into_iter().chain(others) {
            assert!(parse(&input).is_err(), "{:?}", String::from_utf8_lossy(&input));
        }
    }
}
