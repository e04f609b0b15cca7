//! What an authoritative server owes its clients.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use seawall_testkit::needs;
use seawall_testkit::wait::HANG;

use super::*;

const SOA: &str = "z.test. 60 IN SOA ns.z.test. hostmaster.z.test. 1 7200 1800 1209600 60";
const QUERY: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03www\x01z\x04test\0\0\x01\0\x01";

#[test]
fn dig_gets_authoritative_answers_over_udp_and_tcp() {
    needs!(DIG);
    let records = format!(
        "records = [
            {{ name = 'z.test', type = 'MX', value = '10 mail.other.test', ttl = '5m' }},
            {{ name = 'z.test', type = 'CAA', value = '0 issue \"ca.test\"' }},
            {{ name = 'z.test', type = 'TXT', value = 'say \"é\"; \\' }},
            {{ name = 'alias.z.test', type = 'CNAME', value = 'www.z.test.' }},
            {{ name = '_sip._tcp.z.test', type = 'SRV', value = '1 2 5060 sip.z.test' }},
            {{ name = 'own.app.z.test', type = 'AAAA', value = '2001:db8::9' }},
            {{ name = 'medium.z.test', type = 'TXT', value = '{}' }},
            {{ name = 'large.z.test', type = 'TXT', value = '{}' }},",
        "m".repeat(600),
        "l".repeat(1300)
    );
    let dns = Dns::start(|config| config.replace("records = [", &records));
    let nodata = ["NOERROR", "flags: qr aa;", "ANSWER: 0,", SOA];
    for (args, parts) in [
        ("wWw.Z.tEst", &["NOERROR", "flags: qr aa;", "wWw.Z.tEst. 30 IN A 192.0.2.1", "udp: 1232"][..]),
        ("www.z.test +tcp +recurse +dnssec", &["flags: qr aa rd;", "flags: do;", "IN A 192.0.2.1"]),
        ("www.z.test +noedns", &["ANSWER: 1, AUTHORITY: 0, ADDITIONAL: 0"]),
        ("a.b.app.z.test", &["a.b.app.z.test. 30 IN A 192.0.2.1"]),
        ("z.test SOA", &["z.test. 3600 IN SOA ns.z.test."]),
        ("z.test NS", &["IN NS ns.other.test.", "ADDITIONAL SECTION: ns.z.test. 3600 IN A 192.0.2.53"]),
        ("z.test MX", &["300 IN MX 10 mail.other.test."]),
        ("z.test CAA", &["IN CAA 0 issue \"ca.test\""]),
        ("z.test TXT", &[r#"IN TXT "say \"\195\169\"; \\""#]),
        ("_sip._tcp.z.test SRV", &["IN SRV 1 2 5060 sip.z.test."]),
        ("alias.z.test AAAA", &["IN CNAME www.z.test."]),
        ("www.z.test ANY", &["ANSWER: 1,", "IN HINFO \"RFC8482\" \"\""]),
        ("www.z.test AAAA", &nodata),
        ("_tcp.z.test", &nodata),
        ("own.app.z.test", &nodata),
        ("a.own.app.z.test", &["NXDOMAIN", "flags: qr aa;", SOA]),
        ("other.test", &["REFUSED", "flags: qr;"]),
        ("z.test TXT CH", &["REFUSED"]),
        ("z.test AXFR +comments", &["NOTIMP"]),
        ("z.test SOA +opcode=update", &["NOTIMP"]),
        ("z.test +header-only", &["FORMERR", "EDNS: version: 0"]),
        ("www.z.test +edns=1 +noednsnegotiation", &["BADVERS", "EDNS: version: 0", "ANSWER: 0,"]),
        ("www.z.test +ednsopt=100:ab +ednsflags=0x80", &["NOERROR", "flags:; udp: 1232 ;; QUESTION"]),
        ("medium.z.test TXT +ignore", &["flags: qr aa;", "mmm\" \"mmm"]),
        ("medium.z.test TXT +ignore +noedns", &["flags: qr aa tc;", "ANSWER: 0,"]),
        ("large.z.test TXT +ignore +bufsize=4096", &["flags: qr aa tc;", "udp: 1232"]),
        ("large.z.test TXT", &["retrying in TCP mode", "ANSWER: 1,"]),
    ] {
        dns.expect(args, parts);
    }
}

#[test]
fn idle_connections_do_not_lock_out_a_pipelining_client() {
    let dns = Dns::start(|config| config);
    let mut idle: Vec<TcpStream> = (0..256).map(|_| TcpStream::connect(dns.addr).unwrap()).collect();
    let (mut client, mut responses) = (TcpStream::connect(dns.addr).unwrap(), Vec::new());
    // The last message is too short for a header, which ends the connection.
    let framed = [&[0, QUERY.len() as u8], QUERY].concat();
    client.write_all(&[&framed.repeat(3)[..], b"\0\x01\0"].concat()).unwrap();
    client.read_to_end(&mut responses).unwrap();
    assert_eq!(responses.windows(4).filter(|bytes| *bytes == [192, 0, 2, 1]).count(), 3);
    // Well within the idle timeout.
    idle[0].set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
}

#[test]
fn limited_client_is_sent_to_tcp() {
    needs!(DIG);
    let limit = "[geodns]\nrate_limit = { responses_per_second = 1, slip = 1, exempt = [] }";
    let dns = Dns::start(|config| config.replace("[geodns]", limit));
    let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 512]);
    socket.connect(dns.addr).and_then(|()| socket.set_read_timeout(Some(HANG))).unwrap();
    // More than a batch, between packets that get no response.
    [QUERY, b"", b"junk"].repeat(20).iter().for_each(|packet| _ = socket.send(packet).unwrap());
    let is_truncated = |_: &u32| socket.recv(&mut response).map(|_| response[2] & 2 != 0).unwrap();
    let truncated = (0..20).filter(is_truncated).count();
    assert!((1..20).contains(&truncated), "{truncated}");
    let line = format!("geodns_rate_limited_total{{action=\"slip\"}} {truncated}\n");
    assert!(dns.fixture.metrics().contains(&line), "{}", dns.fixture.metrics());
    assert_eq!(dns.dig("www.z.test +short"), "192.0.2.1");
}
