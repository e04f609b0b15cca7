//! Socket groups, their release, and the hand-over to a successor. A second `Listeners` stands for a second
//! process: the kernel treats both alike.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use seawall_net::host::Fault;
use seawall_net::listeners::Purpose::{Api, Proxy, Sealed};
use seawall_net::listeners::{Exposure, Listeners, check_exposure};
use socket2::SockRef;

/// Enough that each of three sockets gets one, except once in 10^10 runs.
const CLIENTS: usize = 60;

fn process() -> Listeners {
    Listeners::new(Exposure::default())
}

fn any_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn wait_for<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(value) = attempt() {
            return value;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("timed out");
}

fn connect(addr: SocketAddr) -> Vec<TcpStream> {
    (0..CLIENTS).map(|_| TcpStream::connect(addr).unwrap()).collect()
}

/// Accepts all `CLIENTS` and checks that every socket got some.
fn accept_all(sockets: &[TcpListener]) {
    let mut accepted = vec![0; sockets.len()];
    wait_for(|| {
        for (socket, count) in sockets.iter().zip(&mut accepted) {
            *count += socket.incoming().map_while(Result::ok).count();
        }
        (accepted.iter().sum::<usize>() == CLIENTS).then_some(())
    });
    assert!(!accepted.contains(&0), "{accepted:?}");
}

fn hand_over(predecessor: &Listeners) -> (Listeners, usize) {
    let (mut sender, mut receiver) = UnixStream::pair().unwrap();
    let successor = process();
    predecessor.send_to(&sender).unwrap();
    sender.write_all(b"next").unwrap();
    let count = successor.inherit_from(&receiver).unwrap();
    let mut next = [0; 4];
    receiver.read_exact(&mut next).unwrap();
    assert_eq!((&next, receiver.read_timeout().unwrap()), (b"next", None));
    (successor, count)
}

#[test]
fn groups_spread_clients_over_all_sockets() {
    let tcp = process().tcp_group("web", any_port(), Proxy, 3).unwrap();
    let _clients = connect(tcp.addr);
    assert_eq!(tcp.sockets.len(), 3);
    accept_all(&tcp.sockets);

    let udp = process().udp_group("dns", any_port(), Proxy, 3).unwrap();
    for _ in 0..CLIENTS {
        UdpSocket::bind(any_port()).unwrap().send_to(b"x", udp.addr).unwrap();
    }
    for socket in &udp.sockets {
        wait_for(|| socket.recv(&mut [0]).ok());
    }
}

#[test]
fn accepted_sockets_inherit_nodelay_and_keepalive() {
    let group = process().tcp_group("web", any_port(), Proxy, 2).unwrap();
    let _clients = connect(group.addr);
    for listener in &group.sockets {
        let (stream, _) = wait_for(|| listener.accept().ok());
        let socket = SockRef::from(&stream);
        assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(60));
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(10));
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 3);
    }
}

#[test]
fn second_process_cannot_join_a_group() {
    let tcp = process().tcp_group("web", any_port(), Proxy, 2).unwrap();
    let udp = process().udp_group("dns", any_port(), Proxy, 2).unwrap();
    for (addr, error) in [
        (tcp.addr, process().tcp_group("a[2].listen", tcp.addr, Proxy, 2).unwrap_err()),
        (udp.addr, process().udp_group("a[2].listen", udp.addr, Proxy, 2).unwrap_err()),
    ] {
        assert_eq!(
            Fault::from(error).to_string(),
            format!("a[2].listen: {addr} is taken by another process; stop it, or choose another address")
        );
    }
}

#[tokio::test]
async fn group_cannot_take_the_address_of_a_plain_socket() {
    let listeners = process();
    let api = listeners.tcp("api", any_port(), Api).unwrap();
    let error = listeners.tcp_group("web", api.addr, Proxy, 2).unwrap_err().to_string();
    assert!(error.contains("another listener of this process"), "{error}");
}

#[test]
fn bind_at_start_waits_for_the_predecessor_and_restart_keeps_the_queue() {
    let predecessor = TcpListener::bind(any_port()).unwrap();
    let addr = predecessor.local_addr().unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(50));
        drop(predecessor);
    });
    let listeners = process();
    drop(listeners.tcp_group("listener[0]", addr, Proxy, 3).unwrap());
    let _clients = connect(addr);
    let again = listeners.tcp_group("listener[1]", addr, Proxy, 1).unwrap();
    assert_eq!(again.sockets.len(), 3);
    accept_all(&again.sockets);
}

#[test]
fn name_identifies_a_group_on_port_zero() {
    let listeners = process();
    let addr = |name| listeners.tcp_group(name, any_port(), Proxy, 1).unwrap().addr;
    assert_eq!(addr("a"), addr("a"));
    assert_ne!(addr("a"), addr("b"));
}

#[test]
fn ipv6_wildcard_binds_beside_ipv4_wildcard() {
    if TcpListener::bind("[::1]:0").is_err() {
        return;
    }
    let listeners = process();
    let v4 = listeners.tcp_group("v4", "0.0.0.0:0".parse().unwrap(), Sealed, 2).unwrap();
    listeners.tcp_group("v6", SocketAddr::from(([0u16; 8], v4.addr.port())), Sealed, 2).unwrap();
}

#[tokio::test]
async fn release_frees_the_port() {
    let listeners = process();
    let plain = listeners.tcp("api", any_port(), Api).unwrap().addr;
    let tcp = listeners.tcp_group("web", any_port(), Proxy, 2).unwrap().addr;
    let udp = listeners.udp_group("dns", any_port(), Proxy, 2).unwrap().addr;
    for addr in [plain, tcp] {
        listeners.release_udp(addr);
        assert!(TcpListener::bind(addr).is_err());
        listeners.release_tcp(addr);
        wait_for(|| TcpListener::bind(addr).ok());
    }
    listeners.release_udp(udp);
    wait_for(|| UdpSocket::bind(udp).ok());
}

#[tokio::test]
async fn exposure_check_agrees_with_every_bind() {
    for addr in [any_port(), "0.0.0.0:0".parse().unwrap()] {
        for purpose in [Api, Proxy, Sealed] {
            for (insecure, has_tokens) in [(false, false), (false, true), (true, false), (true, true)] {
                let tokens = has_tokens.then(|| "s3cret".to_owned()).into_iter().collect();
                let listeners = Listeners::new(Exposure { insecure, tokens });
                let expected = check_exposure(insecure, has_tokens, "key", addr, purpose).err();
                assert_eq!(listeners.tcp("key", addr, purpose).err().map(|e| e.to_string()), expected);
                let tcp = listeners.tcp_group("key", addr, purpose, 1).err();
                let udp = listeners.udp_group("key", addr, purpose, 1).err();
                assert_eq!([tcp, udp].map(|e| e.map(|e| e.to_string())), [expected.clone(), expected]);
            }
        }
    }
}

#[tokio::test]
async fn successor_receives_what_was_queued_before_the_hand_over() {
    let predecessor = process();
    let api = predecessor.tcp("api", any_port(), Api).unwrap().addr;
    let web = predecessor.tcp_group("web", any_port(), Proxy, 3).unwrap().addr;
    let dns = predecessor.udp_group("dns", any_port(), Proxy, 2).unwrap().addr;
    let _clients = (TcpStream::connect(api).unwrap(), connect(web));
    UdpSocket::bind(any_port()).unwrap().send_to(b"x", dns).unwrap();

    let (successor, count) = hand_over(&predecessor);
    drop(predecessor);
    assert_eq!(count, 6);
    let bound = successor.tcp("api", any_port(), Api).unwrap();
    assert_eq!(bound.addr, api);
    bound.listener.accept().await.unwrap();
    accept_all(&successor.tcp_group("renamed", web, Proxy, 2).unwrap().sockets);
    let udp = successor.udp_group("dns", any_port(), Proxy, 2).unwrap();

    wait_for(|| udp.sockets.iter().find_map(|socket| socket.recv(&mut [0]).ok()));
}

#[tokio::test]
async fn inherited_plain_socket_grows_into_a_group() {
    let predecessor = process();
    let addr = predecessor.tcp("web", any_port(), Proxy).unwrap().addr;
    let group = hand_over(&predecessor).0.tcp_group("web", addr, Proxy, 3).unwrap();
    let _clients = connect(addr);
    assert_eq!(group.sockets.len(), 3);
    accept_all(&group.sockets);
}

#[test]
fn hand_over_spans_several_messages() {
    let predecessor = process();
    predecessor.udp_group("dns", any_port(), Proxy, 260).unwrap();
    assert_eq!(hand_over(&predecessor).1, 260);
}

#[test]
fn unclaimed_and_forbidden_sockets_are_closed() {
    let anywhere = "0.0.0.0:0".parse().unwrap();
    let predecessor = Listeners::new(Exposure { insecure: true, ..Exposure::default() });
    let [kept, removed, exposed] = [("kept", any_port()), ("removed", any_port()), ("exposed", anywhere)]
        .map(|(name, addr)| predecessor.tcp_group(name, addr, Proxy, 2).unwrap().addr);
    let (successor, _) = hand_over(&predecessor);
    drop(predecessor);
    successor.tcp_group("kept", any_port(), Proxy, 2).unwrap();
    successor.tcp_group("exposed", anywhere, Proxy, 2).unwrap_err();
    successor.close_unclaimed();
    TcpStream::connect(kept).unwrap();
    for addr in [removed, exposed] {
        wait_for(|| TcpListener::bind(addr).ok());
    }
}

#[test]
fn malformed_hand_over_is_refused() {
    let message = |version: u32, description: &str, rest: &[u8]| {
        let length = (description.len() as u32).to_be_bytes();
        [b"SWLS".as_slice(), &version.to_be_bytes(), &length, description.as_bytes(), rest].concat()
    };
    let one = r#"[{"protocol":"tcp","name":"web","addr":"127.0.0.1:0","sockets":1}]"#;
    for (bytes, expected) in [
        (b"GET / HTTP/1.1\r\n".to_vec(), "not seawall"),
        (b"SWLS\0\0\0\x01\xff\xff\xff\xff".to_vec(), "the limit is"),
        (message(2, "[]", b""), "version 2"),
        (message(1, "{", b""), "invalid socket hand-over"),
        (message(1, one, b""), "closed the stream"),
        (message(1, one, b"\0"), "no descriptors"),
        (message(1, &one.replace(":1}", ":0}"), b""), "web has no sockets"),
    ] {
        let (mut sender, receiver) = UnixStream::pair().unwrap();
        sender.write_all(&bytes).unwrap();
        sender.shutdown(Shutdown::Write).unwrap();
        let error = process().inherit_from(&receiver).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
