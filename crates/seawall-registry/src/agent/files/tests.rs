use super::*;
use crate::agent::Config;

fn load(text: &str) -> Result<Contents, Cause> {
    let mut contents = Contents::default();
    contents.add(Path::new("a.hcl"), text)?;
    Ok(contents)
}

#[test]
fn definitions_are_read_in_every_spelling() {
    for (text, expected, warnings) in [
        ("", "", 0),
        (r#"services { name = "a" } services { name = "b" id = "c" }"#, "a c", 0),
        (r#"{"Service": {"Name": "a", "enableTagOverride": false, "token": "", "checks": [{}]}}"#, "a", 0),
        (r#"{"Name": "a", "Check": {"CheckID": "b", "TTL": "1s"}}"#, "a b=ttl", 0),
        (
            r#"service { name = "a" meta { b = "1" } meta { c = "2" } tagged_addresses "wan" { port = 1 } }"#,
            "a",
            0,
        ),
        (
            r#"service = { name = "a" check { ttl = "1s" } checks = [{ tcp = ":1", interval = "1s" }] }"#,
            "a service:a:1=tcp service:a:2=ttl",
            0,
        ),
        (
            r#"check { name = "a" http = "http://localhost" interval = "1s" header { b = ["c"] } }"#,
            "a=http",
            0,
        ),
        (r#"check { id = "a" args = ["true"] shell = "sh" interval = "1s" }"#, "a=script", 0),
        (r#"service { name = "a" connect { sidecar_service {} } }"#, "a", 1),
        (r#"services = [{ name = "consul" }, { name = "a", kind = "mesh-gateway" }]"#, "", 2),
        (r#"service { name = "a" } service { name = "a" }"#, "a", 1),
        (r#"watches = [{ type = "event", name = "deploy" }]"#, "", 1),
    ] {
        let contents = load(text).unwrap();
        let services = contents.services.iter().map(|service| service.spec.id.clone());
        let checks = contents.checks.iter().map(|check| format!("{}={}", check.spec.id, check.spec.kind));

        assert_eq!(services.chain(checks).collect::<Vec<_>>().join(" "), expected, "{text}");
        assert_eq!(contents.warnings.len(), warnings, "{text}");
        assert!(contents.checks.iter().all(|check| !check.is_script() || check.spec.probe.is_none()));
    }
}

#[test]
fn faults_are_named() {
    for (text, cause) in [
        ("\nservice {", "line 2"),
        ("service = 1", "`service` must be a block"),
        ("service { port = 1 }", "service 1: Missing service name"),
        (r#"servcie { name = "a" }"#, "unknown key `servcie`"),
        (r#"service { name = "a" prot = 1 }"#, r#"service "a": unknown field "prot""#),
        (r#"service { name = "a" check { udp = ":1" interval = "1s" } }"#, "udp"),
        (r#"check { name = "a" script = "true" interval = "1s" }"#, "use args"),
        (r#"check { name = "a" args = ["true"] docker_container_id = "b" }"#, "docker_container_id"),
        (r#"check { name = "a" args = ["true"] }"#, "Interval must be > 0"),
        (r#"check { name = "a" args = ["true"] tcp = ":1" }"#, "cannot both be set"),
        (r#"check { name = "serfHealth" ttl = "1s" }"#, "reserved"),
        ("ports { dns = 70000 }", "`ports.dns` must be a port"),
    ] {
        let error = load(text).err().unwrap().to_string();
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn settings_fill_default_keys_and_the_rest_is_named() {
    let text = r#"
        node_name = "file"  datacenter = "East"  server = false  bind_addr = "192.0.2.1"
        retry_join = ["a:8301", "::1", "provider=aws key=hidden"]
        enable_script_checks = true  enable_local_script_checks = false
        ports { http = 8501  grpc = 8502 }
        dns_config { service_ttl { "*" = "5s" } }
        acl { tokens { master = "hidden" } }
    "#;
    let contents = load(text).unwrap();
    let mut config = Config { node_name: "own".into(), ..Config::default() };
    contents.settings.fill(&mut config);

    assert_eq!([&config.node_name, &config.datacenter], ["own", "east"]);
    assert_eq!(config.servers, ["a:8500", "[::1]:8500"]);
    assert_eq!(config.advertise.unwrap().to_string(), "192.0.2.1");
    assert_eq!(config.listen.port(), 8501);
    assert_eq!(config.dns.listen.address(config.listen).unwrap().port(), 8600);
    assert_eq!(config.dns.service_ttl.as_secs(), 5);
    assert!(!config.script_checks);

    let mut named: Vec<_> =
        contents.warnings.iter().filter_map(|warning| warning.split('`').nth(1)).collect();
    named.sort_unstable();
    assert_eq!(named, ["acl.tokens.master", "enable_script_checks", "ports.grpc", "retry_join"]);
    assert!(!contents.warnings.concat().contains("hidden"));
}

#[test]
fn demand_for_tls_is_found_in_every_form() {
    for (first, later, is_refused) in [
        ("verify_outgoing = true", "", true),
        ("verify_incoming = true", "verify_outgoing = false", true),
        ("verify_incoming_rpc = true", "", true),
        ("verify_server_hostname = true", "", true),
        ("auto_encrypt { tls = true }", "", true),
        ("tls { defaults { verify_outgoing = true } }", "", true),
        ("tls { https { verify_incoming = true } }", "", true),
        (r#"{"tls": {"internal_rpc": {"verify_server_hostname": true}}}"#, "", true),
        ("verify_outgoing = true", "verify_outgoing = false", false),
        (r#"tls { defaults { ca_file = "a" verify_incoming = false } }"#, "", false),
    ] {
        let mut contents = load(first).unwrap();
        contents.add(Path::new("b.hcl"), later).unwrap();

        assert_eq!(Config::default().check_tls(&contents, false).is_err(), is_refused, "{first}");
        assert!(Config::default().check_tls(&contents, true).is_ok(), "{first}");
    }
}

#[test]
fn persisted_tokens_are_pointed_out() {
    let contents = load("acl { enable_token_persistence = true }").unwrap();
    assert!(contents.warnings.concat().contains("acl-tokens.json"));
}
