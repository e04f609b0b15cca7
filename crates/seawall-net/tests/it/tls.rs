mod openssl_made;

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::ProducesTickets;
use rustls::{ClientConfig, HandshakeKind};
use seawall_net::tls::{
    ACME_ALPN, Certificate, Certificates, ClientAuth, ClientOptions, ServerOptions, TicketKeys,
    client_config, server_config, subject,
};
use seawall_testkit::clock::TestClock;
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::HANG;

fn issue(ca: &Authority, names: &[&str]) -> Certificate {
    let issued = ca.issue(names);
    Certificate::load(&issued.cert, &issued.key).unwrap()
}

fn serving(list: Vec<Certificate>) -> ServerOptions {
    let certificates = Arc::new(Certificates::default());
    certificates.replace(list);
    ServerOptions {
        certificates,
        tickets: TicketKeys::random(TestClock::new()),
        client_auth: None,
        alpn: vec![],
    }
}

fn trusting(ca: &Authority) -> ClientOptions {
    ClientOptions { ca_file: Some(ca.ca_file().into()), ..ClientOptions::default() }
}

fn openssl(dir: &Path, arguments: &str) {
    let output = needs::command("openssl").current_dir(dir).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
}

/// Returns the server's subject and whether the session was resumed, or `None` if either side refused.
async fn connect(server: &ServerOptions, client: &Arc<ClientConfig>, name: &str) -> Option<(String, bool)> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let accept = async {
        let mut stream = TlsAcceptor::from(server_config(server).unwrap()).accept(far).await.ok()?;
        stream.write_all(b"x").await.ok().map(|()| stream)
    };
    let connect = async {
        let name = name.to_owned().try_into().unwrap();
        let mut stream = TlsConnector::from(client.clone()).connect(name, near).await.ok()?;
        stream.read_u8().await.ok()?;
        let session = stream.get_ref().1;
        let resumed = session.handshake_kind() == Some(HandshakeKind::Resumed);
        Some((subject(&session.peer_certificates()?[0])?, resumed))
    };
    timeout(HANG, async { tokio::join!(accept, connect).1 }).await.unwrap()
}

/// Returns what `openssl s_client` prints about one connection.
async fn s_client(server: &ServerOptions, dir: &Path, arguments: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let arguments = format!("s_client -ign_eof -connect {} {arguments}", listener.local_addr().unwrap());
    let mut command = tokio::process::Command::from(needs::command("openssl"));
    command.current_dir(dir).args(arguments.split(' ')).stdin(Stdio::null()).kill_on_drop(true);
    let accept = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = TlsAcceptor::from(server_config(server).unwrap()).accept(stream).await.unwrap();
        stream.shutdown().await.unwrap();
        let _ = stream.read_u8().await;
    };
    let output = timeout(HANG, async { tokio::join!(accept, command.output()).1 }).await.unwrap().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn server_name_selects_exact_then_wildcard_then_first() {
    let ca = Authority::new();
    let server = serving(["first.test", "*.b.test", "X.b.test"].map(|name| issue(&ca, &[name])).into());
    let client =
        || client_config(&ClientOptions { insecure_skip_verify: true, ..Default::default() }).unwrap();
    for (name, expected) in [
        ("x.B.test", "CN=X.b.test"),
        ("y.b.test", "CN=*.b.test"),
        ("z.y.b.test", "CN=first.test"),
        ("b.test", "CN=first.test"),
        ("127.0.0.1", "CN=first.test"),
    ] {
        assert_eq!(connect(&server, &client(), name).await.unwrap().0, expected);
    }
    server.certificates.replace(vec![issue(&ca, &["a,O=b\r\n"])]);
    assert_eq!(connect(&server, &client(), "x.b.test").await.unwrap().0, r"CN=a\,O=b\0D\0A");
}

#[tokio::test]
async fn certificates_are_verified_and_tickets_stay_within_their_client_auth() {
    let (ca, other) = (Authority::new(), Authority::new());
    let open = serving(vec![issue(&ca, &["a.test"])]);
    let with_auth = |ca: &Authority, required| ServerOptions {
        client_auth: Some(ClientAuth { ca_file: ca.ca_file().into(), required }),
        ..open.clone()
    };
    let alice = ca.issue(&["alice"]);
    let known = ClientOptions { identity: Some((alice.cert, alice.key)), ..trusting(&ca) };
    let [anonymous, known, distrustful] =
        [trusting(&ca), known, trusting(&other)].map(|o| client_config(&o).unwrap());
    let steps = [
        (open.clone(), &distrustful, None),
        (open.clone(), &anonymous, Some(false)),
        (open.clone(), &anonymous, Some(true)),
        (with_auth(&ca, false), &anonymous, Some(false)),
        (with_auth(&ca, true), &anonymous, None),
        (with_auth(&ca, true), &known, Some(false)),
        (with_auth(&ca, true), &known, Some(true)),
        (with_auth(&other, true), &known, None),
    ];
    for (step, (server, client, resumed)) in steps.into_iter().enumerate() {
        assert_eq!(connect(&server, client, "a.test").await.map(|seen| seen.1), resumed, "step {step}");
    }
}

#[tokio::test]
async fn openssl_resumes_on_another_node_with_the_same_key_file() {
    needs!(OPENSSL);
    let (ca, dir) = (Authority::new(), tempfile::tempdir().unwrap());
    let dir = dir.path();
    openssl(dir, "rand -out secret 80");
    let node = || ServerOptions {
        tickets: TicketKeys::load(&dir.join("secret"), TestClock::new()).unwrap(),
        ..serving(vec![issue(&ca, &["a.test", "127.0.0.1"])])
    };
    for version in ["-tls1_2", "-tls1_3"] {
        let trust = format!(
            "-x509_strict -verify_return_error -verify_ip 127.0.0.1 -CAfile {}",
            ca.ca_file().display()
        );
        let first = s_client(&node(), dir, &format!("{version} {trust} -sess_out session")).await;
        assert!(first.contains("New, TLS") && first.replace('_', "").contains("AES128"), "{first}");
        let second = s_client(&node(), dir, &format!("{version} -sess_in session")).await;
        assert!(second.contains("Reused, TLS"), "{second}");
    }
}

#[test]
fn tickets_survive_rotation_and_skew_and_expire_after_an_hour() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), TestClock::new());
    let load = |text: &str| {
        std::fs::write(dir.path().join("secret"), text).unwrap();
        TicketKeys::load(&dir.path().join("secret"), clock.clone())
    };
    let (old, new) = ("o".repeat(32), "n".repeat(32));
    let ticket = load(&old).unwrap().encrypt(b"session").unwrap();
    let rotated = load(&format!("# keys\n{new}\r\n{old}\n")).unwrap();
    assert!(load(&new).unwrap().decrypt(&ticket).is_none());
    assert!(load(&new).unwrap().decrypt(&rotated.encrypt(b"session").unwrap()).is_some());
    for at in 0..ticket.len() {
        let mut changed = ticket.clone();
        changed[at] ^= 1;
        assert!(rotated.decrypt(&changed).is_none() && rotated.decrypt(&ticket[..at]).is_none());
    }
    clock.rewind_wall(Duration::from_secs(600));
    for (seconds, valid) in [(0, false), (570, true), (3500, true), (300, false)] {
        clock.advance_wall(Duration::from_secs(seconds));
        assert_eq!(rotated.decrypt(&ticket).as_deref(), valid.then_some(&b"session"[..]), "{seconds}");
    }
    for text in ["", "short"] {
        assert!(load(text).unwrap_err().to_string().contains("at least 32 bytes"));
    }
}

#[tokio::test]
async fn every_key_format_loads_and_is_chosen_by_signature_scheme() {
    needs!(OPENSSL);
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut list = Vec::new();
    for (name, generate) in [
        ("sec1", "ecparam -genkey -name prime256v1 -out key"),
        ("pkcs1", "genrsa -traditional -out key 2048"),
        ("pkcs8", "pkey -in pkcs1 -out key"),
        ("ed25519", "genpkey -algorithm ed25519 -out key"),
    ] {
        openssl(dir, generate);
        openssl(
            dir,
            &format!(
                "req -x509 -key key -days 2 -subj /CN={name} -addext subjectAltName=DNS:A.test -out crt"
            ),
        );
        let combined = ["crt", "key"].map(|file| std::fs::read(dir.join(file)).unwrap()).concat();
        std::fs::write(dir.join(name), combined).unwrap();
        let certificate = Certificate::load(&dir.join(name), &dir.join(name)).unwrap();
        assert_eq!(certificate.names(), ["a.test"]);
        assert_eq!((certificate.not_after().0 - certificate.not_before().0) / 3_600_000, 48);
        list.push(certificate);
    }
    let server = serving(list);
    for (scheme, expected) in
        [("ECDSA+SHA256", "sec1"), ("rsa_pss_rsae_sha256", "pkcs1"), ("ed25519", "ed25519")]
    {
        let output = s_client(&server, dir, &format!("-servername a.test -sigalgs {scheme}")).await;
        assert!(output.replace(' ', "").contains(&format!("subject=CN={expected}")), "{output}");
    }
    openssl(dir, "pkey -in sec1 -aes128 -passout pass:test -out locked");
    openssl(dir, "ec -in sec1 -aes128 -passout pass:test -out legacy");
    for (chain, key, expected) in [
        ("crt", "missing", "missing: cannot read"),
        ("key", "key", "key: no certificate"),
        ("crt", "crt", "crt: no private key"),
        ("crt", "sec1", "sec1: the private key does not match"),
        ("sec1", "locked", "locked: the private key is encrypted"),
        ("legacy", "legacy", "legacy: the private key is encrypted"),
    ] {
        let error = Certificate::load(&dir.join(chain), &dir.join(key)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn challenge_is_served_only_to_acme_validation() {
    needs!(OPENSSL);
    let (ca, dir) = (Authority::new(), tempfile::tempdir().unwrap());
    let dir = dir.path();
    let extension = format!("1.3.6.1.5.5.7.1.31=critical,DER:0420{}", "00".repeat(32));
    openssl(
        dir,
        &format!("req -x509 -newkey ed25519 -nodes -keyout key -out crt -subj /CN=acme -addext {extension}"),
    );
    let server = ServerOptions {
        alpn: vec![b"h2".into(), ACME_ALPN.into()],
        ..serving(vec![issue(&ca, &["a.test"])])
    };
    server
        .certificates
        .set_challenge("A.test", Some(Certificate::load(&dir.join("crt"), &dir.join("key")).unwrap()));
    for (alpn, expected) in [("acme-tls/1", "acme"), ("acme-tls/1,h2", "a.test"), ("h2", "a.test")] {
        let output = s_client(&server, dir, &format!("-servername a.test -alpn {alpn}")).await;
        assert!(output.replace(' ', "").contains(&format!("subject=CN={expected}")), "{output}");
    }
    server.certificates.set_challenge("a.test", None);
    let validator =
        ClientOptions { alpn: vec![ACME_ALPN.into()], insecure_skip_verify: true, ..Default::default() };
    assert_eq!(connect(&server, &client_config(&validator).unwrap(), "a.test").await, None);
}

#[tokio::test]
async fn client_that_also_lists_p384_gets_x25519_in_one_round_trip() {
    let ca = Authority::new();
    let server = server_config(&serving(vec![issue(&ca, &["a.test"])])).unwrap();
    let (client, (near, far)) = (client_config(&trusting(&ca)).unwrap(), tokio::io::duplex(1 << 16));
    let connect = TlsConnector::from(client).connect("a.test".try_into().unwrap(), near);
    let (_accepted, stream) = tokio::join!(TlsAcceptor::from(server).accept(far), connect);
    let session = stream.unwrap().into_inner().1;
    let group = session.negotiated_key_exchange_group().unwrap().name();
    assert_eq!((group, session.handshake_kind()), (rustls::NamedGroup::X25519, Some(HandshakeKind::Full)));
}

#[tokio::test]
async fn openssl_gets_its_first_group_without_a_hello_retry() {
    needs!(OPENSSL);
    let (ca, dir) = (Authority::new(), tempfile::tempdir().unwrap());
    let server = serving(vec![issue(&ca, &["a.test"])]);
    for (arguments, expected, hellos) in [
        ("-tls1_3 -groups P-384", "secp384r1", 1),
        // The default order depends on the build.
        ("-tls1_3", "bits", 1),
        ("-tls1_3 -groups X25519:P-256:P-384", "X25519", 1),
        ("-tls1_3 -groups P-384:X25519", "secp384r1", 1),
        ("-tls1_3 -groups P-256:P-384", "prime256v1", 1),
        ("-tls1_3 -groups P-521:P-384", "secp384r1", 2),
        ("-tls1_3 -groups P-521:X25519:P-384", "X25519", 2),
        ("-tls1_2 -groups X25519:P-256:P-384", "X25519", 1),
        // In TLS 1.2 the list must also have the certificate's curve.
        ("-tls1_2 -groups P-384:P-256", "secp384r1", 1),
    ] {
        let output = s_client(&server, dir.path(), &format!("-msg {arguments}")).await;
        let key = output.lines().find(|line| line.contains("Temp Key:")).unwrap_or_default();
        assert!(key.contains(expected), "{arguments}: {output}");
        assert_eq!(output.matches(", ClientHello").count(), hellos, "{arguments}: {output}");
    }
}
