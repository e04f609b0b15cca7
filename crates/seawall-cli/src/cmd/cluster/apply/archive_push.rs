//! Runs `archive_command` through a script that keeps an outage of the archive from holding up writes.

use seawall_backup::pgbackrest::{ARCHIVE_WRAPPER, Postgres};

use crate::cmd::cluster::yaml;
use crate::exit::Failure;

pub(super) const NAME: &str = "archive-push.sh";
pub(super) const SCRIPT: &str = include_str!("archive-push.sh");

/// Sets the command in the text of Patroni's file, which overrides the one in the registry.
pub(super) fn configure(text: &str, postgres: &Postgres) -> Result<String, Failure> {
    let [_, (key, command), _] = postgres.server_settings();
    let text = yaml::remove(text, &format!("postgresql.parameters.{key}"));
    let line = format!("    {key}: \"/bin/sh {ARCHIVE_WRAPPER} {command}\"\n");
    yaml::append(&text, "postgresql.parameters", &line)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    const MOCKS: &str = r#"
sleep() { [ ! -e checked ] && : >checked; }
timeout() { case $* in *patronictl*) printf "$MEMBERS" ;; *) return $PROBE ;; esac; }
"#;

    #[test]
    fn a_push_is_abandoned_only_if_writes_wait_for_a_silent_archive() {
        // The push lasts for one check.
        let script = [MOCKS, &SCRIPT.replace(r#"exec "$@""#, "wait")].concat();
        for (state, path, probe, [leader, standby], is_abandoned) in [
            ("ready", "pg_wal/1", "137", ["running", "stopped"], false),
            ("stopping", "pg_wal/1", "1", ["stopping", "running"], false),
            ("stopping", "pg_wal/1", "137", ["stopping", "running"], true),
            ("stopping", "pg_wal/1", "137", ["running", "streaming"], false),
            ("ready", "/pg_wal/1", "137", ["running", "stopped"], true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("postmaster.pid"), state).unwrap();
            let members = format!("s\ta\ta\tLeader\t{leader}\ns\tb\tb\tReplica\t{standby}\n");
            let mut shell = Command::new("sh");
            shell.current_dir(&dir).env("PROBE", probe).env("MEMBERS", members);
            shell.args(["-c", &script, "sh", "pgbackrest", "--config=c", "--stanza=s", "archive-push", path]);
            let output = shell.output().unwrap();
            assert_eq!(output.status.success(), !is_abandoned, "{state} {path} {probe} {leader}: {output:?}");
        }
    }
}
