//! Connection strings: what is refused, and in `libpq` what real servers make of the rest.

mod libpq;

use std::time::Duration;

use seawall_net::auth::redact;

use super::Server;

fn parse(url: &str, env: &[(&str, &str)]) -> Result<Server, String> {
    let lookup =
        |name: &str| env.iter().rev().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    Server::parse_in(url, None, &lookup).map_err(|error| error.to_string())
}

#[test]
fn unusable_parameters_are_refused_by_name() {
    for (url, expected) in [
        ("", "use postgres://USER@HOST:PORT/DATABASE"),
        ("mysql://u@h/d?a=b", "use postgres://USER@HOST:PORT/DATABASE"),
        ("postgres://h/d?pgbouncer=true", "unknown parameter pgbouncer"),
        ("host=h colour=red", "unknown parameter colour"),
        ("postgres://h/d?sslcrl=list.pem", "sslcrl: not supported"),
        ("service=main", "service: not supported"),
        ("postgres://h/d?require_auth=md5", "require_auth: not supported"),
        ("postgres://h/d?gssencmode=require", "gssencmode: this value is not supported"),
        ("postgres://h/d?client_encoding=LATIN1", "client_encoding: this value is not supported"),
        ("postgres://h/d?ssl_min_protocol_version=TLSv1.3", "ssl_min_protocol_version: this value"),
        ("postgres://h/d?sslmode=no-verify", "sslmode: use one of disable, allow"),
        ("postgres://h/d?sslmode=require&sslrootcert=system", "sslrootcert=system needs verify-full"),
        ("postgres://h/d?sslmode=prefer&sslnegotiation=direct", "sslnegotiation=direct needs"),
        ("postgres://h/d?connect_timeout=5s", "connect_timeout: use a whole number"),
        ("postgres://h/d?target_session_attrs=standby", "target_session_attrs can only be"),
        ("host=a,b,c port=1,2", "port: give one port"),
        ("host=a,b hostaddr=127.0.0.1", "hostaddr: give one address"),
        ("postgres://h:0", "port: use a number"),
        ("postgres://[::1", "IPv6"),
    ] {
        let message = parse(url, &[]).unwrap_err();
        assert!(message.contains(expected), "{url}: {message}");
    }
    let message = parse("postgres://h/d", &[("PGSERVICE", "main")]).unwrap_err();
    assert_eq!(message, "service (from PGSERVICE): not supported; remove it");
}

#[test]
fn no_part_of_a_password_is_shown() {
    for url in [
        "postgres://u:hunter@h/d",
        "postgres://u:hunter@hunter@h/d",
        "postgres://u:hunter/hunter@h/d",
        "postgres://u:1/hunter@h/d",
        "postgres://u:hunter@hunter/hunter@h/d",
        "postgres://u:hunter?hunter#hunter@h/d",
        "postgres://u:hunter%hunter@h/d",
        "postgres://u:hunter hunter@h/d",
        "postgres://h?password=hunter@hunter",
        "postgres://h/d?password=hunter&hunter=hunter",
        "postgres://h/d?sslpassword=hunter",
        "host=h password = 'hunter \\' hunter' dbname=d",
        "host=h password=hunter\\ hunter",
        "host=h password='hunter hunter",
    ] {
        let shown = format!("{:?} {}", parse(url, &[]), redact(url));
        assert!(!shown.contains("hunter"), "{shown}");
    }
}

#[test]
fn silence_is_noticed_in_three_seconds_unless_the_url_says_otherwise() {
    let seconds = Duration::from_secs;
    for (parameters, probes, user_timeout) in [
        ("", Some((seconds(1), Some(seconds(1)), None)), Some(seconds(3))),
        ("keepalives=0 tcp_user_timeout=9000", None, Some(seconds(9))),
        (
            "keepalives_idle=30 keepalives_interval=0 keepalives_count=5",
            Some((seconds(30), None, Some(5))),
            None,
        ),
    ] {
        let driver = parse(&format!("host=h {parameters}"), &[]).unwrap().settings.driver.clone();
        let found =
            (driver.get_keepalives_idle(), driver.get_keepalives_interval(), driver.get_keepalives_retries());
        assert_eq!(driver.get_keepalives().then_some(found), probes, "{parameters}");
        assert_eq!(driver.get_tcp_user_timeout().copied(), user_timeout, "{parameters}");
    }
}
