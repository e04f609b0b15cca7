//! Certificates and keys as OpenSSL's commands write them.

use std::path::Path;
use std::sync::Arc;

use rustls::{ClientConfig, ServerConfig};
use seawall_net::tls::{
    Certificate, ClientAuth, ClientOptions, HandshakePolicy, ServerOptions, Version, backend_config,
    client_config, frontend_config, server_config,
};
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;
use tempfile::TempDir;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{connect, issue, openssl, s_client, serving};
use crate::HANG;

/// Every leaf has the key in `key`, and the common name `a.test`. All CAs have the same name.
const COMMANDS: &str = "\
ecparam -genkey -name prime256v1 -out key
ecparam -genkey -name prime256v1 -out ca.key
ecparam -genkey -name secp521r1 -out p521.key
req -x509 -key ca.key -subj /CN=ca -out ca
req -x509 -key key -subj /CN=ca -out other-ca
req -x509 -key p521.key -subj /CN=ca -out p521-ca
req -x509 -key ca.key -subj /CN=ca -addext nameConstraints=permitted;DNS:b.test -out limited-ca
x509 -in ca -addtrust serverAuth -out server-ca
x509 -in ca -addreject serverAuth -out client-ca
req -new -key key -subj /CN=a.test -out csr
x509 -req -in csr -CA ca -CAkey ca.key -out v1
x509 -req -in csr -CA ca -CAkey ca.key -sha1 -out sha1
req -x509 -key key -subj /CN=a.test -out self
req -x509 -key key -subj /CN=a.test -addext extendedKeyUsage=serverAuth -out self-server
req -x509 -key key -subj /CN=a.test -addext 1.2.3.4=critical,ASN1:NULL -out critical
req -x509 -key key -subj /CN=a.test -addext subjectAltName=DNS:b.test -out other-name
req -x509 -key key -subj /CN=a.test -CA ca -CAkey ca.key -out marked-ca
req -x509 -key key -subj /CN=a.test -CA ca -CAkey ca.key -addext nameConstraints=permitted;DNS:b.test -out limited
req -new -key key -subj /CN=a.test -addext basicConstraints=CA:FALSE -out csr3
x509 -req -in csr3 -copy_extensions copy -CA ca -CAkey ca.key -out v3
x509 -req -in csr3 -copy_extensions copy -CA ca -CAkey ca.key -sha512 -out sha512
x509 -req -in csr3 -copy_extensions copy -CA p521-ca -CAkey p521.key -out by-p521";

fn certificates() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for command in COMMANDS.lines() {
        openssl(dir.path(), command);
    }

    let key = rcgen::KeyPair::from_pem(&pkcs8(dir.path())).unwrap();
    let mut expired = rcgen::CertificateParams::new(["a.test".to_owned()]).unwrap();
    expired.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    std::fs::write(dir.path().join("expired"), expired.self_signed(&key).unwrap().pem()).unwrap();
    dir
}

fn pkcs8(dir: &Path) -> String {
    openssl(dir, "pkey -in key -out pkcs8");
    std::fs::read_to_string(dir.join("pkcs8")).unwrap()
}

fn load(dir: &Path, leaf: &str) -> Certificate {
    Certificate::load(&dir.join(leaf), &dir.join("key")).unwrap()
}

fn unverified() -> ClientOptions {
    ClientOptions { insecure_skip_verify: true, ..ClientOptions::default() }
}

/// Whether both sides have a configuration and finish the handshake.
async fn accepts(
    server: Option<Arc<ServerConfig>>,
    client: Option<Arc<ClientConfig>>,
    name: &'static str,
) -> bool {
    let Some((server, client)) = server.zip(client) else { return false };
    let (near, far) = tokio::io::duplex(1 << 16);
    let accept = TlsAcceptor::from(server).accept(far);
    let open = TlsConnector::from(client).connect(name.try_into().unwrap(), near);
    timeout(HANG, async { tokio::try_join!(accept, open).is_ok() }).await.unwrap()
}

#[tokio::test]
async fn proxy_accepts_only_what_the_ca_file_vouches_for() {
    needs!(OPENSSL);
    let temp = certificates();
    let dir = temp.path();

    for (leaf, ca, as_backend, as_client) in [
        ("v1", "ca", true, true),
        ("v3", "ca", true, true),
        ("marked-ca", "ca", true, true),
        ("sha512", "ca", true, true),
        ("by-p521", "p521-ca", true, true),
        ("self", "self", true, true),
        ("self-server", "self-server", true, false),
        ("other-name", "other-name", false, true),
        ("v1", "server-ca", true, false),
        ("v1", "client-ca", false, true),
        ("v3", "limited-ca", false, true),
        ("marked-ca", "limited-ca", false, false),
        ("v1", "other-ca", false, false),
        ("sha512", "other-ca", false, false),
        ("self", "ca", false, false),
        ("sha1", "ca", false, false),
        ("limited", "ca", false, false),
        ("critical", "critical", false, false),
        ("expired", "expired", false, false),
    ] {
        let open = serving(vec![load(dir, leaf)]);
        let client_auth = Some(ClientAuth { ca_file: dir.join(ca), required: true });
        let closed = ServerOptions { client_auth, ..open.clone() };
        let verifying = ClientOptions { ca_file: Some(dir.join(ca)), ..ClientOptions::default() };
        let identified = ClientOptions { identity: Some((dir.join(leaf), dir.join("key"))), ..unverified() };

        for version in [Version::Tls12, Version::Tls13] {
            let policy = HandshakePolicy { versions: Some(vec![version]), strict_sni: false };
            for (case, server, client, name, expected) in [
                ("backend", &open, &verifying, "a.test", as_backend),
                ("wrong name", &open, &verifying, "c.test", false),
                ("unverified", &open, &identified, "c.test", true),
                ("client", &closed, &identified, "a.test", as_client),
            ] {
                let found =
                    accepts(frontend_config(server, &policy).ok(), backend_config(client).ok(), name).await;
                assert_eq!(found, expected, "{case}: {leaf} under {ca}, {version:?}");
            }
        }

        // Connections between Seawall's processes keep the Web PKI rules.
        assert!(
            !accepts(server_config(&open).ok(), client_config(&verifying).ok(), "a.test").await,
            "{leaf}"
        );
        if leaf == "marked-ca" {
            assert!(!accepts(server_config(&closed).ok(), client_config(&identified).ok(), "a.test").await);
        }
    }
}

#[tokio::test]
async fn keys_without_a_public_part_serve_trusted_certificates() {
    needs!(OPENSSL);
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();

    for curve in ["prime256v1", "secp384r1", "secp521r1"] {
        openssl(dir, &format!("ecparam -genkey -name {curve} -out whole"));
        openssl(dir, "req -x509 -key whole -subj /CN=a.test -out plain");
        openssl(dir, "x509 -in plain -addtrust serverAuth -out trusted");
        openssl(dir, "ec -in whole -no_public -out key");
        Certificate::from_pem(&std::fs::read(dir.join("plain")).unwrap(), pkcs8(dir).as_bytes()).unwrap();

        let server = serving(vec![load(dir, "trusted")]);
        for version in ["-tls1_2", "-tls1_3"] {
            let report = s_client(&server, dir, &format!("{version} -CAfile plain")).await;
            assert!(report.contains("Verification: OK"), "{curve}: {report}");
        }
    }
}

#[tokio::test]
async fn common_name_is_served_unless_an_alternative_name_matches() {
    needs!(OPENSSL);
    let dir = tempfile::tempdir().unwrap();
    openssl(dir.path(), "ecparam -genkey -name prime256v1 -out key");
    openssl(dir.path(), "req -x509 -key key -subj /CN=X.a.test -out leaf");

    let ca = Authority::new();
    for (first, expected) in [("b.test", "CN=X.a.test"), ("*.a.test", "CN=*.a.test")] {
        let server = serving(vec![issue(&ca, &[first]), load(dir.path(), "leaf")]);
        let client = client_config(&unverified()).unwrap();
        assert_eq!(connect(&server, &client, "x.a.test").await.unwrap().0, expected);
    }
}
