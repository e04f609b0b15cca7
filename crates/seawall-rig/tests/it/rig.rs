//! The multi-host rig: each fault as a peer sees it, names, the servers and the capture.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use seawall_policy::Clock;
use seawall_rig::fault::process::Process;
use seawall_rig::fault::{Stream, Toxic};
use seawall_rig::hosts::{Capture, Host, Network, Postgres, Processes, Redis, Region, Relay};
use seawall_testkit::clock::TestClock;
use seawall_testkit::hosts::{network, rig};
use seawall_testkit::needs;
use seawall_testkit::wait::{HANG, eventually_blocking};

const PORT: u16 = 7000;
/// How long a test listens for something that must not arrive. A slow machine cannot make it arrive.
const QUIET: Duration = Duration::from_millis(500);

fn address(host: &Host) -> SocketAddr {
    (host.ip(), PORT).into()
}

/// Starts a plain Redis as a child of a shell, so that a fault must reach more than the started process.
fn server(host: &Host) -> (Process, TcpStream) {
    let script =
        format!("setpriv --pdeathsig KILL redis-server --port {PORT} --save '' --protected-mode no & wait");
    let process = host.start("server", "sh", &["-c", &script]).unwrap();
    eventually_blocking("the server listens", || {
        host.enter(|| TcpStream::connect(address(host)).is_ok()).unwrap()
    });
    (process, connect(host, address(host)))
}

fn connect(from: &Host, to: SocketAddr) -> TcpStream {
    from.enter(|| TcpStream::connect(to)).unwrap().unwrap()
}

fn read(stream: &mut TcpStream, timeout: Duration) -> Result<String, ErrorKind> {
    let mut bytes = [0; 64];
    stream.set_read_timeout(Some(timeout)).unwrap();
    let count = stream.read(&mut bytes).map_err(|error| error.kind())?;
    Ok(String::from_utf8_lossy(&bytes[..count]).into_owned())
}

fn ping(stream: &mut TcpStream, timeout: Duration) -> Result<String, ErrorKind> {
    stream.write_all(b"PING\r\n").unwrap();
    read(stream, timeout)
}

/// Checks which datagrams arrive: every host sends to every other, and only the pairs in `dropped` are lost.
pub(super) fn assert_dropped(hosts: &[Host], dropped: &[(&Host, &Host)]) {
    let bind = |host: &Host| host.enter(|| UdpSocket::bind((host.ip(), 0))).unwrap().unwrap();
    let mut silent = Vec::new();
    for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(move |to| (from, to))) {
        let (receiver, pair) = (bind(to), format!("{} to {}", from.name(), to.name()));
        bind(from).send_to(b"x", receiver.local_addr().unwrap()).expect("the sender gets no error");
        if dropped.iter().any(|(a, b)| (a.ip(), b.ip()) == (from.ip(), to.ip())) {
            silent.push((receiver, pair));
        } else {
            receiver.set_read_timeout(Some(HANG)).unwrap();
            receiver.recv(&mut [0]).expect(&pair);
        }
    }
    for (receiver, pair) in silent {
        receiver.set_read_timeout(Some(QUIET / 5)).unwrap();
        assert_eq!(
            receiver.recv(&mut [0]).map_err(|error| error.kind()),
            Err(ErrorKind::WouldBlock),
            "{pair}"
        );
    }
}

/// The standard output of a command that succeeds, or else its standard error.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
fn regions_are_delayed_and_fail_silently() {
    needs!(HOSTS);
    const DELAY: Duration = Duration::from_millis(40);
    let (network, hosts) = &rig(["east1", "east2", "west", "client"]);
    let ([east1, east2, west, client], clock) = (hosts, TestClock::new());
    let regions = [Region::new(&[east1, east2]), Region::new(&[west])];
    network.separate(&regions, DELAY, clock.clone()).unwrap();

    // The handshake is a round trip. The data spans many frames, and the last has an odd length.
    let listener = west.enter(|| TcpListener::bind(address(west))).unwrap().unwrap();
    let (sent, start) = ((0..100_001).map(|index| (index % 251) as u8).collect::<Vec<_>>(), clock.now());
    let mut stream = connect(east1, address(west));
    assert!(clock.now().since(start) >= 2 * DELAY);
    let (mut accepted, mut received) = (listener.accept().unwrap().0, vec![0; sent.len()]);
    accepted.set_read_timeout(Some(HANG)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| stream.write_all(&sent).unwrap());
        accepted.read_exact(&mut received).unwrap();
    });
    assert!(received == sent);

    network.isolate(&regions[0], &[&regions[1]]).unwrap();
    assert_dropped(hosts, &[(east1, west), (east2, west), (west, east1), (west, east2)]);
    network.heal().unwrap();
    regions[0].power_off().unwrap();
    drop(stream);
    assert_eq!(read(&mut accepted, QUIET), Err(ErrorKind::WouldBlock));
    regions[0].power_on().unwrap();
    assert_dropped(hosts, &[]);
    let start = clock.now();
    connect(east2, address(west));
    assert!(clock.now().since(start) >= 2 * DELAY, "the delay outlasts a boot");
    let twice = network.separate(&[Region::new(&[client])], DELAY, clock).unwrap_err();
    assert!(twice.to_string().contains("separated once"), "{twice}");
}

#[test]
fn kill_closes_connections_and_spares_other_hosts() {
    needs!(HOSTS, REDIS);
    let [client, victim] = &network(["client", "victim"]);
    let ((_spared, mut local), (mut process, _)) = (server(client), server(victim));
    let mut stream = connect(client, address(victim));
    assert_eq!(ping(&mut stream, HANG).unwrap(), "+PONG\r\n");
    victim.kill().unwrap();
    assert_eq!(read(&mut stream, HANG).unwrap(), "", "the end of the stream");
    eventually_blocking("the shell has exited", || process.check_alive().is_err());
    assert_eq!(ping(&mut local, HANG).unwrap(), "+PONG\r\n");
}

#[test]
fn power_loss_tells_no_peer_until_it_writes_after_the_boot() {
    needs!(HOSTS, REDIS);
    let [client, victim] = &network(["client", "victim"]);
    let (mut process, _) = server(victim);
    let mut stream = connect(client, address(victim));
    assert_eq!(ping(&mut stream, HANG).unwrap(), "+PONG\r\n");
    victim.power_off().unwrap();
    eventually_blocking("the shell has exited", || process.check_alive().is_err());
    assert_eq!(read(&mut stream, QUIET), Err(ErrorKind::WouldBlock));
    victim.power_on().unwrap();
    // The old network stack would retransmit its FIN within this time.
    assert_eq!(read(&mut stream, 4 * QUIET), Err(ErrorKind::WouldBlock));
    assert_eq!(ping(&mut stream, HANG), Err(ErrorKind::ConnectionReset));
    let _restarted = server(victim);
    assert_eq!(ping(&mut connect(client, address(victim)), HANG).unwrap(), "+PONG\r\n");
}

#[test]
fn paused_host_accepts_connections_and_responds_after_resuming() {
    needs!(HOSTS, REDIS);
    let [client, victim] = &network(["client", "victim"]);
    let _server = server(victim);
    victim.pause().unwrap();
    let mut stream = connect(client, address(victim));
    assert_eq!(ping(&mut stream, QUIET), Err(ErrorKind::WouldBlock));
    victim.resume().unwrap();
    assert_eq!(read(&mut stream, HANG).unwrap(), "+PONG\r\n");
}

#[test]
fn command_under_runuser_exits_after_a_freeze() {
    needs!(HOSTS);
    let [host] = &network(["host"]);
    let running = host.dir().join("running");
    let script = r#"touch "$0"; while [ -e "$0" ]; do sleep 0.05; done"#;
    let args = ["-u", "root", "--", "sh", "-c", script, running.to_str().unwrap()];
    for _ in 0..10 {
        let mut process = host.start("job", "runuser", &args).unwrap();
        eventually_blocking("the command starts", || running.exists());

        host.freeze(Processes::All).unwrap();
        host.thaw(Processes::All).unwrap();
        fs::remove_file(&running).unwrap();
        eventually_blocking("the command exits", || process.check_alive().is_err());
    }
}

#[test]
fn partition_and_cut_drop_only_their_packets_until_healed() {
    needs!(HOSTS);
    let (network, [a, b, c, _]) = &rig(["a", "b", "c", "bystander"]);
    network.partition(&[a], &[b, c]).unwrap();
    a.power_off().unwrap();
    a.power_on().unwrap();
    assert_dropped(network.hosts(), &[(a, b), (b, a), (a, c), (c, a)]);
    network.heal().unwrap();
    network.cut(&[a, b], &[c]).unwrap();
    assert_dropped(network.hosts(), &[(a, c), (b, c)]);
    network.heal().unwrap();
    assert_dropped(network.hosts(), &[]);
    assert_eq!(network.cut(&[a], &[a]).unwrap_err().to_string(), "a cannot be on both sides of a cut");
}

#[test]
fn relay_delays_traffic_between_hosts() {
    needs!(HOSTS, REDIS);
    let [client, host] = &network(["client", "server"]);
    let _server = server(host);
    let relay = Relay::start(host, PORT + 1, address(host), 1, TestClock::new()).unwrap();
    let mut stream = connect(client, relay.proxy().address());
    assert_eq!(ping(&mut stream, HANG).unwrap(), "+PONG\r\n");
    relay.proxy().set(Stream::Down, Toxic::Latency { delay: 10 * HANG, jitter: Duration::ZERO });
    assert_eq!(ping(&mut connect(client, relay.proxy().address()), QUIET), Err(ErrorKind::WouldBlock));
    relay.proxy().clear_all();
    assert_eq!(ping(&mut connect(client, relay.proxy().address()), HANG).unwrap(), "+PONG\r\n");
}

#[test]
fn names_resolve_on_hosts_and_the_machine_is_unchanged() {
    needs!(HOSTS);
    let machine = || (fs::read("/etc/hosts").unwrap(), fs::read_link("/proc/thread-self/ns/net").unwrap());
    let before = machine();
    let (network, [a, b]) = &rig(["a", "b"]);
    network.add_name("links.seawall.test", b).unwrap();
    for name in ["b", "links.seawall.test"] {
        let entry = run(a.command("getent").args(["hosts", name])).unwrap();
        assert!(entry.starts_with("10.0.0.2 "), "{entry}");
    }
    assert_eq!(run(a.command("ip").args(["route", "show", "default"])).unwrap(), "");
    assert_eq!(run(a.command("pwd").arg("-P").current_dir(b.dir())).unwrap(), b.dir().to_str().unwrap());
    assert_ne!(a.enter(machine).unwrap().1, before.1);
    assert_eq!(machine(), before);
}

#[test]
fn invalid_names_are_refused() {
    for (names, message) in [
        (&[][..], "a network has 1 to 254 hosts, not 0"),
        (&["a", "a"], "two hosts are named \"a\""),
        (&["../a"], "\"../a\" is not a host name"),
    ] {
        assert_eq!(Network::create(names).unwrap_err().to_string(), message);
    }
}

#[test]
fn without_privilege_the_error_asks_for_root() {
    needs!(IPROUTE);
    const UNPRIVILEGED: &str = "SEAWALL_RIG_UNPRIVILEGED";
    if env::var_os(UNPRIVILEGED).is_some() || Network::create(&["a"]).is_err() {
        let error = Network::create(&["a"]).unwrap_err().to_string();
        return assert!(error.starts_with("the multi-host rig needs root"), "{error}");
    }
    let mut test = Command::new("setpriv");
    test.args(["--bounding-set=-all", "--inh-caps=-all"]).arg(env::current_exe().unwrap());
    test.args(["--exact", std::thread::current().name().unwrap()]).env(UNPRIVILEGED, "1");
    assert!(run(&mut test).unwrap().contains("1 passed"));
}

#[test]
fn postgres_requires_tls_and_the_password_and_keeps_commits() {
    needs!(HOSTS, POSTGRES);
    let [client, db] = &network(["client", "db"]);
    let mut postgres = Postgres::create(db, &[]).unwrap();
    let psql = |url: &str, sql: &str| run(client.command("psql").args(["-XqAtw", "-c", sql, url]));
    let url = postgres.url();
    psql(&url, "CREATE TABLE t AS SELECT 7").unwrap();
    assert_eq!(psql(&url, "SHOW is_superuser").unwrap(), "off");
    assert!(psql(&url.replace("verify-full", "disable"), "SELECT").unwrap_err().contains("no encryption"));
    let error = psql(&url.replace(postgres.password(), "wrong"), "SELECT").unwrap_err();
    assert!(error.contains("password authentication failed"), "{error}");
    for stop in [Postgres::stop, Postgres::crash] {
        stop(&mut postgres).unwrap();
        assert!(psql(&url, "SELECT").unwrap_err().contains("refused"));
        postgres.start().unwrap();
        assert_eq!(psql(&url, "TABLE t").unwrap(), "7");
    }
    assert_eq!(postgres.psql("TABLE t").unwrap(), "7");
}

#[test]
fn capture_shows_plain_text_and_nothing_of_redis_over_tls() {
    needs!(HOSTS, REDIS, TCPDUMP);
    let (network, [client, db]) = &rig(["client", "db"]);
    let redis = Redis::create(db, &[]).unwrap();
    let capture = Capture::start(network).unwrap();
    let echo = |server: &[&str]| {
        let mut cli = client.command("redis-cli");
        run(cli.args(["--tls", "--cacert"]).arg(redis.ca_file()).args(server).args(["ECHO", "sent-over-tls"]))
    };
    assert_eq!(echo(&["-u", &redis.url()]).unwrap(), "sent-over-tls");
    assert!(echo(&["-h", "db"]).unwrap_or_else(|error| error).contains("NOAUTH"));
    let listener = db.enter(|| TcpListener::bind(address(db))).unwrap().unwrap();
    connect(client, address(db)).write_all(b"sent-in-clear").unwrap();
    assert_eq!(read(&mut listener.accept().unwrap().0, HANG).unwrap(), "sent-in-clear");

    let packets = capture.finish().unwrap();
    let holds = |text: &str| packets.windows(text.len()).any(|window| window == text.as_bytes());
    assert_eq!(["sent-in-clear", "sent-over-tls", redis.password()].map(holds), [true, false, false]);
}

#[test]
fn packet_loss_hits_both_directions_of_one_host() {
    needs!(HOSTS, NFTABLES);
    const SENT: usize = 100;
    let hosts = &network(["lossy", "b", "c"]);
    let [lossy, b, c] = hosts;
    lossy.lose_packets(100).unwrap();
    assert_dropped(hosts, &[(lossy, b), (lossy, c), (b, lossy), (c, lossy)]);

    lossy.lose_packets(50).unwrap();
    let [sender, receiver] =
        [lossy, b].map(|host| host.enter(|| UdpSocket::bind(address(host))).unwrap().unwrap());
    for _ in 0..SENT {
        sender.send_to(b"x", address(b)).unwrap();
    }
    receiver.set_read_timeout(Some(QUIET)).unwrap();
    let arrived = (0..SENT).take_while(|_| receiver.recv(&mut [0]).is_ok()).count();
    // Seven standard deviations.
    assert!((15..=85).contains(&arrived), "{arrived}");

    lossy.lose_packets(0).unwrap();
    assert_dropped(hosts, &[]);
    assert!(lossy.lose_packets(101).is_err());
}
