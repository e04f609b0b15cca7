//! Sends the same requests through nginx and through its imported configuration.
//!
//! In a `.conf` file, `#> STATUS METHOD URL | HEADER | …` is a request on which both must agree. `200/403` gives nginx's
//! status and ours where they differ. Exactly the lines that end with `# refused` must be reported as refused.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use seawall_balancer::import::Severity;
use seawall_testkit::http::Response;
use seawall_testkit::servers::program::Program;
use seawall_testkit::tls::Authority;
use seawall_testkit::{free_address, needs};
use tempfile::TempDir;

use super::{directory, import_file, places, section, write};
use crate::conformance::peers::{Peer, run};
use crate::fixture::Fixture;

const FILES: &str = "index.html index.php about.html sw.js .env assets/app.css docs/index.html private/index.html .well-known/a.txt";
const PROXY_PARAMS: &str = "proxy_set_header Host $http_host; proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;";
/// `ann:password`.
const USERS: &str = "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n";
const COMPARED: [&str; 8] = [
    "location",
    "cache-control",
    "strict-transport-security",
    "access-control-allow-origin",
    "x-frame-options",
    "x-powered-by",
    "x-location",
    "set-cookie",
];
/// The balancer sends these even if nginx was not told to.
const ALWAYS_FORWARDED: [&str; 3] = ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host"];

/// What the client saw and, under the keys that `backend.conf` prints, what the backend saw.
type Observation = BTreeMap<String, String>;

struct Setup {
    dir: TempDir,
    http: SocketAddr,
    https: SocketAddr,
    /// An address that nginx listens on.
    ready: SocketAddr,
    _backend: Peer,
    _authority: Authority,
}

impl Setup {
    fn new(source: &str) -> Setup {
        let [http, https, app, other] = [(); 4].map(|()| free_address().unwrap());
        let backend = Peer::nginx(app, "", &format!("listen {other}; {}", include_str!("backend.conf")));

        let authority = Authority::new();
        let issued = authority.issue(&["app.test", "other.test"]);
        let tls = format!(
            "ssl_certificate {}; ssl_certificate_key {};",
            issued.cert.display(),
            issued.key.display()
        );
        let dir = directory(&[("proxy_params", PROXY_PARAMS), ("users", USERS), ("tls.conf", tls.as_str())]);
        for name in FILES.split(' ') {
            write(&dir.path().join("www"), name, &name.repeat(40));
        }

        let mut text = source
            .replace("@DIR@", dir.path().to_str().unwrap())
            .replace("@CA@", authority.ca_file().to_str().unwrap());
        for (name, address) in [("@HTTP@", http), ("@HTTPS@", https), ("@APP@", app), ("@OTHER@", other)] {
            text = text.replace(name, &address.to_string());
        }
        write(dir.path(), "site.conf", &text);

        let ready = if source.contains("@HTTP@") { http } else { https };
        Setup { dir, http, https, ready, _backend: backend, _authority: authority }
    }

    fn observe(&self, request: &str) -> Observation {
        let mut parts = request.split(" | ");
        let (method, url) = parts.next().unwrap().split_once(' ').unwrap();
        let (origin, target) = url.split_at(url.match_indices('/').nth(2).unwrap().0);
        let address = if origin.starts_with("https") { self.https } else { self.http };
        let origin = format!("{origin}:{}", address.port());

        let command = format!(
            "-qsSikg --http1.1 --path-as-is --compressed --noproxy * -m 60 --connect-to ::{address} -X {method} {origin}{target}"
        );
        let mut args: Vec<&str> = command.split(' ').collect();
        args.extend(parts.flat_map(|header| ["-H", header]));
        if matches!(method, "POST" | "PUT") {
            args.extend(["-d", "a body of 18 bytes"]);
        }
        summarize(&Response::parse(run(Program { name: "curl" }, &args).as_bytes()).unwrap(), &origin)
    }
}

fn summarize(response: &Response, origin: &str) -> Observation {
    let mut seen = Observation::from([("status".to_owned(), response.status.to_string())]);
    for (name, value) in response.head.lines().filter_map(|line| line.split_once(": ")) {
        let name = name.to_ascii_lowercase();
        if COMPARED.contains(&name.as_str()) || (name == "content-encoding" && response.status == 200) {
            // nginx makes a redirect to its own origin absolute.
            seen.entry(name).or_default().extend([value.strip_prefix(origin).unwrap_or(value), ", "]);
        }
    }

    // Each has its own pages for errors and redirects.
    if response.status < 300 {
        for line in response.text().lines() {
            let (name, value) = line.split_once('=').unwrap_or(("body", line));
            seen.entry(name.trim().to_owned()).or_default().push_str(value);
        }
    }
    seen.retain(|_, value| !value.is_empty());
    seen
}

/// Returns the differences.
fn compare(source: &str) -> Vec<String> {
    let setup = Setup::new(source);
    let requests: Vec<(&str, &str)> =
        source.lines().filter_map(|line| line.strip_prefix("#> ")?.split_once(' ')).collect();
    assert!(!requests.is_empty());

    // One after the other, so that both have the same ports.
    let http = format!(
        "types {{ text/html html; text/css css; text/javascript js; }} include {}/site.conf;",
        setup.dir.path().display()
    );
    let nginx = Peer::nginx_with(setup.ready, &http);
    let expected: Vec<Observation> = requests.iter().map(|(_, request)| setup.observe(request)).collect();
    drop(nginx);
    let imported = import_file(&setup.dir, "site.conf");
    let _balancer = Fixture::from_toml(&section(&imported));

    let mut differences = Vec::new();
    let marked = source.lines().enumerate().filter(|(_, line)| line.ends_with("# refused"));
    let marked: Vec<String> = marked.map(|(index, _)| format!("site.conf:{}", index + 1)).collect();
    if places(&imported, Severity::Refused) != marked {
        differences.push(format!("expected refusals at {marked:?}:\n{}", imported.toml));
    }

    for ((status, request), theirs) in requests.into_iter().zip(expected) {
        let mut ours = setup.observe(request);
        ours.retain(|name, _| theirs.contains_key(name) || !ALWAYS_FORWARDED.contains(&name.as_str()));
        let is_expected = match status.split_once('/') {
            Some((their_status, our_status)) => {
                theirs["status"] == their_status && ours["status"] == our_status
            }
            None => theirs["status"] == status && ours == theirs,
        };
        if !is_expected {
            differences.push(format!("{status} {request}\n  nginx:   {theirs:?}\n  seawall: {ours:?}"));
        }
    }
    differences
}

/// Returns the text of each file.
fn compare_all(name: &str) -> Vec<String> {
    let mut sources = Vec::new();
    let mut differences = Vec::new();
    for entry in
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/import").join(name)).unwrap()
    {
        let file = entry.unwrap().path();
        let source = fs::read_to_string(&file).unwrap();
        differences.extend(compare(&source).into_iter().map(|text| format!("{}: {text}", file.display())));
        sources.push(source);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    sources
}

#[test]
fn fourteen_of_fifteen_applications_behave_as_behind_nginx() {
    needs!(NGINX, CURL);
    let sources = compare_all("applications");
    assert_eq!(sources.len(), 15);
    assert_eq!(sources.iter().filter(|source| source.contains("# refused")).count(), 1);
}

#[test]
fn precedence_inheritance_and_access_rules_are_those_of_nginx() {
    needs!(NGINX, CURL);
    assert!(!compare_all("rules").is_empty());
}
