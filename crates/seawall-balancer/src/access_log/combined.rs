//! The combined log format of nginx and Apache.

use std::fmt::{self, Write as _};
use std::io::{self, Write as _};

use jiff::Timestamp;
use seawall_policy::Wall;

use super::RequestInfo;

/// nginx's status for a client that left before the response.
const CLIENT_CLOSED: u16 = 499;

pub(super) fn write(
    out: &mut Vec<u8>,
    request: &RequestInfo,
    time: Wall,
    status: Option<u16>,
    bytes: u64,
) -> io::Result<()> {
    let time = Timestamp::from_millisecond(time.0).map_err(io::Error::other)?;
    write!(
        out,
        "{} - {} [{} +0000] \"{} {} {:?}\" {} {bytes} \"{}\" \"{}\"",
        request.client,
        Escaped { text: request.user.as_deref(), reserved: b"\"\\ []" },
        time.strftime("%d/%b/%Y:%H:%M:%S"),
        quoted(Some(&request.method)),
        quoted(Some(&request.path)),
        request.version,
        status.unwrap_or(CLIENT_CLOSED),
        quoted(request.referer.as_deref()),
        quoted(request.user_agent.as_deref()),
    )?;

    if let Some(id) = &request.id {
        write!(out, " \"{}\"", quoted(Some(id)))?;
    }
    writeln!(out)
}

/// A client's text, with `\xHH` for each byte that could end its field or is not printable ASCII.
struct Escaped<'a> {
    text: Option<&'a str>,
    reserved: &'static [u8],
}

fn quoted(text: Option<&str>) -> Escaped<'_> {
    Escaped { text, reserved: b"\"\\" }
}

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.text.unwrap_or("-").bytes() {
            if matches!(byte, b' '..=b'~') && !self.reserved.contains(&byte) {
                f.write_char(byte.into())?;
            } else {
                write!(f, "\\x{byte:02X}")?;
            }
        }
        Ok(())
    }
}
