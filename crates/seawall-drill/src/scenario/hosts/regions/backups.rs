//! The S3 service outside the regions, and the commands that back the database up to it and restore it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use seawall_rig::hosts::{Host, Patroni, S3};

use super::super::cluster::{Cluster, succeed};
use super::super::setup::Setup;
use super::EAST;
use crate::scenario::{DrillError, Mechanism, RunContext};

/// In place of a minute, so that a short run has writes on both sides of it.
pub(super) const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(15);
const CONFIG: &str = "/etc/patroni/backup-east.toml";
const DATA_DIR: &str = "/var/lib/postgresql/seawall-east";

pub(super) fn url() -> String {
    format!("s3://{}/seawall", S3::BUCKET)
}

/// Adds the S3 settings to the files of `host`, as its administrator would.
pub(super) fn configure(ctx: &RunContext, setup: &Setup, s3: &S3, host: &Host) -> Result<(), DrillError> {
    let own = setup.dir.join(host.name());
    let patroni = setup.patroni_dir(host);
    let is_archiving = !ctx.options.without.contains(&Mechanism::Backup);
    let seconds = if is_archiving { ARCHIVE_TIMEOUT.as_secs() } else { 3600 };

    let edit =
        |file: &Path, from: &str, to: &str| fs::write(file, fs::read_to_string(file)?.replace(from, to));
    let add_s3 = |dir: &Path, file: &str, prefix: &str| {
        fs::copy(s3.ca_file(), dir.join("s3-ca.pem"))?;
        fs::write(dir.join("s3.credentials"), S3::CREDENTIALS)?;
        let section = format!(
            "\n[backup.s3]\nendpoint = '{}'\nca_file = '{prefix}s3-ca.pem'\ncredentials_file = '{prefix}s3.credentials'\n",
            s3.endpoint()
        );
        fs::write(dir.join(file), fs::read_to_string(dir.join(file))? + &section)
    };
    let section = format!("[backup.postgres]\narchive_timeout = '{seconds}s'");
    add_s3(&own, "seawall.toml", "")
        .and(add_s3(&patroni, "backup-east.toml", "/etc/patroni/"))
        .and(edit(&patroni.join("backup-east.toml"), "[backup.postgres]", &section))
        .and(edit(&patroni.join("east.yml"), "archive_timeout: 60", &format!("archive_timeout: {seconds}")))
        .map_err(DrillError::setup("add the S3 settings"))
}

/// Runs `seawall backup setup` on every database host, the primary first.
pub(super) async fn set_up(ctx: &RunContext, cluster: &Cluster<'_>) -> Result<(), DrillError> {
    for member in &cluster.members()?.all {
        backup(ctx, member, &["setup"]).await?;
    }
    Ok(())
}

pub(super) async fn back_up(ctx: &RunContext, cluster: &Cluster<'_>) -> Result<(), DrillError> {
    backup(ctx, &cluster.members()?.all[EAST], &["run", "--only", "postgres"]).await
}

async fn backup(ctx: &RunContext, member: &Patroni, args: &[&str]) -> Result<(), DrillError> {
    let args = [&["backup"], args, &["--config", CONFIG]].concat();
    succeed(member.start_beside("backup", &ctx.options.binary, &args)?, member.host(), "backup").await
}

/// Restores the database on `host`, before its Patroni starts.
pub(super) async fn restore_database(ctx: &RunContext, setup: &Setup, host: &Host) -> Result<(), DrillError> {
    let args = ["restore", "--config", CONFIG, "--pgdata", DATA_DIR];
    let process =
        Patroni::start_instead(host, &setup.patroni_dir(host), "pgrestore", &ctx.options.binary, &args)?;
    succeed(process, host, "pgrestore").await?;
    // Patroni's saved settings, which may be another region's.
    let args = ["-f", &format!("{DATA_DIR}/patroni.dynamic.json")];
    let process = Patroni::start_instead(host, &setup.patroni_dir(host), "rm", Path::new("rm"), &args)?;
    succeed(process, host, "rm").await
}

/// Restores the registry and the balancer's state on `host`.
pub(super) async fn restore_data(ctx: &RunContext, setup: &Setup, host: &Host) -> Result<(), DrillError> {
    let (config, data) = (setup.dir.join(host.name()).join("seawall.toml"), host.dir().join("data"));
    let args =
        ["restore", "--take-over", "--config", &config.to_string_lossy(), "--data", &data.to_string_lossy()];
    succeed(host.start("restore", &ctx.options.binary, &args)?, host, "restore").await
}
