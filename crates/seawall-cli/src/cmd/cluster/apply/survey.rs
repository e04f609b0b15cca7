//! What a host has now.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

use super::effect::Action;
use super::role::{Files, Host};
use super::ssh::{Script, Ssh};
use crate::exit::Failure;

/// The revision of a host that no run has changed.
pub(super) const NO_REVISION: &str = "none";

/// The path and digest of each file that was installed. After an interrupted run a path has several digests.
pub(super) type Record = BTreeSet<(String, String)>;

#[derive(Default)]
pub(super) struct Survey {
    pub(super) revision: String,
    /// The digest of the installed binary, or empty.
    pub(super) binary: String,
    pub(super) version: String,
    /// By role.
    pub(super) records: BTreeMap<String, Record>,
    /// The roles that were changed and have not been seen healthy since.
    pub(super) unconfirmed: Vec<String>,
    /// By path.
    pub(super) digests: BTreeMap<String, String>,
    /// The contents of the configuration files and units.
    pub(super) texts: Files,
    pub(super) units: BTreeMap<String, UnitState>,
    /// The data directories of the servers that accept writes.
    pub(super) primaries: Vec<String>,
    /// Those that `cluster restore` has filled, until their first start.
    pub(super) restored: Vec<String>,
}

#[derive(Default, Clone, Copy)]
pub(super) struct UnitState {
    pub(super) is_active: bool,
    pub(super) is_enabled: bool,
    /// Whether its process runs anything but the installed binary.
    pub(super) has_other_binary: bool,
    pub(super) pending: Option<Action>,
}

/// As `sha256sum` prints it.
pub(super) fn digest(contents: &[u8]) -> String {
    Sha256::digest(contents).iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Survey {
    pub(super) fn take(ssh: &Ssh, host: &Host, with_binary: bool) -> Result<Survey, Failure> {
        let mut script = Script::default();
        script.call(&["describe_host"]);
        if with_binary {
            script.call(&["describe_binary"]);
        }
        for role in &host.roles {
            let mut describe = vec!["describe_role", role.kind.name()];
            describe.extend(role.files.keys().map(String::as_str));
            script.call(&describe);
            role.units.iter().for_each(|unit| script.call(&["describe_unit", &unit.name]));
            role.servers.iter().for_each(|server| script.call(&["describe_server", &server.data_dir]));
        }

        let survey = Survey::parse(&ssh.run(&host.name, &script)?);
        if survey.revision.is_empty() {
            return Err(Failure::Failed(format!("{}: the login did not run the command", host.name)));
        }
        Ok(survey)
    }

    /// Ignores unknown lines, which a login script may print.
    pub(super) fn parse(output: &str) -> Survey {
        let mut survey = Survey::default();
        for line in output.lines() {
            match Vec::from_iter(line.split(' '))[..] {
                ["revision", revision] => survey.revision = revision.into(),
                ["binary", digest, version] => {
                    survey.binary = digest.into();
                    survey.version = version.into();
                }
                ["unconfirmed", role] => survey.unconfirmed.push(role.into()),
                ["recorded", role, digest, path] => {
                    survey.records.entry(role.into()).or_default().insert((path.into(), digest.into()));
                }
                ["file", path, digest] => drop(survey.digests.insert(path.into(), digest.into())),
                ["text", path, text] => {
                    survey.texts.extend(STANDARD.decode(text).map(|text| (path.into(), text)))
                }
                ["active", unit] => survey.unit(unit).is_active = true,
                ["enabled", unit] => survey.unit(unit).is_enabled = true,
                ["other-binary", unit] => survey.unit(unit).has_other_binary = true,
                ["pending", unit, "reload"] => survey.unit(unit).pending = Some(Action::Reload),
                ["pending", unit, "restart"] => survey.unit(unit).pending = Some(Action::Restart),
                ["primary", ..] => survey.primaries.extend(line.strip_prefix("primary ").map(str::to_owned)),
                ["restored", ..] => survey.restored.extend(line.strip_prefix("restored ").map(str::to_owned)),
                _ => {}
            }
        }
        survey
    }

    fn unit(&mut self, name: &str) -> &mut UnitState {
        self.units.entry(name.into()).or_default()
    }
}

/// Whether the server in `data_dir` accepts writes at this moment.
pub(super) fn is_primary(ssh: &Ssh, host: &str, data_dir: &str) -> Result<bool, Failure> {
    Ok(!Survey::parse(&ssh.call(host, &["describe_server", data_dir])?).primaries.is_empty())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn each_wanted_or_recorded_file_is_described_once() {
        let dir = tempfile::tempdir().unwrap();
        let calls = r#"cd "$0"; STATE=.
            for name in old both.toml new; do printf $name >$name; done
            printf '1 %s\n' old both.toml deleted >seawall.files
            describe_role seawall missing both.toml new
            describe_role database missing"#;
        let script = [include_str!("host.sh"), calls].concat();
        let output = Command::new("sh").args(["-c", &script]).arg(dir.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");

        let text = String::from_utf8(output.stdout).unwrap();
        let survey = Survey::parse(&text);
        let digests = ["old", "both.toml", "new"].map(|name| (name.to_owned(), digest(name.as_bytes())));
        assert_eq!(survey.digests, BTreeMap::from(digests));
        assert_eq!(survey.texts["both.toml"], b"both.toml");
        assert_eq!(text.matches("file ").count(), 3);
    }
}
