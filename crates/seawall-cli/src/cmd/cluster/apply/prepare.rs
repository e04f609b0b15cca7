//! Copies the binary and the files to a host and checks them there, without affecting what it runs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::effect::Action;
use super::plan::{Plan, Step};
use super::role::{Kind, UNIT_DIR, Unit};
use super::ssh::{Script, Ssh};
use crate::exit::Failure;

pub(super) fn run(ssh: &Ssh, plan: &Plan<'_>) -> Result<(), Failure> {
    let host = &plan.host.name;
    let mut script = Script::default();
    script.call(&["claim", &plan.found.revision]);
    if let Some(binary) = plan.binary {
        ssh.run(host, &script)?;
        ssh.upload_binary(host, &binary.file)?;
        script = ssh.locked();
        script.call(&["accept_binary", &binary.digest]);
    }

    script.call(&["check_binary"]);
    for step in &plan.steps {
        if step.role.kind == Kind::Database {
            database(&mut script, step)
        } else {
            seawall(&mut script, step)
        }
    }
    ssh.run(host, &script).map(drop)
}

fn seawall(script: &mut Script, step: &Step<'_>) {
    script.call(&["create_user"]);
    step.role.shared_dirs.iter().for_each(|dir| script.call(&["share_directory", "seawall", dir]));
    stage(script, step);

    let config = step.role.kind.config();
    let mut check = vec!["check_config", &config];
    check.extend((step.role.kind == Kind::Global).then_some("registry"));
    script.call(&check);
}

fn database(script: &mut Script, step: &Step<'_>) {
    script.call(&["require_program", "patronictl", "patroni python3-consul"]);
    if step.role.units.iter().any(Unit::is_backup) {
        script.call(&["require_program", "pgbackrest", "pgbackrest"]);
    }
    for server in &step.role.servers {
        script.call(&["require_program", &format!("{}/postgres", server.bin_dir), "postgresql"]);
        if step.has_action(&server.unit, Action::Start) {
            script.call(&["free_port", &server.port]);
        }
    }
    step.role.shared_dirs.iter().for_each(|dir| script.call(&["share_repository", dir]));
    stage(script, step);
}

/// Also the unchanged files, which the check of the configuration reads.
fn stage(script: &mut Script, step: &Step<'_>) {
    for (path, contents) in &step.role.files {
        let contents = STANDARD.encode(contents);
        if path.starts_with(UNIT_DIR) {
            script.call(&["stage", path, "root", "644", &contents]);
        } else {
            script.call(&["stage", path, step.role.kind.owner(), "600", &contents]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn a_staged_file_is_synced_once_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let calls = r#"STAGE=$0
            chown() { :; }
            sync() { stat --printf '%a ' "$1"; cat "$1"; }
            stage /etc/seawall/key seawall 600 c2VjcmV0"#;
        let script = [include_str!("host.sh"), calls].concat();
        let output = Command::new("sh").args(["-c", &script]).arg(dir.path()).output().unwrap();
        assert_eq!(output.stdout, b"600 secret", "{output:?}");
    }
}
