//! Renders and writes the part of BIRD's configuration that Seawall owns.
//!
//! The routes are in tables of their own, so the rest of `bird.conf` neither exports them to the kernel nor adds to
//! them. The text depends only on the section and its passwords, never on health.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use seawall_net::file::{Durability, Replacement};
use seawall_policy::placement::hash;

use super::lease::{HEALTHY, LAST_RESORT};
use crate::config::{Anycast, Neighbor, parse_community};

const HEADER: &str = "# Written by Seawall from [balancer.anycast]. Changes are overwritten.\n";
/// A constant in the file, which shows whether BIRD has loaded it.
pub(super) const VERSION_SYMBOL: &str = "SEAWALL_VERSION";
/// The kernel's limit on a TCP MD5 key.
const PASSWORD_LEN_MAX: usize = 80;
/// BIRD reads it through the directory's group. It may hold passwords.
const MODE: u32 = 0o640;

pub(super) struct Rendered {
    text: String,
    /// The value of [`VERSION_SYMBOL`].
    pub(super) version: u32,
}

pub(super) fn protocol_name(neighbor: IpAddr) -> String {
    format!("seawall_bgp_{}", neighbor.to_string().replace(['.', ':'], "_"))
}

pub(super) fn render(config: &Anycast) -> Result<Rendered, String> {
    let mut body = static_routes(config, 4) + &static_routes(config, 6);
    if config.neighbor.iter().any(Neighbor::has_bfd) {
        let timers =
            format!("interval {} ms; multiplier {};", config.bfd_interval.as_millis(), config.bfd_multiplier);
        body += &format!(
            "\nprotocol bfd seawall_bfd {{\n  interface \"*\" {{ {timers} }};\n  multihop {{ {timers} }};\n}}\n"
        );
    }
    for (index, neighbor) in config.neighbor.iter().enumerate() {
        let password = neighbor.password_file.as_deref().map(read_password).transpose();
        let password =
            password.map_err(|error| format!("balancer.anycast.neighbor[{index}].password_file: {error}"))?;
        body += &session(config, neighbor, password);
    }
    // BIRD prints integers as signed.
    let version = (hash::of(body.as_bytes()) >> 33) as u32;
    Ok(Rendered { text: format!("{HEADER}define {VERSION_SYMBOL} = {version};\n{body}"), version })
}

fn family(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 4 } else { 6 }
}

fn static_routes(config: &Anycast, v: u8) -> String {
    let mut text = format!("\nipv{v} table seawall{v};\n");
    for (name, marker, preference) in [("healthy", HEALTHY, 200), ("last_resort", LAST_RESORT, 100)] {
        text += &format!("protocol static seawall_{name}{v} {{\n");
        text += &format!("  ipv{v} {{ table seawall{v}; preference {preference}; }};\n");
        for (ip, len) in config.routes().into_iter().filter(|(ip, _)| family(*ip) == v) {
            text += &format!("  route {ip}/{len} via {};\n", marker.peer);
        }
        text += "}\n";
    }
    text
}

fn session(config: &Anycast, neighbor: &Neighbor, password: Option<String>) -> String {
    let (name, asn, v) = (protocol_name(neighbor.address), config.asn, family(neighbor.address));
    let options = [
        Some(neighbor.multihop.map_or("direct".to_owned(), |hops| format!("multihop {hops}"))),
        neighbor.source.map(|ip| format!("source address {ip}")),
        neighbor.has_bfd().then(|| "bfd on".to_owned()),
        password.map(|password| format!("password \"{password}\"")),
    ];
    let options: String = options.iter().flatten().map(|option| format!("  {option};\n")).collect();
    let communities = config.communities.iter().filter_map(|text| parse_community(text));
    let communities: String =
        communities.map(|pair| format!("      bgp_community.add({pair:?});\n")).collect();
    // Within one AS, a path that contains that AS is rejected as a loop.
    let demotion = match neighbor.asn == asn {
        true => "bgp_local_pref = 1;".to_owned(),
        false => vec![format!("bgp_path.prepend({asn});"); 3].join(" "),
    };
    // Graceful restart would make the router keep the route of a node whose BIRD has died. BIRD's own delay after an
    // error is 1 to 5 minutes. 65535:0 is GRACEFUL_SHUTDOWN (RFC 8326), which asks for the lowest local preference.
    format!(
        "
protocol bgp {name} {{
  local as {asn};
  neighbor {} as {};
{options}  hold time {};
  graceful restart off;
  connect delay time 1;
  connect retry time 5;
  error wait time 1, 30;
  ipv{v} {{
    table seawall{v};
    import none;
    next hop self;
    export filter {{
{communities}      if proto = \"seawall_last_resort{v}\" then {{
        {demotion}
        bgp_med = 1000;
        bgp_community.add((65535, 0));
      }}
      accept;
    }};
  }};
}}
",
        neighbor.address,
        neighbor.asn,
        config.hold_time.as_secs()
    )
}

/// The first bytes of a regular file. Opening a named pipe would block for ever.
fn read_start(path: &Path, len: usize) -> io::Result<Vec<u8>> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(len as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// BIRD's strings have no escapes, so a password that would need one is refused.
fn read_password(path: &Path) -> Result<String, String> {
    let bytes = read_start(path, 2 * PASSWORD_LEN_MAX);
    let bytes = bytes.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let text = String::from_utf8_lossy(&bytes);
    let password = text.trim_end_matches(['\r', '\n']);
    let is_valid = (1..=PASSWORD_LEN_MAX).contains(&password.len())
        && password.chars().all(|c| (' '..='~').contains(&c) && c != '"' && c != '\\');
    is_valid.then(|| password.to_owned()).ok_or_else(|| {
        format!("use one line of 1 to {PASSWORD_LEN_MAX} ASCII characters, without quotes or backslashes")
    })
}

impl Rendered {
    /// Replaces `path` atomically, unless someone else wrote it.
    pub(super) fn write(&self, path: &Path) -> Result<(), String> {
        let write = || {
            match read_start(path, HEADER.len()) {
                Ok(start) if start.is_empty() || start == HEADER.as_bytes() => {}
                Ok(_) => return Err(io::Error::other("Seawall did not write it; choose a new file")),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
            let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
            let new = Replacement::private(temporary)?;
            new.file().set_permissions(Permissions::from_mode(MODE))?;
            new.file().write_all(self.text.as_bytes())?;
            new.commit(path, Durability::OldOrNew)
        };
        write().map_err(|error| {
            format!("balancer.anycast.bird_config: cannot write {}: {error}", path.display())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use seawall_testkit::needs;

    use super::*;

    fn config(password_file: &Path) -> Anycast {
        let text = format!(
            "addresses = ['203.0.113.10', '2001:db8::10']\nprefixes = ['203.0.113.0/24', '2001:db8::/48']
            asn = 4200000001\ncommunities = ['64500:100']
            neighbor = [
                {{ address = '10.0.0.1', asn = 4200000001, password_file = {password_file:?} }},
                {{ address = '10.0.9.1', asn = 1, multihop = 2, source = '10.0.0.2' }},
                {{ address = 'fd00::1', asn = 1, bfd = false }},
            ]"
        );
        toml::from_str(&text).unwrap()
    }

    #[test]
    fn bird_accepts_every_option_and_foreign_files_are_kept() {
        needs!(BIRD);
        let dir = tempfile::tempdir().unwrap();
        let [password, main, own] = ["password", "bird.conf", "own.conf"].map(|name| dir.path().join(name));
        fs::write(&password, "a #'b'; }\n").unwrap();
        fs::write(&main, format!("router id 10.0.0.2;\nprotocol device {{}}\ninclude {own:?};\n")).unwrap();
        let rendered = render(&config(&password)).unwrap();
        assert!(rendered.write(&main).unwrap_err().contains("Seawall did not write it"));
        rendered.write(&own).and_then(|()| rendered.write(&own)).unwrap();
        let parsed = needs::command("bird").args(["-p", "-c"]).arg(&main).output().unwrap();
        assert!(parsed.status.success(), "{parsed:?}\n{}", rendered.text);
    }

    #[test]
    fn password_that_would_end_the_string_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for password in ["a\"; import all; #", "a\nb", "", &"a".repeat(81)] {
            fs::write(&file, password).unwrap();
            let error = render(&config(file.path())).err().unwrap();
            assert!(error.starts_with("balancer.anycast.neighbor[0].password_file: use one line"), "{error}");
        }
    }
}
