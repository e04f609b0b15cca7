//! A listener's TLS versions and server names, and the client certificate in a header.

use percent_encoding::percent_decode_str;
use seawall_balancer::Config;
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;

use super::site;
use super::tools::{curl, s_client, text};
use crate::backend::{Backend, Behavior};
use crate::fixture::Fixture;

#[test]
fn listener_refuses_other_versions_and_unknown_server_names() {
    needs!(OPENSSL);
    let ca = Authority::new();
    let certificate = ca.issue(&["a.test", "*.b.test"]);
    let backend = Backend::start(Behavior::Respond);
    let clients =
        ["-tls1_2 -servername a.test", "-tls1_3 -servername x.b.test", "-servername c.test", "-noservername"];

    for (keys, expected) in [
        ("", [true, true, true, true]),
        ("tls_versions = ['1.3']", [false, true, true, true]),
        ("tls_versions = ['1.2']", [true, false, true, true]),
        ("strict_sni = true", [true, true, false, false]),
    ] {
        let fixture = Fixture::from_toml(&site(backend.addr, &[&certificate], keys));
        let served = clients.map(|args| {
            let args: Vec<&str> = args.split(' ').collect();
            s_client(fixture.listener(0), &args).contains("HTTP/1.1 200")
        });
        assert_eq!(served, expected, "{keys}");
    }
}

#[test]
fn handshake_keys_that_cannot_apply_are_refused() {
    for (keys, expected) in [
        ("strict_sni = true", "strict_sni: needs protocol"),
        ("tls_versions = ['1.3']", "tls_versions: needs protocol"),
        ("protocol = 'https'\ntls_versions = []", "tls_versions: list"),
        ("protocol = 'https'\ntls_versions = ['1.1']", "expected `1.2` or `1.3`"),
    ] {
        let parsed =
            toml::from_str::<Config>(&format!("[[listener]]\nname = 'a'\nlisten = '127.0.0.1:0'\n{keys}"));
        let errors = parsed.map_or_else(|error| error.to_string(), |config| config.check().concat());
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn backend_gets_the_verified_certificate_and_never_the_clients_header() {
    needs!(CURL);
    let ca = Authority::new();
    let alice = ca.issue(&["alice"]);
    let backend = Backend::start(Behavior::Respond);
    let keys = format!("client_ca_file = {:?}\nclient_auth = 'optional'", ca.ca_file());
    let config = site(backend.addr, &[&ca.issue(&["a.test"])], &keys)
        .replace("host = '*'", "host = '*', request_headers.set.ssl-client-cert = '{client_cert}'");
    let fixture = Fixture::from_toml(&config);

    let identity = vec!["--cert", text(&alice.cert), "--key", text(&alice.key)];
    for (mut args, expected) in
        [(identity, std::fs::read_to_string(&alice.cert).unwrap()), (vec![], String::new())]
    {
        args.extend(["-H", "ssl-client-cert: claimed"]);
        curl(fixture.listener(0), ca.ca_file(), "a.test", "/", &args).unwrap();

        let head = backend.pop_request().head;
        let sent: String = head.lines().filter_map(|line| line.strip_prefix("ssl-client-cert:")).collect();
        assert_eq!(percent_decode_str(sent.trim()).decode_utf8_lossy(), expected);
    }
}
