//! `cargo xtask verify features`: the builds that leave systems out compile, and refuse those systems' data.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run::{self, Failure};

const MANIFEST: &str = "crates/seawall-cli/Cargo.toml";
/// A build without features compiles none of these.
const LEFT_OUT: &[&str] = &["links", "chat", "graph", "feed", "operator", "deploy", "drill"];

pub(super) fn verify() -> Result<(), Failure> {
    for feature in features()? {
        run::checked(cargo("check").arg("--features").arg(format!("seawall-cli/{feature}")))?;
    }
    check_dependencies()?;
    run::checked(&mut cargo("build"))?;

    let dir = target_dir().join("scratch");
    let data = dir.join("data");
    if dir.exists() {
        fs::remove_dir_all(&dir).map_err(Failure::io("remove", &dir))?;
    }
    fs::create_dir_all(&data).map_err(Failure::io("create", &data))?;
    fs::write(data.join("format"), "1").map_err(Failure::io("write in", &data))?;

    run::checked(&mut seawall(&dir, "config check --set chat.shards=2 --set operator.forget_after=1h"))?;
    check_backup(&dir)?;
    for (args, feature) in [
        ("chat", "chat"),
        ("help chat", "chat"),
        ("config check chat", "chat"),
        ("restore --data other --only chat", "chat"),
        ("status --help", "operator"),
        ("config check --set app.shop.command=['sh']", "operator"),
        ("drill list", "drills"),
    ] {
        expect_refusal(&mut seawall(&dir, args), feature)?;
    }
    check_shared_uploads(&dir)?;

    fs::write(data.join("chat-0.db"), "").map_err(Failure::io("write in", &data))?;
    expect_refusal(&mut seawall(&dir, "backup run --data data"), "chat")
}

fn check_dependencies() -> Result<(), Failure> {
    let tree = run::capture(cargo("tree").args(["--edges=normal", "--prefix=none"]))?;
    match LEFT_OUT.iter().find(|name| tree.contains(&format!("seawall-{name} v"))) {
        Some(name) => Err(Failure::new(format!("a build without features compiles seawall-{name}"))),
        None => Ok(()),
    }
}

/// A backup has the files that a left-out system's settings name.
fn check_backup(dir: &Path) -> Result<(), Failure> {
    let schema = dir.join("schema.toml");
    fs::write(&schema, "# No types.").map_err(Failure::io("write", &schema))?;
    let schema = schema.canonicalize().map_err(Failure::io("find", &schema))?;

    run::checked(seawall(dir, "backup run --data data").env("SEAWALL_GRAPH__SCHEMA", &schema))?;
    run::checked(&mut seawall(dir, "restore --data copy"))?;

    let restored = dir.join(format!("copy/backup/config{}", schema.display()));
    fs::metadata(&restored).map(drop).map_err(Failure::io("find", &restored))
}

/// Neither the command nor the archiver takes a backup without a left-out system's shared uploads.
fn check_shared_uploads(dir: &Path) -> Result<(), Failure> {
    // Reserves an address for the URL. The registry cannot bind it, so `up` ends even if it fails to refuse.
    let no_port = |error: std::io::Error| Failure::new(format!("cannot reserve a port: {error}"));
    let reserved = TcpListener::bind("127.0.0.1:0").map_err(no_port)?;
    let addr = reserved.local_addr().map_err(no_port)?.to_string();

    for args in ["backup run --data data --only data", "up registry --data archived"] {
        let mut command = seawall(dir, args);
        command.env("SEAWALL_STORE__URL", format!("postgres://seawall@{addr}/seawall"));
        command.env("SEAWALL_CHAT__FILES__URL", dir.join("files"));
        command.env("SEAWALL_DISCOVERY__REGISTRY", &addr);
        command.env("SEAWALL_REGISTRY__LISTEN", &addr);
        command.env("SEAWALL_REGISTRY__CLUSTER__LISTEN", "127.0.0.1:0");
        expect_refusal(&mut command, "chat")?;
    }
    Ok(())
}

fn seawall(dir: &Path, args: &str) -> Command {
    let mut command = run::command(target_dir().join("debug/seawall"));
    command.args(args.split(' ')).current_dir(dir).env_clear();
    command.env("SEAWALL_BACKUP__URL", dir.join("backups"));
    command
}

/// Apart from the default one, where the tests expect the full binary.
fn target_dir() -> PathBuf {
    run::target_dir().join("features")
}

fn cargo(verb: &str) -> Command {
    let mut command = run::cargo([verb, "--locked", "-p", "seawall", "--no-default-features"]);
    command.env("CARGO_TARGET_DIR", target_dir());
    command
}

fn features() -> Result<Vec<String>, Failure> {
    let text = fs::read_to_string(MANIFEST).map_err(Failure::io("read", Path::new(MANIFEST)))?;
    let manifest =
        text.parse::<toml::Table>().map_err(|error| Failure::new(format!("{MANIFEST}: {error}")))?;
    let features = manifest.get("features").and_then(toml::Value::as_table);
    let features = features.ok_or_else(|| Failure::new(format!("{MANIFEST} has no features")))?;
    Ok(features.keys().filter(|name| *name != "default").cloned().collect())
}

fn expect_refusal(command: &mut Command, feature: &str) -> Result<(), Failure> {
    let output = command.output().map_err(|error| run::cannot_run(command, &error))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() || !errors.contains(&format!("this build leaves out {feature}")) {
        return Err(Failure::new(format!("`{}` did not refuse {feature}: {errors}", run::display(command))));
    }
    Ok(())
}
