//! What Linux reports about processes in `/proc`. Every function blocks.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use rustix::io::Errno;

/// `USER_HZ`, the unit of times in `/proc`.
pub(super) const TICKS_PER_SECOND: f64 = 100.0;
const TCP_LISTEN: &str = "0A";

#[derive(Debug, Clone, Copy)]
pub(super) struct Stat {
    pub(super) pid: u32,
    pub(super) group: u32,
    pub(super) session: u32,
    /// In ticks since the boot.
    pub(super) started: u64,
    /// Includes the children that it has reaped.
    pub(super) cpu_ticks: u64,
    /// By a signal such as SIGSTOP.
    pub(super) is_stopped: bool,
    /// It has exited, and is not yet reaped.
    pub(super) is_zombie: bool,
}

impl Stat {
    pub(super) fn of(pid: u32) -> Option<Stat> {
        Stat::read(pid).ok()?
    }

    /// Fails if it cannot tell whether the process exists.
    pub(super) fn read(pid: u32) -> io::Result<Option<Stat>> {
        let bytes = read_if_present(format!("/proc/{pid}/stat"))?;
        Ok(bytes.and_then(|bytes| Stat::parse(pid, &bytes)))
    }

    fn parse(pid: u32, bytes: &[u8]) -> Option<Stat> {
        let text = String::from_utf8_lossy(bytes);
        // The program's name comes before, in parentheses, and may contain anything. Then follow fields 3 and up.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let state = *fields.first()?;
        let threads = field(20)?;

        Some(Stat {
            pid,
            group: field(5)? as u32,
            session: field(6)? as u32,
            started: field(22)?,
            cpu_ticks: field(14)? + field(15)? + field(16)? + field(17)?,
            is_stopped: state == "T",
            // The state is that of the main thread, which can end before the others.
            is_zombie: matches!(state, "Z" | "X") && threads <= 1,
        })
    }

    pub(super) fn all() -> Vec<Stat> {
        Stat::read_all().unwrap_or_default()
    }

    /// Fails if it cannot tell which processes exist.
    pub(super) fn read_all() -> io::Result<Vec<Stat>> {
        let entries = fs::read_dir("/proc")?.flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        pids.filter_map(|pid| Stat::read(pid).transpose()).collect()
    }

    pub(super) fn resident_bytes(&self) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let kib: u64 = status.split_once("\nVmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
        Some(kib * 1024)
    }

    /// Empty for another user's process, unless this one is privileged.
    fn open_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten().flatten();
        entries.filter_map(|entry| fs::read_link(entry.path()).ok()).collect()
    }
}

/// An unreadable file counts as absent, unless this process lacks file descriptors or memory.
pub(super) fn read_if_present(path: impl AsRef<Path>) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => Err(error),
            _ => Ok(None),
        },
    }
}

/// Cached, because a read that fails would look like a reboot.
pub(super) fn boot_id() -> String {
    static BOOT_ID: OnceLock<String> = OnceLock::new();
    if let Some(id) = BOOT_ID.get() {
        return id.clone();
    }

    let Ok(text) = fs::read_to_string("/proc/sys/kernel/random/boot_id") else { return String::new() };
    BOOT_ID.get_or_init(|| text.trim().to_owned()).clone()
}

pub(super) fn boot_id_seen_by(pid: u32) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/root/proc/sys/kernel/random/boot_id")).ok()?;
    Some(text.trim().to_owned())
}

/// The TCP addresses on which `processes` listen.
pub(super) fn listening(processes: &[Stat]) -> Vec<SocketAddr> {
    let open: Vec<PathBuf> = processes.iter().flat_map(Stat::open_files).collect();
    let tables: String =
        ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(fs::read_to_string).collect();
    tables.lines().filter_map(|line| listener(line, &open)).collect()
}

fn listener(line: &str, open: &[PathBuf]) -> Option<SocketAddr> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, TCP_LISTEN, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    if !open.contains(&PathBuf::from(format!("socket:[{inode}]"))) {
        return None;
    }

    // The address is printed as 32-bit words in the machine's byte order.
    let (words, port) = local.split_once(':')?;
    let mut octets: Vec<u8> = Vec::new();
    for start in (0..words.len()).step_by(8) {
        octets.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&octets[..]).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_is_found_only_for_its_process() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own = Stat::of(std::process::id()).unwrap();

        assert!(listening(&[own]).contains(&socket.local_addr().unwrap()));
        assert!(listening(&[]).is_empty());
    }
}
