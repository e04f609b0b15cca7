//! The files of each change, compared with those that `cluster init` writes for the resulting cluster.

use std::fs;

use clap::Parser;
use seawall_deploy::{host, patroni, yaml};
use seawall_net::access::{Token, TokenFile, Tokens};
use tempfile::TempDir;

use super::*;
use crate::cmd::cluster::init;

const PLAIN: &str = "--patroni 192.0.2.1,192.0.2.2,192.0.2.11 192.0.2.1 192.0.2.2 192.0.2.3";
const REGIONS: &str = r#"
witness.host = "192.0.2.99"

[[region]]
name = "us"
hosts = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
databases = ["192.0.2.1", "192.0.2.11"]
redis = "redis://:us@192.0.2.10"

[[region]]
name = "eu"
hosts = ["192.0.2.4"]
databases = ["192.0.2.14"]
replication = "synchronous"
share = 1
"#;
const NEW_REGION: &str = "name = 'ap'\nhosts = ['192.0.2.5']\ndatabases = ['192.0.2.15', '192.0.2.16']\n";

/// `layout` is a file of regions, or arguments.
fn cluster(layout: &str) -> TempDir {
    #[derive(Parser)]
    struct Init {
        #[command(flatten)]
        args: init::InitArgs,
    }

    let dir = tempfile::tempdir().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, layout).unwrap();
    let mut args =
        vec!["init", "--domain=test", "--backup-url=/backups", "--out", dir.path().to_str().unwrap()];
    if layout.starts_with("--") {
        args.extend(layout.split(' '));
    } else {
        args.extend(["--regions", file.path().to_str().unwrap()]);
    }
    init::run(&Init::parse_from(args).args).unwrap();
    dir
}

fn apply(dir: &Path, edit: impl Fn(&Membership) -> Result<Membership, Failure>) {
    let old = Membership::read(dir).unwrap();
    let new = edit(&old).unwrap();
    let mut change = Change::new(dir, old, new).unwrap();
    stage_arrivals(&mut change, &Validity { days: 1, lifetime: None }).unwrap();
    finish(change, "Changed.").unwrap();
}

fn assert_same_as_new(dir: &Path, layout: &str) {
    assert_same_files(dir, cluster(layout).path());
}

fn assert_same_files(actual: &Path, expected: &Path) {
    let names = |dir: &Path| {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
        std::collections::BTreeSet::from_iter(names.filter(|name| name != ".removed"))
    };
    let toml = |file: &Path| {
        let mut table = config::read(file).unwrap();
        table.remove("removed");
        host::unset(&mut table, "up.installation");
        table
    };
    let lines = |file: &Path| {
        let differs = |line: &str| ["token:", "password:", " max_"].iter().any(|key| line.contains(key));
        let text = fs::read_to_string(file).unwrap();
        let kept = text.lines().filter(|line| !line.is_empty() && !differs(line));
        std::collections::BTreeSet::from_iter(kept.map(str::to_owned))
    };

    if expected.is_dir() {
        assert_eq!(names(actual), names(expected), "{actual:?}");
        return names(actual)
            .iter()
            .for_each(|name| assert_same_files(&actual.join(name), &expected.join(name)));
    }
    match expected.extension().and_then(|extension| extension.to_str()) {
        Some("toml") => assert_eq!(toml(actual), toml(expected), "{actual:?}"),
        Some("yml" | "zone") | None => assert_eq!(lines(actual), lines(expected), "{actual:?}"),
        _ => {}
    }
}

#[test]
fn hosts_come_and_go() {
    let dir = cluster(PLAIN);
    let dir = dir.path();
    let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap();
    let secrets = |host: &str| {
        let patroni = yaml::get(&read(&format!("patroni/{host}/config.yml")), "consul.token").unwrap();
        [read(&format!("{host}/host.token")).trim().to_owned(), patroni]
    };
    let old_secrets = secrets("192.0.2.1");

    apply(dir, |old| old.without_host("192.0.2.1", Some("192.0.2.4")));
    assert_same_as_new(dir, "--patroni 192.0.2.4,192.0.2.2,192.0.2.11 192.0.2.4 192.0.2.2 192.0.2.3");
    apply(dir, |old| old.with_host("2001:db8::1", Role::Database, None));
    apply(dir, |old| old.without_host("192.0.2.11", None));
    apply(dir, |old| old.with_host("192.0.2.1", Role::Seawall, None));
    assert_same_as_new(
        dir,
        "--patroni 192.0.2.4,192.0.2.2,2001:db8::1 192.0.2.4 192.0.2.2 192.0.2.3 192.0.2.1",
    );
    assert_eq!(Membership::read(dir).unwrap().manifest.removed, ["192.0.2.11"]);

    let tokens = Tokens::default();
    tokens.set_file(TokenFile::parse(&read("192.0.2.3/tokens.jsonl")).unwrap());
    let accepted = [old_secrets, secrets("192.0.2.2"), secrets("192.0.2.4")]
        .map(|own| own.map(|secret| tokens.authenticate(secret.as_bytes()).is_ok()));
    assert_eq!(accepted, [[false; 2], [true; 2], [true; 2]]);
}

#[test]
fn add_that_was_interrupted_between_two_renames_is_finished_by_repeating_it() {
    #[derive(Parser)]
    struct Add {
        #[command(flatten)]
        args: AddArgs,
    }

    const HOST: &str = "192.0.2.4";
    let dir = cluster(PLAIN);
    let dir = dir.path();
    let old = Membership::read(dir).unwrap();
    let new = old.with_host(HOST, Role::Seawall, None).unwrap();
    let mut change = Change::new(dir, old, new).unwrap();
    stage_arrivals(&mut change, &Validity { days: 1, lifetime: None }).unwrap();
    change.record("Added 192.0.2.4. Now update the hosts.").unwrap();
    fs::rename(dir.join(".unfinished-change/new").join(HOST), dir.join(HOST)).unwrap();

    let error = directory::lock(dir).unwrap_err().to_string();
    assert!(error.contains("is unfinished"), "{error}");

    let notes = dir.join(HOST).join("notes.txt");
    fs::write(&notes, "the user's").unwrap();
    add(&Add::parse_from(["add", "--offline", "--dir", dir.to_str().unwrap(), HOST]).args).unwrap();

    fs::remove_file(notes).unwrap();
    assert_same_as_new(dir, &format!("{PLAIN} {HOST}"));
}

#[test]
fn votes_and_name_servers_pass_to_the_next_host_of_a_region() {
    let dir = cluster(REGIONS);
    apply(dir.path(), |old| old.without_host("192.0.2.1", None));
    apply(dir.path(), |old| old.without_host("192.0.2.99", Some("192.0.2.98")));
    apply(dir.path(), |old| old.with_host("192.0.2.4", Role::Database, Some("eu")));
    let layout = REGIONS.replace(r#""192.0.2.1", "#, "").replace(".99", ".98");
    assert_same_as_new(dir.path(), &layout.replace(r#".14""#, r#".14", "192.0.2.4""#));
}

#[test]
fn added_region_has_its_own_keys_and_cache() {
    for more in ["follower_only = true", "replication = 'synchronous'\nredis = 'redis://:ap@192.0.2.20'"] {
        let dir = cluster(REGIONS);
        let region = format!("{NEW_REGION}{more}");
        apply(dir.path(), |old| old.with_region(toml::from_str(&region).unwrap()));
        assert_same_as_new(dir.path(), &format!("{REGIONS}[[region]]\n{region}"));

        for (file, is_shared) in [("raft.key", false), ("redis.password", false), ("postgres.password", true)]
        {
            let read = |host| fs::read(dir.path().join(host).join(file)).ok();
            assert_eq!(read("192.0.2.1") == read("192.0.2.5"), is_shared, "{file}");
        }
    }
}

#[test]
fn new_region_inherits_every_revocation_and_the_tokens_of_all_regions() {
    let [admin, everywhere, local] =
        ["admin", "everywhere", "local"].map(|name| Token::new(name, name, Vec::new()));
    let revoked = tokens::revoked(admin.clone());
    let mut changes = tokens::TokenChanges::default();
    changes.inherit(&[vec![everywhere.clone(), local], vec![everywhere.clone(), revoked.clone()]]);
    assert_eq!(changes.apply(&admin.to_line(), None, true), revoked.to_line() + &everywhere.to_line());
    assert_eq!(changes.apply(&admin.to_line(), None, false), admin.to_line());
}

#[test]
fn released_directory_gets_pools_by_service_and_the_relay() {
    let dir = cluster(PLAIN);
    let edit = |file: &str, from: &str, to: &str| {
        let text = fs::read_to_string(dir.path().join(file)).unwrap();
        assert!(text.contains(from), "{from}");
        fs::write(dir.path().join(file), text.replace(from, to)).unwrap();
    };
    edit("192.0.2.1/seawall.toml", "service = \"registry\"", "backends = ['192.0.2.1:8500']");
    edit("192.0.2.1/seawall.toml", "service = \"operator\"", "backends = ['192.0.2.1:7000']");
    edit("patroni/192.0.2.11/config.yml", "127.0.0.1:8520", "192.0.2.3:8500");
    for file in [patroni::MEMBERS, "registries", "seawall-relay.service"] {
        fs::remove_file(dir.path().join("patroni/192.0.2.11").join(file)).unwrap();
    }

    refresh(dir.path()).unwrap();
    assert_same_as_new(dir.path(), PLAIN);
}

#[test]
fn changes_that_the_cluster_cannot_make_are_refused() {
    let plain = Membership::read(cluster(PLAIN).path()).unwrap();
    let regions = Membership::read(cluster(REGIONS).path()).unwrap();
    let region = |text: &str| toml::from_str(text).unwrap();
    for (result, part) in [
        (plain.without_host("192.0.2.9", None), "not a host"),
        (plain.without_host("192.0.2.1", None), "at least 3 must remain"),
        (plain.without_host("192.0.2.1", Some("192.0.2.11")), "already a host"),
        (plain.with_host("192.0.2.11", Role::Database, None), "twice"),
        (plain.with_region(region(NEW_REGION)), "three sites"),
        (regions.without_host("192.0.2.99", None), "need their witness"),
        (regions.without_host("192.0.2.14", None), "at least 1 must remain"),
        (regions.without_host("192.0.2.4", Some("192.0.2.9")), "only copy"),
        (regions.with_region(region(&format!("{NEW_REGION}share = 1"))), "share"),
        (regions.with_region(region(&NEW_REGION.replace("ap", "eu"))), "used twice"),
    ] {
        let error = result.err().expect(part).to_string();
        assert!(error.contains(part), "{error}");
    }
}
