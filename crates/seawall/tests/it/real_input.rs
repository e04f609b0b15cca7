//! Imports 10,000 real URLs found on this machine, resolves them, restarts, and resolves them again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use seawall_testkit::needs;

use crate::harness::{Site, binary};

/// With fewer URLs the test fails instead of passing on a small sample.
const URLS_MIN: usize = 10_000;
/// More URLs would only take longer.
const URLS_MAX: usize = 12_000;
/// Size of the largest file searched.
const FILE_BYTES_MAX: u64 = 2 << 20;
/// Time limit for the search. A machine with documentation installed needs a fraction of it.
const SEARCH_MAX: Duration = Duration::from_secs(120);

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn ten_thousand_real_urls_survive_import_and_restart() {
    needs!(CURL);
    let dir = tempfile::tempdir().unwrap();
    let urls = urls();
    assert!(
        urls.len() >= URLS_MIN,
        "only {} distinct URLs on this machine; {URLS_MIN} are needed",
        urls.len()
    );
    let list = dir.path().join("urls.txt");
    fs::write(&list, urls.iter().map(|u| format!("{u}\n")).collect::<String>()).unwrap();

    let site = Site::new(dir.path());
    // An unoptimised server on a busy machine is overloaded by the import, and would shed it.
    let up = site.up_all(&["--set", "links.shed.steps=[{}]", "--set", "links.deadline=25s"]);
    let map = dir.path().join("map.tsv");
    let import = ["links", "import", list.to_str().unwrap(), "--map", map.to_str().unwrap(), "--json"];
    let output = site.run(&import);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    // URLs that the shortener rejects by design (private addresses, other schemes) were filtered out.
    assert_eq!(summary["imported"].as_u64().unwrap() as usize, urls.len(), "{summary} {stderr}");
    let links = read_map(&map);
    assert_eq!(links.len(), urls.len(), "a code was assigned twice");

    resolve_all(&site, &links);
    // Importing again within a day returns the existing codes.
    let repeated = site.run(&import);
    assert!(repeated.status.success(), "{repeated:?}");
    assert_eq!(read_map(&map), links);
    let exported = site.run(&["links", "export"]);
    assert_eq!(exported.stdout.iter().filter(|b| **b == b'\n').count(), links.len());

    drop(up);
    let restarted = site.up_all(&[]);
    resolve_all(&site, &links);
    drop(restarted);
}

#[test]
fn import_shows_progress_bar_only_on_terminal() {
    needs!(SCRIPT);
    let site = Site::temporary();
    let _up = site.up_all(&[]);
    let list = site.dir.join("urls.txt");
    fs::write(&list, (0..2_000).map(|i| format!("https://example.org/{i}\n")).collect::<String>()).unwrap();
    let server = site.links.to_string();
    let args = ["links", "--addr", &server, "import", list.to_str().unwrap()];
    let plain = Command::new(binary()).args(args).output().unwrap();
    assert!(plain.status.success() && plain.stderr.is_empty(), "{plain:?}");
    // `script` gives the command a terminal.
    let line = format!("{} {}", binary().display(), args.join(" "));
    let shown = needs::command("script")
        .args(["-qec", &line, "/dev/null"])
        .env("TERM", "xterm")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let shown = String::from_utf8_lossy(&shown.stdout);
    assert!(shown.contains("/2000") && shown.contains("imported 2000"), "{shown}");
}

fn read_map(file: &Path) -> BTreeMap<String, String> {
    let text = fs::read_to_string(file).unwrap();
    text.lines().map(|l| l.split_once('\t').map(|(c, u)| (c.to_owned(), u.to_owned())).unwrap()).collect()
}

/// Resolves every code with curl through the balancer, on one connection.
fn resolve_all(site: &Site, links: &BTreeMap<String, String>) {
    let config: String = links
        .keys()
        .map(|code| format!("url = \"http://{}/{code}\"\noutput = \"/dev/null\"\n", site.balancer))
        .collect();
    let mut curl = needs::command("curl")
        .args(["-sS", "-H", "Host: links.localhost", "-K", "-"])
        .args(["-w", "%{http_code} %{url} %{redirect_url}\\n"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = curl.stdin.take().unwrap();
    let feeder = std::thread::spawn(move || input.write_all(config.as_bytes()).unwrap());
    let mut output = String::new();
    curl.stdout.take().unwrap().read_to_string(&mut output).unwrap();
    feeder.join().unwrap();
    assert!(curl.wait().unwrap().success());
    let mut resolved = 0;
    for line in output.lines() {
        let mut parts = line.splitn(3, ' ');
        let (status, requested, target) =
            (parts.next().unwrap(), parts.next().unwrap(), parts.next().unwrap());
        let code = requested.rsplit('/').next().unwrap();
        assert_eq!(status, "302", "{line}");
        assert_eq!(target, links[code], "{line}");
        resolved += 1;
    }
    assert_eq!(resolved, links.len());
}

/// Collects distinct URLs from the documentation and sources installed on this machine.
fn urls() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let start = Instant::now();
    let mut dirs: Vec<PathBuf> =
        ["/usr/share/doc", "/usr/share/perl", "/usr/share/perl5", "/usr/lib/python3", "/usr/lib/python3.11"]
            .map(PathBuf::from)
            .into();
    let cargo = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo = cargo.or_else(|| std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cargo")));
    dirs.extend(cargo.map(|c| c.join("registry").join("src")));
    while let Some(dir) = dirs.pop() {
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        for entry in entries.flatten() {
            if found.len() >= URLS_MAX || start.elapsed() > SEARCH_MAX {
                return found;
            }
            let Ok(kind) = entry.file_type() else { continue };
            if kind.is_dir() {
                dirs.push(entry.path());
            } else if kind.is_file() && entry.metadata().is_ok_and(|m| m.len() <= FILE_BYTES_MAX) {
                collect(&entry.path(), &mut found);
            }
        }
    }
    found
}

fn collect(file: &Path, found: &mut BTreeSet<String>) {
    let Ok(bytes) = fs::read(file) else { return };
    // Skip compressed and binary files.
    if bytes.contains(&0) {
        return;
    }
    let text = String::from_utf8_lossy(&bytes);
    for (at, _) in text.match_indices("http") {
        let rest = &text[at..];
        let end = rest
            .find(|c: char| !c.is_ascii_graphic() || "\"'<>()[]{}\\`|^,*#$".contains(c))
            .unwrap_or(rest.len());
        if let Some(url) = accepted_url(rest[..end].trim_end_matches(['.', ':', ';', '!', '?'])) {
            found.insert(url);
        }
    }
}

/// Returns the URL if the shortener would accept it and store it unchanged.
fn accepted_url(text: &str) -> Option<String> {
    let url = url::Url::parse(text).ok()?;
    let host = url.host_str()?;
    let public = matches!(url.host()?, url::Host::Domain(d) if d.contains('.') && !d.ends_with("localhost") && !d.ends_with('.'));
    let ordinary =
        matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.password().is_none();
    (public && ordinary && !host.contains('%') && text.len() <= 2_000 && url.as_str() == text)
        .then(|| text.to_owned())
}
