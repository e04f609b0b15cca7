//! What the phases do to a directory with regions. The drill `cluster-lifecycle` rotates a running cluster.

use std::fs;
use std::sync::Arc;

use clap::Parser;
use seawall_deploy::authority::DAY;
use seawall_net::access::{TokenFile, Tokens};
use seawall_net::clock::SystemClock;
use seawall_net::key_ring::KeyRing;
use seawall_net::tls::{NodeFiles, NodeTls, PEER_NAME};
use tempfile::TempDir;

use super::*;
use crate::cmd::cluster::init::{self, InitArgs};

const REGIONS: &str = r#"region = [
  { name = "us", hosts = ["us1.test", "us2.test"], databases = ["us1.test", "us3.test"], share = 1 },
  { name = "eu", hosts = ["eu1.test"], databases = ["eu2.test"], share = 1 },
  { name = "ap", hosts = ["ap1.test"], databases = ["ap2.test"] },
]"#;

#[derive(Parser)]
struct Init {
    #[command(flatten)]
    args: InitArgs,
}

fn new_cluster(parent: &Path) -> Layout {
    let dir = parent.join("cluster");
    let regions = parent.join("regions.toml");
    fs::write(&regions, REGIONS).unwrap();
    let args = [
        "init",
        "--domain=example.test",
        "--acme",
        "--out",
        dir.to_str().unwrap(),
        "--regions",
        regions.to_str().unwrap(),
    ];
    init::run(&Init::parse_from(args).args).unwrap();
    Layout::read(&dir, PathBuf::new()).unwrap()
}

/// The contents of all files below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            all.extend(files(&path));
        } else {
            all.insert(path.clone(), fs::read_to_string(path).unwrap());
        }
    }
    all
}

fn copy(layout: &Layout, parent: &Path) -> Layout {
    let dir = TempDir::new_in(parent).unwrap().keep();
    for (path, text) in files(&layout.dir) {
        let target = dir.join(path.strip_prefix(&layout.dir).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::write(target, text).unwrap();
    }
    Layout::read(&dir, PathBuf::new()).unwrap()
}

fn accepts_token(server: &layout::HostDir, secret: &str) -> bool {
    let tokens = Tokens::default();
    tokens.set_file(TokenFile::parse(&server.read("tokens.jsonl").unwrap()).unwrap());
    tokens.authenticate(secret.trim().as_bytes()).is_ok()
}

/// For each secret that `clients` present, whether `servers` accept it.
fn outcomes(clients: &Layout, servers: &Layout) -> Vec<bool> {
    let mut outcomes = Vec::new();
    for (client, server) in clients.registries().zip(servers.registries()) {
        let ring = |role: &layout::HostDir| KeyRing::parse(&role.read("raft.key").unwrap());
        outcomes.push(ring(server).keys().contains(&ring(client).keys()[0]));

        let cert_file = client.dir.join("node.pem");
        let ca_file = server.dir.join(CA_CERTIFICATE);
        let node = NodeFiles { key_file: cert_file.clone(), cert_file, ca_file, peer_name: PEER_NAME.into() };
        outcomes.push(NodeTls::load(node, Arc::new(SystemClock::new())).is_ok());

        let mut tokens =
            vec![client.read("host.token").unwrap(), clients.hosts[0].read("federation.token").unwrap()];
        tokens.extend(clients.servers().unwrap().iter().map(|server| server.get("consul.token").unwrap()));
        outcomes.extend(tokens.iter().map(|secret| accepts_token(server, secret)));
    }
    outcomes
}

fn write(rotation: &Rotation, layout: &Layout, phase: Phase) {
    rotation.changes().for_each(|change| change.write(layout, phase).unwrap());
}

#[test]
fn adjacent_phases_work_together_and_no_old_secret_remains() {
    let parent = TempDir::new().unwrap();
    let layout = new_cluster(parent.path());
    assert!(!layout.global.is_empty());

    for role in ["replicator_b", "replicator"] {
        let original = copy(&layout, parent.path());
        Rotation::plan(Secrets::All, &layout, DAY).unwrap().save(&layout.dir).unwrap();
        assert!(refuse_if_unfinished(&layout.dir).is_err());

        // Each twice, as after an interruption.
        for phase in [Phase::Accept, Phase::Use, Phase::Drop].into_iter().flat_map(|phase| [phase; 2]) {
            let before = copy(&layout, parent.path());
            write(&Rotation::read(&layout.dir).unwrap().unwrap(), &layout, phase);
            assert!(!outcomes(&before, &layout).contains(&false), "{}", phase.title());
            assert!(!outcomes(&layout, &before).contains(&false), "{}", phase.title());
        }
        Rotation::delete(&layout.dir).unwrap();

        assert!(!outcomes(&original, &layout).contains(&true));
        assert!(!accepts_token(&layout.hosts[0], &layout.global[0].read("host.token").unwrap()));
        assert_no_shared_secret(&original, &layout);
        for server in layout.servers().unwrap() {
            assert_eq!(server.get("postgresql.authentication.replication.username").unwrap(), role);
            assert!(
                server.yml.contains("    - hostssl replication replicator,replicator_b all scram-sha-256\n")
            );
        }
    }
}

/// Takes any long random word for a secret, so that it notices one that a later `init` adds.
fn assert_no_shared_secret(old: &Layout, new: &Layout) {
    let remaining: String = files(&new.dir).into_values().collect();
    for (path, text) in files(&old.dir) {
        if [ADMIN_TOKEN, METRICS_TOKEN, "tokens.jsonl"].iter().any(|kept| path.ends_with(kept)) {
            continue;
        }
        // Certificates have lines in common, and keys follow them.
        let text = text.rsplit("END CERTIFICATE").next().unwrap();
        for word in
            text.split([' ', '\n', '"', '\'', ':']).filter(|word| word.len() == 64 || word.starts_with("sw_"))
        {
            assert!(word.contains('.') || !remaining.contains(word), "{word} of {}", path.display());
        }
    }
}

#[test]
fn host_that_is_removed_meanwhile_keeps_no_token() {
    let parent = TempDir::new().unwrap();
    let mut layout = new_cluster(parent.path());
    let rotation = Rotation::plan(Secrets::Tokens, &layout, DAY).unwrap();
    write(&rotation, &layout, Phase::Accept);
    write(&rotation, &layout, Phase::Use);

    let secret = layout.hosts.remove(1).read("host.token").unwrap();
    assert!(accepts_token(&layout.hosts[0], &secret));
    write(&rotation, &layout, Phase::Drop);
    assert!(!accepts_token(&layout.hosts[0], &secret));
}
