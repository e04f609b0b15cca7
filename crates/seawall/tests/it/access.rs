//! Access control: write authorization, file permissions, and password redaction in output.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::harness::{Site, eventually, json_of, request, seawall};

const JSON: &str = "Content-Type: application/json";
const LINK: &[u8] = br#"{"url":"https://example.com/pricing"}"#;

#[test]
fn proxied_writes_require_token_on_every_port() {
    let site = Site::temporary();
    let tokens = site.dir.join("tokens");
    fs::write(&tokens, "s3cret\n").unwrap();
    let _up = site.up_all(&["--set", &format!("exposure.token_file={}", tokens.display())]);
    let through_balancer = |method, path: &str, headers: &[&str], body| {
        request(site.balancer, method, path, "links.localhost", headers, body)
    };

    let created = through_balancer("POST", "/api/v1/links", &[JSON, "Authorization: bearer s3cret"], LINK);
    let code = created.json()["code"].as_str().unwrap().to_owned();
    let link = format!("/api/v1/links/{code}");
    for headers in [&[][..], &["Connection: x-forwarded-for"], &["Authorization: Bearer wrong"]] {
        assert_eq!(through_balancer("DELETE", &link, headers, b"").status, 401, "{headers:?}");
    }
    assert_eq!(through_balancer("POST", "/api/v1/links", &[JSON], LINK).status, 401);
    assert_eq!(site.follow(&code).as_deref(), Some("https://example.com/pricing"));

    for (port, method, path) in [
        (site.registry, "PUT", "/v1/kv/a"),
        (site.registry, "DELETE", "/v1/kv/?recurse"),
        (site.admin, "POST", "/backends"),
        (site.graph, "POST", "/v1/objects"),
        (site.chat, "POST", "/api/admin/users"),
        (site.chat, "GET", "/api/admin/sessions"),
        (site.feed, "DELETE", "/api/v1/operator/cache"),
        (site.feed, "GET", "/api/v1/operator/models"),
    ] {
        let status = request(port, method, path, "localhost", &["X-Forwarded-For: 127.0.0.1"], b"").status;
        assert!(matches!(status, 401 | 403), "{method} {path}: {status}");
    }
    assert_eq!(request(site.links, "DELETE", &link, "localhost", &[], b"").status, 204, "a local caller");
}

#[test]
fn without_tokens_remote_clients_may_only_create_links() {
    let site = Site::temporary();
    let _up = site.start(&["registry", "balancer", "links"]);
    site.wait_until_routed();
    let code = site.shorten("https://example.com/");
    for header in ["X-Forwarded-For: 192.0.2.1", "Origin: https://other.example"] {
        let path = format!("/api/v1/links/{code}");
        let response = request(site.balancer, "DELETE", &path, "links.localhost", &[header], b"");
        assert!(response.status == 401 && response.text().contains("exposure.token_file"), "{header}");
    }
    assert!(site.follow(&code).is_some());
    let post = |path| {
        request(site.balancer, "POST", path, "links.localhost", &[JSON, "X-Forwarded-For: 192.0.2.1"], LINK)
    };
    assert_eq!((post("/api/v1/links").status, post("/api/v1/import").status), (201, 401));
}

/// `path` and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    children.flat_map(|entry| tree(&entry.path())).chain([path.to_owned()]).collect()
}

fn accessible_to_others(path: &Path) -> Vec<PathBuf> {
    let is_open =
        |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 != 0);
    tree(path).into_iter().filter(is_open).collect()
}

#[test]
fn data_directory_is_private_even_after_upgrade() {
    let site = Site::temporary();
    let data = site.dir.join("data");
    let open_up = || {
        for path in tree(&data) {
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
    };
    let up = site.up_all(&[]);
    assert!(tree(&data).len() > 10);
    assert_eq!(accessible_to_others(&data), Vec::<PathBuf>::new());
    drop(up);

    open_up();
    let up = site.start(&["registry"]);
    assert_eq!(accessible_to_others(&data), Vec::<PathBuf>::new());
    drop(up);

    fs::write(data.join("links.csv"), "").unwrap();
    open_up();
    let _up = site.up(&["registry"]);
    eventually("only the user's own file and directory stay open", || {
        accessible_to_others(&data) == [data.join("links.csv"), data.clone()]
    });
}

#[test]
fn errors_redact_passwords() {
    // Refused before any connection, by an error that repeats the URL.
    let url = "postgres://app:hunter2@127.0.0.1:0/db";
    for args in [
        &["store", "verify", url][..],
        &["store", "verify", "postgres://app@127.0.0.1:0/db?password=hunter2"],
        &["store", "verify", "host=127.0.0.1 port=0 password=hunter2"],
        &["store", "verify", url, url, url],
        &["store", "move", "--from", "sqlite://.", "--to", "postgres://app:hunter2@127.0.0.1:1/db"],
    ] {
        let output = seawall(args);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("***") && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn config_keys_in_messages_and_docs_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut config = json_of(&seawall(&["config", "show", "--json"]));
    // These are shown only when they are set.
    for section in ["listener", "certificate", "pool", "acme", "anycast", "geodns", "kernel_l4"] {
        config["balancer"][section] = Value::Array(Vec::new());
    }
    for section in ["webhooks", "cdn_purge"] {
        config["links"][section] = Value::Array(Vec::new());
    }
    for system in ["chat", "feed"] {
        config[system]["files"]["cdn_purge"] = Value::Array(Vec::new());
    }
    config["chat"]["push"]["webhooks"] = Value::Array(Vec::new());
    config["balancer"]["kubernetes"] = Value::Array(Vec::new());
    config["balancer"]["gateway_upgrades_per_second"] = 0.into();
    config["chat"]["handshakes"]["resumes_per_second"] = 0.into();
    config["chat"]["handshakes"]["identifies_per_second"] = 0.into();
    config["balancer"]["rate_peers"] = Value::Array(Vec::new());
    config["operator"]["scrape"] = Value::Array(Vec::new());
    for section in ["rules", "alertmanagers", "webhooks"] {
        config["operator"]["alerts"][section] = Value::Array(Vec::new());
    }
    for section in ["group", "advice"] {
        config["operator"]["scaling"][section] = Value::Array(Vec::new());
    }
    // The type of a webhook's event.
    config["chat"]["notification"] = Value::Bool(true);
    // A pool's messages name the keys of its own `tls` table, and get the pool's name in front later.
    for key in ["server_name", "insecure_skip_verify"] {
        config["tls"][key] = Value::Bool(true);
    }
    // Blocks in Consul's configuration files.
    for block in ["defaults", "grpc", "https", "internal_rpc"] {
        config["tls"][block] = Value::Bool(true);
    }
    // The registry's descriptor names its keys without their section.
    config["backup"]["dir"] = Value::Bool(true);
    // A variable in Consul's query templates.
    config["agent"]["segment"] = Value::Bool(true);
    let mut files = tree(&root.join("docs"));
    files.extend([root.join("README.md"), root.join("seawall.toml")]);
    for package in fs::read_dir(root.join("crates")).unwrap() {
        files.extend(tree(&package.unwrap().path().join("src")));
    }
    let (mut checked, mut unknown) = (0, Vec::new());
    for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
        let Ok(text) = fs::read_to_string(file) else { continue };
        let prose: Vec<&str> = match file.extension().and_then(|extension| extension.to_str()) {
            // String literals, without those of the unit tests.
            Some("rs") => text.split("#[cfg(test)]").take(1).flat_map(string_literals).collect(),
            Some("md" | "toml") => vec![&text],
            _ => continue,
        };
        let words =
            prose.iter().flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && !"._{/-".contains(c)));
        for word in
            words.map(|word| word.trim_end_matches('.')).filter(|word| looks_like_a_key(word, &config))
        {
            checked += 1;
            if !exists(word, &config) {
                unknown.push(format!("{}: {word}", file.display()));
            }
        }
    }
    assert!(checked > 200 && !exists("registry.peer_key_file", &config), "{checked} keys were found");
    assert_eq!(unknown, Vec::<String>::new());
}

fn string_literals(source: &str) -> Vec<&str> {
    let (mut literals, mut rest) = (Vec::new(), source);
    while let Some(at) = rest.find(['"', '/', '\'']) {
        rest = &rest[at..];
        let skip = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("'\"'") {
            3
        } else if let Some(inside) = rest.strip_prefix('"') {
            let mut is_escaped = false;
            let is_end = |c: char| {
                let is_end = c == '"' && !is_escaped;
                is_escaped = c == '\\' && !is_escaped;
                is_end
            };
            let Some(length) = inside.find(is_end) else { break };
            literals.push(&inside[..length]);
            length + 2
        } else {
            1
        };
        rest = &rest[skip..];
    }
    literals
}

/// `section.name`, unless it is a file name, a host name, a command or a format string.
fn looks_like_a_key(word: &str, config: &Value) -> bool {
    const NOT_KEYS: &str =
        "md rs db toml json jsonl ndjson csv tsv txt js css log new html localhost example stdout stderr pem";
    const RESP_COMMANDS: [&str; 4] = ["graph.changes", "graph.ids", "graph.sync", "graph.version"];
    let Some((section, _)) = word.split_once('.') else { return false };
    config[section].is_object()
        && !RESP_COMMANDS.contains(&word)
        && !word.ends_with(".seawall.test")
        && !word.contains(['{', '/', '-'])
        && !word.split('.').skip(1).any(|part| {
            NOT_KEYS.split(' ').any(|suffix| suffix == part) || !part.starts_with(char::is_lowercase)
        })
}

/// Accepts any name below a list, an empty table or a preset name, because the defaults do not show those
/// keys.
fn exists(key: &str, config: &Value) -> bool {
    let step = |value: &'_ Value, name: &str| match value.as_object() {
        Some(table) if !table.is_empty() => table.get(name).cloned(),
        _ => Some(value.clone()),
    };
    key.split('.').try_fold(config.clone(), |value, name| step(&value, name)).is_some()
}
