//! `protocol = "tls-passthrough"`.

use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection, RootCertStore};
use seawall_testkit::free_address;
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;

use super::*;

/// One record. An address as `name` leaves out the server name.
#[expect(deprecated, reason = "ring is the provider that the workspace builds")]
fn client_hello(name: &'static str) -> Vec<u8> {
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let mut hello = Vec::new();
    ClientConnection::new(Arc::new(config), name.try_into().unwrap()).unwrap().write_tls(&mut hello).unwrap();
    hello
}

fn records(message: &[u8], len: usize) -> Vec<u8> {
    message.chunks(len).flat_map(|part| [&[22, 3, 1, 0, part.len() as u8], part].concat()).collect()
}

#[test]
fn server_name_chooses_the_pool_however_the_hello_is_split() {
    let origins = [(); 4].map(|()| Origin::new());
    let sni = "sni = { 'A.example.org' = 'p1', '*.example.org' = 'p2', '*.eu.example.org' = 'p3' }";
    let pools = [1, 2, 3].map(|i| format!("[pool.p{i}]\nbackends = ['{}']\n", origins[i].addr));
    let fixture = Fixture::from_toml(&single("tls-passthrough", sni, &[origins[0].addr], &pools.concat()));
    for (name, expected) in [
        ("a.EXAMPLE.org", 1),
        ("b.example.org", 2),
        ("x.a.example.org", 2),
        ("a.eu.example.org", 3),
        ("example.org", 0),
        ("127.0.0.1", 0),
    ] {
        let whole = client_hello(name);
        for (hello, segment) in [(records(&whole[5..], 50), 7), (whole, usize::MAX)] {
            let mut client = connect(fixture.listener(0));
            hello.chunks(segment).for_each(|part| client.write_all(part).unwrap());
            let (index, mut backend) = accept_any(&origins.each_ref());
            assert_eq!(index, expected, "{name}");
            assert_receives(&mut backend, &hello);
            assert_relays(&mut backend, &mut client);
        }
    }
}

#[test]
fn bad_slow_oversized_and_unknown_hellos_are_closed() {
    let origin = Origin::new();
    let config =
        single("tls-passthrough", "", &[origin.addr], "").replace("pool = 'p'", "sni = { 'a.test' = 'p' }");
    let fixture = Fixture::from_toml(&config);
    let oversized = records(&[&[1, 0, 0xff, 0][..], &[0; 40_000]].concat(), 200);
    for input in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), oversized, client_hello("b.test")] {
        let mut client = connect(fixture.listener(0));
        drop(client.write_all(&input));
        assert_closed(&mut client);
    }
    wait_for_ends(&fixture, "BadClientHello", 2);
    wait_for_ends(&fixture, "NoRoute", 1);
    let fixture = Fixture::from_toml(&format!("head_timeout = '100ms'\n{config}"));
    let mut client = connect(fixture.listener(0));
    client.write_all(&client_hello("a.test")[..20]).unwrap();
    assert_closed(&mut client);
    assert!(origin.listener.accept().is_err());
}

#[test]
fn curl_verifies_the_certificate_of_nginx_which_learns_the_client_address() {
    needs!(CURL, NGINX);
    let (authority, addr) = (Authority::new(), free_address().unwrap());
    let issued = authority.issue(&["a.test"]);
    let (cert, key) = (&issued.cert, &issued.key);
    let server = format!(
        "server {{ listen {addr} ssl proxy_protocol; ssl_certificate {cert:?}; ssl_certificate_key {key:?};
         return 200 '$ssl_server_name $proxy_protocol_addr'; }}"
    );
    let _nginx = Peer::nginx(&server, addr);
    let config = single("tls-passthrough", "", &[addr], "proxy_protocol = 'v2'");
    let fixture = Fixture::from_toml(&config.replace("pool = 'p'", "sni = { 'a.test' = 'p' }"));
    let output = needs::command("curl")
        .args(["-sS", "--max-time", "20", "--noproxy", "*", "--interface", "127.0.0.9", "https://a.test/"])
        .args(["--connect-to", &format!("::{}", fixture.listener(0)), "--cacert"])
        .arg(authority.ca_file())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "a.test 127.0.0.9", "{output:?}");
}
