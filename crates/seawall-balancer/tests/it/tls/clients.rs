//! Client certificates and session resumption.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::tls::Certificate;
use seawall_policy::Clock;
use seawall_testkit::clock::TestClock;
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;

use super::site;
use super::tools::{curl, s_client, text};
use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, parse};

const VERSIONS: [&str; 2] = ["-tls1_2", "-tls1_3"];

/// Whether the session was resumed. The request must succeed either way.
fn is_resumed(fixture: &Fixture, args: &[&str]) -> bool {
    let report = s_client(fixture.listener(0), &[&["-servername", "a.test"], args].concat());
    assert!(report.contains("HTTP/1.1 200"), "{report}");
    report.contains("\nReused, ")
}

#[test]
fn client_certificate_is_verified_and_its_subject_cannot_be_forged() {
    needs!(CURL);
    let (ca, backend) = (Authority::new(), Backend::start(Behavior::Respond));
    let other_ca = Authority::new();
    let (server, alice, stranger) = (ca.issue(&["a.test"]), ca.issue(&["alice"]), other_ca.issue(&["alice"]));
    for (mode, anonymous) in [("required", None), ("optional", Some(vec![]))] {
        let keys = format!("client_ca_file = {:?}\nclient_auth = '{mode}'", ca.ca_file());
        let fixture = Fixture::from_toml(&site(backend.addr, &[&server], &keys));
        let cases =
            [(Some(&alice), Some(vec!["CN=alice".to_owned()])), (Some(&stranger), None), (None, anonymous)];
        for (identity, expected) in cases {
            for version in ["--http1.1", "--http2"] {
                let mut args = vec![version, "-H", "X-Forwarded-Client-Subject: CN=root"];
                args.extend(["-H", "X_Forwarded_Client_Subject: CN=root"]);
                args.extend(
                    identity.iter().flat_map(|id| ["--cert", text(&id.cert), "--key", text(&id.key)]),
                );
                let subjects = curl(fixture.listener(0), ca.ca_file(), "a.test", "/", &args).ok().map(|_| {
                    let head = backend.pop_request().head;
                    assert!(!head.contains("CN=root"), "{head}");
                    let values =
                        head.lines().filter_map(|line| line.strip_prefix("x-forwarded-client-subject: "));
                    values.map(str::to_owned).collect::<Vec<_>>()
                });
                assert_eq!(subjects, expected, "{mode} {version} {identity:?}");
                assert_eq!(backend.requests(), 0);
            }
        }
    }
}

#[test]
fn only_balancers_with_the_same_ticket_key_resume_each_others_sessions() {
    needs!(OPENSSL);
    let (ca, backend, dir) =
        (Authority::new(), Backend::start(Behavior::Respond), tempfile::tempdir().unwrap());
    let config = site(backend.addr, &[&ca.issue(&["a.test"])], "");
    let [first, same, other] = ["1", "1", "2"].map(|secret| {
        let file = tempfile::NamedTempFile::new_in(dir.path()).unwrap().keep().unwrap().1;
        std::fs::write(&file, secret.repeat(64)).unwrap();
        Fixture::from_toml(&format!("ticket_key_file = {file:?}\n{config}"))
    });
    let (keyless, session) = (Fixture::from_toml(&config), dir.path().join("session"));
    for version in VERSIONS {
        assert!(!is_resumed(&first, &[version, "-sess_out", text(&session)]));
        let resumed = [&first, &same, &other, &keyless]
            .map(|fixture| is_resumed(fixture, &[version, "-sess_in", text(&session)]));
        assert_eq!(resumed, [true, true, false, false], "{version}");
    }
}

#[test]
fn session_is_not_resumed_after_the_client_certificate_expires() {
    needs!(OPENSSL);
    let (ca, backend) = (Authority::new(), Backend::start(Behavior::Respond));
    let (server, alice) = (ca.issue(&["a.test"]), ca.issue(&["alice"]));
    let config = parse(&site(backend.addr, &[&server], &format!("client_ca_file = {:?}", ca.ca_file())));
    let expiry = Certificate::load(&alice.cert, &alice.key).unwrap().not_after();
    for version in VERSIONS {
        let (dir, clock) = (Arc::new(tempfile::tempdir().unwrap()), TestClock::new());
        // A ticket lasts an hour, so the certificate expires first.
        let margin = Duration::from_secs(600);
        clock.advance_wall(Duration::from_millis((expiry.0 - clock.wall().0).unsigned_abs()) - margin);
        let session = dir.path().join("session");
        let fixture = Fixture::launch_in(config.clone(), Default::default(), dir, clock.clone());
        fixture.wait_until_checked();
        let args =
            |option| [version, "-cert", text(&alice.cert), "-key", text(&alice.key), option, text(&session)];
        assert!(!is_resumed(&fixture, &args("-sess_out")));
        assert!(is_resumed(&fixture, &args("-sess_in")), "{version}");
        assert!(backend.pop_request().head.contains("x-forwarded-client-subject: CN=alice"));

        // The full handshake that follows succeeds, because rustls verifies by the system's clock.
        clock.advance_wall(2 * margin);
        assert!(!is_resumed(&fixture, &args("-sess_in")), "{version}");
    }
}
