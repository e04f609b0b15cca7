//! Records the packets that cross the bridge, to check what an eavesdropper could read.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};

use super::host::spawn;
use super::program::TCPDUMP;
use super::{Host, Network, RigError, random_hex, wait_until};
use crate::fault::process::Process;

/// tcpdump's buffer in KiB: enough for it to be descheduled for seconds under a drill's load.
const BUFFER_KIB: &str = "65536";
/// SSH is encrypted, and copies binaries faster than tcpdump can write them down.
const FILTER: &str = "not tcp port 22";
const BROADCAST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 255);
const DISCARD_PORT: u16 = 9;

/// A running tcpdump. Traffic within a host does not cross the bridge.
#[derive(Debug)]
pub struct Capture {
    process: Process,
    file: PathBuf,
    hosts: Vec<Host>,
}

impl Capture {
    /// Records every packet that is sent after it returns, except those of SSH.
    pub fn start(network: &Network) -> Result<Capture, RigError> {
        let dir = network.bridge.dir.join(format!(".capture-{}", random_hex()?));
        let file = dir.join("bridge.pcap");
        let mut tcpdump = network.bridge.namespace.command(TCPDUMP.find()?);
        tcpdump.args(["-i", "bridge0", "-B", BUFFER_KIB, "-U", "-Z", "root", "-w"]).arg(&file).arg(FILTER);
        let process = spawn("tcpdump", &tcpdump, &dir)?;
        let mut capture = Capture { process, file, hosts: network.hosts().to_vec() };
        capture.flush()?;
        Ok(capture)
    }

    /// The pcap file, which lasts as long as the network's directory.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Stops, and returns the pcap file's contents with every packet that was sent before the call.
    ///
    /// # Errors
    /// Also if tcpdump missed packets, because a search of the rest would prove nothing.
    pub fn finish(mut self) -> Result<Vec<u8>, RigError> {
        self.flush()?;
        self.process.terminate()?;
        wait_until("tcpdump has exited", || Ok(self.process.check_alive().is_err()))?;
        let summary = fs::read_to_string(self.file.with_file_name("tcpdump.stderr")).unwrap_or_default();
        if !summary.contains("\n0 packets dropped by kernel") {
            return Err(RigError::io("capture every packet")(io::Error::other(summary)));
        }
        fs::read(&self.file).map_err(RigError::io("read the capture"))
    }

    /// Waits until a new marker is in the file, and with it every earlier packet. All hosts send it, because some
    /// may be silent.
    fn flush(&mut self) -> Result<(), RigError> {
        let marker = random_hex()?;
        let send = || {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.set_broadcast(true)?;
            socket.send_to(marker.as_bytes(), (BROADCAST, DISCARD_PORT))
        };
        // Each byte is searched once. A marker that spans two reads is missed, but another follows.
        let mut searched = fs::metadata(&self.file).map_or(0, |metadata| metadata.len() as usize);
        wait_until("tcpdump has written the packets", || {
            self.process.check_alive()?;
            for host in &self.hosts {
                host.enter(send)?.map_err(RigError::io("send a marker"))?;
            }
            let bytes = fs::read(&self.file).unwrap_or_default();
            let unseen = bytes.get(searched..).unwrap_or_default();
            searched = bytes.len();
            Ok(unseen.windows(marker.len()).any(|window| window == marker.as_bytes()))
        })
    }
}
