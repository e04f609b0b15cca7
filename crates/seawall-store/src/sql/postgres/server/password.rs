//! Finds the password for a connection. Files are read each time, so a new password needs no restart.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use seawall_net::key_ring::{ALSO, KEYS_MAX};
use tokio_postgres::Config;

use super::settings::{Host, SOCKET_DIRS};

/// About ten thousand lines of a `.pgpass`.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The sources of a password. The first that is set wins.
#[derive(Clone)]
pub(super) struct Passwords {
    /// From the connection string.
    pub(super) inline: Option<String>,
    /// A file whose first non-empty line is the password. Lines `also PASSWORD` are tried if that is rejected.
    pub(super) file: Option<PathBuf>,
    /// From the caller, or from `PGPASSWORD`.
    pub(super) fallback: Option<String>,
    /// libpq's password file, which need not exist.
    pub(super) passfile: Option<PathBuf>,
}

impl Passwords {
    /// The passwords to try, in order.
    ///
    /// # Errors
    /// `file` is unreadable or empty.
    pub(super) fn find(&self, host: &Host, driver: &Config) -> Result<Vec<String>, String> {
        if let (None, Some(file)) = (&self.inline, &self.file) {
            let text = read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
            let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
            let first = lines.find(|line| !line.is_empty());
            let first = first.ok_or_else(|| format!("{} is empty", file.display()))?;
            let others = lines.filter_map(|line| line.strip_prefix(ALSO)).map(str::trim);
            return Ok([first].into_iter().chain(others).take(KEYS_MAX).map(str::to_owned).collect());
        }
        let only = self.inline.clone().or_else(|| self.fallback.clone());
        Ok(Vec::from_iter(only.or_else(|| self.look_up(host, driver))))
    }

    /// The `passfile`, if it is ignored because other users can access it.
    pub(super) fn exposed_passfile(&self) -> Option<&Path> {
        let is_exposed = |file: &&Path| fs::metadata(file).is_ok_and(|m| m.permissions().mode() & 0o077 != 0);
        self.passfile.as_deref().filter(is_exposed)
    }

    fn look_up(&self, host: &Host, driver: &Config) -> Option<String> {
        let text = read(self.passfile.as_ref().filter(|_| self.exposed_passfile().is_none())?).ok()?;
        let user = driver.get_user().map(str::to_owned).or_else(|| whoami::username().ok())?;
        let name = if SOCKET_DIRS.contains(&host.name.as_str()) { "localhost" } else { &host.name };
        let wanted = [name, &host.port.to_string(), driver.get_dbname().unwrap_or(&user), &user];
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.find_map(|line| password_if_matching(line, wanted)).filter(|password| !password.is_empty())
    }
}

/// Matches `HOST:PORT:DATABASE:USER:PASSWORD`, where `*` stands for any value.
fn password_if_matching(mut line: &str, wanted: [&str; 4]) -> Option<String> {
    for wanted in wanted {
        let (value, rest) = field(line);
        if value != wanted && !line.starts_with("*:") {
            return None;
        }
        line = rest?;
    }
    Some(field(line).0)
}

/// The unescaped text up to the first colon, and what follows the colon.
fn field(line: &str) -> (String, Option<&str>) {
    let (mut chars, mut value) = (line.chars(), String::new());
    while let Some(c) = chars.next() {
        match c {
            ':' => return (value, Some(chars.as_str())),
            '\\' => value.push(chars.next().unwrap_or('\\')),
            _ => value.push(c),
        }
    }
    (value, None)
}

fn read(file: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
