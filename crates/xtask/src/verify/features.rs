//! `cargo xtask verify features`: the builds that leave systems out compile, and refuse those systems' data.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run::{self, Failure};

const MANIFEST: &str = "crates/seawall/Cargo.toml";

pub(super) fn verify() -> Result<(), Failure> {
    for feature in features()? {
        run::checked(cargo("check").arg("--features").arg(feature))?;
    }
    run::checked(&mut cargo("build"))?;

    let dir = target_dir().join("scratch");
    let data = dir.join("data");
    if dir.exists() {
        fs::remove_dir_all(&dir).map_err(Failure::io("remove", &dir))?;
    }
    fs::create_dir_all(&data).map_err(Failure::io("create", &data))?;
    fs::write(data.join("format"), "1").map_err(Failure::io("write in", &data))?;

    let seawall = |args: &str| {
        let mut command = run::command(target_dir().join("debug/seawall"));
        command.args(args.split(' ')).current_dir(&dir).env_clear();
        command.env("SEAWALL_BACKUP__URL", dir.join("backups"));
        command
    };
    for args in ["config check --set chat.shards=2", "backup run --data data", "restore --data copy"] {
        run::checked(&mut seawall(args))?;
    }
    for args in ["chat", "config check chat", "restore --data other --only chat"] {
        expect_refusal(&mut seawall(args))?;
    }

    // Only reserves an address for the URL.
    let no_port = |error: std::io::Error| Failure::new(format!("cannot reserve a port: {error}"));
    let database = TcpListener::bind("127.0.0.1:0").map_err(no_port)?;
    let url = format!("postgres://seawall@{}/seawall", database.local_addr().map_err(no_port)?);
    expect_refusal(
        seawall("backup run --data data --only data")
            .env("SEAWALL_STORE__URL", url)
            .env("SEAWALL_CHAT__FILES__URL", dir.join("files")),
    )?;

    fs::write(data.join("chat-0.db"), "").map_err(Failure::io("write in", &data))?;
    expect_refusal(&mut seawall("backup run --data data"))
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

fn expect_refusal(command: &mut Command) -> Result<(), Failure> {
    let output = command.output().map_err(|error| run::cannot_run(command, &error))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() || !errors.contains("this build leaves out chat") {
        return Err(Failure::new(format!("`{}` did not refuse chat: {errors}", run::display(command))));
    }
    Ok(())
}
