//! The delay between hosts, without netem, which a kernel may lack.
//!
//! A host sends a frame for a distant peer to an alias of the peer's MAC address. The bridge passes it by VXLAN to a
//! UDP socket in a namespace of its own. Two threads hold it for the delay, restore the address and send it back, and
//! the bridge delivers it. Every protocol is delayed, including TCP's handshake, and no process needs another port.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::UdpSocket;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use seawall_policy::{Clock, Mono};

use super::RigError;
use super::namespace::Namespace;

const BRIDGE_END: &str = "192.168.0.1";
const RELAY_END: &str = "192.168.0.2";
const VXLAN_PORT: u16 = 4789;
/// Frames in flight, about 150 MB/s at 40 ms. Further ones are dropped, as by a router.
const QUEUE_MAX: usize = 4096;
/// Takes a burst while the receiving thread waits for a core.
const SOCKET_BUFFER_BYTES: usize = 8 << 20;
/// How soon the threads notice that the network is gone.
const STOP_INTERVAL: Duration = Duration::from_millis(200);

/// Offsets in a datagram, which begins with the VXLAN header. The fifth byte of a MAC address is 1 in an alias, and
/// the sixth is the number of the host.
const DESTINATION_ALIAS: usize = 8 + 4;
const SOURCE_ALIAS: usize = 8 + 6 + 4;
const IP_HEADER: usize = 8 + 14;

/// The delay by the numbers of the sending and the receiving host.
type Delays = Mutex<BTreeMap<(u8, u8), Duration>>;

/// Dropping the last clone ends the threads.
#[derive(Debug, Clone)]
pub(super) struct Wan {
    delays: Arc<Delays>,
    _namespace: Arc<Namespace>,
}

impl Wan {
    pub(super) fn start(bridge: &Namespace, clock: Arc<dyn Clock>) -> Result<Wan, RigError> {
        let delays = Arc::<Delays>::default();
        let namespace = Arc::new(Namespace::new()?);
        let peer = format!("name eth0 mtu 1600 netns {}", namespace.pid());
        bridge.ip(&format!("link add name relay up mtu 1600 type veth peer {peer}"))?;
        bridge.ip(&format!("address add {BRIDGE_END}/30 dev relay"))?;
        namespace.ip(&format!("address add {RELAY_END}/30 dev eth0"))?;
        namespace.ip("link set dev eth0 up")?;
        // Without the limit on segments, the socket would get frames of up to 64 KiB that it cannot send back.
        let vxlan = format!("type vxlan id 1 remote {RELAY_END} dstport {VXLAN_PORT} nolearning");
        bridge.ip(&format!("link add name wan up mtu 1500 gso_max_segs 1 master bridge0 {vxlan}"))?;
        super::wait_until("the link to the relay is up", || {
            Ok(bridge.ip("link show dev relay")?.contains("state UP")
                && namespace.ip("link show dev eth0")?.contains("state UP"))
        })?;

        let start = || -> io::Result<()> {
            let socket = UdpSocket::bind((RELAY_END, VXLAN_PORT))?;
            set_socket_recv_buffer_size_force(&socket, SOCKET_BUFFER_BYTES)?;
            socket.set_read_timeout(Some(STOP_INTERVAL))?;
            let (output, output_clock) = (socket.try_clone()?, clock.clone());
            let (queue, queued) = sync_channel(QUEUE_MAX);
            let delays = Arc::downgrade(&delays);
            thread::Builder::new().spawn(move || send(&output, &queued, output_clock.as_ref()))?;
            thread::Builder::new().spawn(move || receive(&socket, &queue, &delays, clock.as_ref()))?;
            Ok(())
        };
        namespace.run_inside(start)?.map_err(RigError::io("start the relay that delays packets"))?;
        Ok(Wan { delays, _namespace: namespace })
    }

    /// Returns the new delay from one host to another.
    pub(super) fn change_delay(&self, from: u8, to: u8, change: impl Fn(Duration) -> Duration) -> Duration {
        let mut delays = self.delays.lock();
        let delay = delays.entry((from, to)).or_default();
        *delay = change(*delay);
        *delay
    }
}

fn receive(
    socket: &UdpSocket,
    queue: &SyncSender<(Mono, Vec<u8>)>,
    delays: &Weak<Delays>,
    clock: &dyn Clock,
) {
    let mut buffer = [0; 2048];
    while let Some(delays) = delays.upgrade() {
        // The bridge also floods frames to this port that are not for an alias.
        if let Ok(length) = socket.recv(&mut buffer)
            && length > IP_HEADER
            && buffer[8..=DESTINATION_ALIAS] == [2, 0, 0, 0, 1]
        {
            let hosts = (buffer[SOURCE_ALIAS + 1], buffer[DESTINATION_ALIAS + 1]);
            let delay = delays.lock().get(&hosts).copied();
            drop(queue.try_send((clock.now() + delay.unwrap_or_default(), buffer[..length].to_vec())));
        }
    }
}

fn send(socket: &UdpSocket, queue: &Receiver<(Mono, Vec<u8>)>, clock: &dyn Clock) {
    // Ordered by the time at which they are due, so that a slow link does not hold up a fast one.
    let mut waiting = VecDeque::<(Mono, Vec<u8>)>::new();
    loop {
        let pause = waiting.front().map_or(STOP_INTERVAL, |(due, _)| due.since(clock.now()));
        match queue.recv_timeout(pause) {
            Ok(frame) if waiting.len() < QUEUE_MAX => {
                waiting.insert(waiting.partition_point(|(due, _)| *due <= frame.0), frame);
            }
            Ok(_) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }

        let now = clock.now();
        let due_count = waiting.partition_point(|(due, _)| *due <= now);
        for (_, mut datagram) in waiting.drain(..due_count) {
            // With the sender's own address, the bridge would learn that the sender is behind this port.
            datagram[SOURCE_ALIAS] = 1;
            datagram[DESTINATION_ALIAS] = 0;
            complete_checksum(&mut datagram[IP_HEADER..]);
            drop(socket.send_to(&datagram, (BRIDGE_END, VXLAN_PORT)));
        }
    }
}

/// Fills in the TCP or UDP checksum of an IPv4 packet. The sender leaves it to the hardware, and a veth link has none.
fn complete_checksum(packet: &mut [u8]) -> Option<()> {
    let header: [u8; 20] = *packet.first_chunk()?;
    // The kernel computes the checksum itself before it fragments a packet.
    let is_fragment = u16::from_be_bytes([header[6], header[7]]) & 0x3fff != 0;
    let field = match (header[0] >> 4, is_fragment, header[9]) {
        (4, false, 6) => 16..18,
        (4, false, 17) => 6..8,
        _ => return None,
    };
    let segment = packet.get_mut(usize::from(header[0] & 0xf) * 4..)?;
    segment.get_mut(field.clone())?.fill(0);
    let mut sum = word_sum(&header[12..]) + u32::from(header[9]) + segment.len() as u32 + word_sum(segment);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    segment[field].copy_from_slice(&(!(sum as u16)).to_be_bytes());
    Some(())
}

/// The sum of big-endian 16-bit words. A slice pattern is several times faster than an iterator in a dev build.
fn word_sum(mut bytes: &[u8]) -> u32 {
    let mut sum = 0;
    while let [high, low, rest @ ..] = bytes {
        (sum, bytes) = (sum + ((*high as u32) << 8 | *low as u32), rest);
    }
    sum + bytes.first().map_or(0, |high| u32::from(*high) << 8)
}
