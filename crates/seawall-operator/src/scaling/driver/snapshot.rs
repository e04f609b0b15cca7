//! What one release of an application runs on this host, fixed when it is deployed. Every function blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use serde::{Deserialize, Serialize};

use super::dotenv::{self, Variables};
use super::environment::{self, Environment};
use super::error::ProcessError;
use super::process::Program;
use super::user::User;
use crate::scaling::config::Group;

/// Where `/bin/sh` looks if `PATH` is not set.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// It holds secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::scaling) struct Snapshot {
    pub(in crate::scaling) command: Vec<String>,
    /// Absolute, and without symbolic links.
    pub(in crate::scaling) dir: PathBuf,
    /// Without the login's variables, so that starting Seawall from another shell makes no new release.
    pub(in crate::scaling) env: BTreeMap<String, String>,
    /// The variables in which `{host}` and `{port}` are replaced. Only the key `env` is written for Seawall, so a value
    /// from elsewhere may be a template of the application's own.
    #[serde(default)]
    pub(in crate::scaling) templates: BTreeSet<String>,
    pub(in crate::scaling) user: String,
    pub(in crate::scaling) health_path: String,
    pub(in crate::scaling) http: bool,
    pub(in crate::scaling) worker: bool,
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("dir", &self.dir)
            .field("env", &self.env.keys())
            .finish_non_exhaustive()
    }
}

impl Snapshot {
    /// Reads the group's files, and checks that its command can be started.
    pub(in crate::scaling) fn resolve(group: &Group) -> Result<Snapshot, ProcessError> {
        let configured = group.dir.as_deref().unwrap_or(Path::new("."));
        let dir = directory(configured)?;

        let snapshot = Snapshot {
            command: group.command.iter().map(|word| pin(word, configured, &dir)).collect(),
            env: variables(group)?,
            templates: templates(&group.env),
            dir,
            user: group.user.clone(),
            health_path: group.health_path.clone(),
            http: group.http,
            worker: group.worker,
        };
        snapshot.program(None)?;
        Ok(snapshot)
    }

    /// How to start an instance that listens on `addr`. The files are checked again, as they may have been deleted.
    pub(super) fn program(&self, addr: Option<SocketAddr>) -> Result<Program, ProcessError> {
        let dir = directory(&self.dir)?;
        let user = if self.user.is_empty() { None } else { Some(User::find(&self.user)?) };
        self.check_program()?;

        Ok(Program {
            command: self.command.iter().map(|word| substitute(word, addr)).collect(),
            environment: self.environment(user.as_ref(), addr),
            dir: Some(dir),
            user,
            keeps_capabilities: false,
        })
    }

    /// Of two values for one name, the later counts.
    fn environment(&self, user: Option<&User>, addr: Option<SocketAddr>) -> Environment {
        let mut all = environment::login();
        all.extend(user.map(User::environment).unwrap_or_default());
        // Python would hold back its output, because the log is not a terminal.
        all.push(("PYTHONUNBUFFERED".into(), "1".into()));
        if let Some(addr) = addr {
            all.push(("HOST".into(), addr.ip().to_string().into()));
        }

        for (name, value) in &self.env {
            all.push((name.into(), substitute(value, addr.filter(|_| self.templates.contains(name)))));
        }
        // Many `.env` files have the port that is used in development.
        if let Some(addr) = addr {
            all.push(("PORT".into(), addr.port().to_string().into()));
        }
        all
    }

    fn check_program(&self) -> Result<(), ProcessError> {
        let program = self.command.first().map_or("", String::as_str);
        if program.contains('/') {
            return check_executable(self.dir.join(program).components().collect());
        }

        let path = self.env.get("PATH").map(OsString::from).or_else(|| std::env::var_os("PATH"));
        let path = path.unwrap_or_else(|| DEFAULT_PATH.into());
        if std::env::split_paths(&path).any(|dir| check_executable(self.dir.join(dir).join(program)).is_ok())
        {
            return Ok(());
        }

        let advice = if program.contains(' ') {
            "give each word of the command separately"
        } else if self.dir.join(program).is_file() {
            "put ./ before a program in the application's directory"
        } else {
            "install it, or give its full path"
        };
        Err(ProcessError::NotInPath { program: program.to_owned(), advice })
    }
}

fn directory(dir: &Path) -> Result<PathBuf, ProcessError> {
    // The final slash makes a file an error.
    fs::canonicalize(dir.join("")).map_err(|cause| ProcessError::Directory { dir: dir.to_owned(), cause })
}

fn check_executable(file: PathBuf) -> Result<(), ProcessError> {
    match fs::metadata(&file) {
        Ok(found) if found.is_file() && found.permissions().mode() & 0o111 != 0 => Ok(()),
        Ok(_) => Err(ProcessError::NotExecutable(file)),
        Err(cause) => Err(ProcessError::Program { file, cause }),
    }
}

/// Keeps an absolute path into the configured directory from following its link to a later version.
fn pin(word: &str, configured: &Path, resolved: &Path) -> String {
    match Path::new(word).strip_prefix(configured) {
        Ok(rest) if configured.is_absolute() && configured != resolved => {
            resolved.join(rest).display().to_string()
        }
        _ => word.to_owned(),
    }
}

fn templates(env: &Variables) -> BTreeSet<String> {
    let found = env.iter().filter(|(_, value)| value.contains("{host}") || value.contains("{port}"));
    found.map(|(name, _)| name.clone()).collect()
}

fn substitute(text: &str, addr: Option<SocketAddr>) -> OsString {
    let Some(addr) = addr else { return text.into() };
    text.replace("{port}", &addr.port().to_string()).replace("{host}", &addr.ip().to_string()).into()
}

fn variables(group: &Group) -> Result<Variables, ProcessError> {
    let passed = environment::matching(&group.pass_env);
    let mut variables = passed.into_iter().map(as_text).collect::<Result<Variables, _>>()?;

    if let Some(file) = &group.env_file {
        let mut outer: Variables = environment::login().into_iter().flat_map(as_text).collect();
        outer.extend(variables.clone());
        outer.extend(group.env.clone());
        variables.extend(read_env_file(file.clone(), &outer)?);
    }

    for (name, value) in &group.env {
        if !dotenv::is_name(name) || value.contains('\0') {
            return Err(ProcessError::Variable(name.clone()));
        }
        variables.insert(name.clone(), value.clone());
    }
    Ok(variables)
}

fn as_text((name, value): (OsString, OsString)) -> Result<(String, String), ProcessError> {
    let name = name.to_string_lossy().into_owned();
    match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(_) => Err(ProcessError::Variable(name)),
    }
}

fn read_env_file(file: PathBuf, outer: &Variables) -> Result<Variables, ProcessError> {
    match seawall_input::read_to_string(&file) {
        Ok(text) => dotenv::parse(&text, outer).map_err(|cause| ProcessError::EnvSyntax { file, cause }),
        Err(cause) => Err(ProcessError::EnvFile { file, cause }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(dir: &Path, command: &[&str]) -> Group {
        let command = command.iter().copied().map(str::to_owned).collect();
        Group { command, dir: Some(dir.to_owned()), ..Group::default() }
    }

    #[test]
    fn snapshot_keeps_its_version_after_the_link_and_the_file_are_gone() {
        let root = tempfile::tempdir().unwrap();
        let version = root.path().canonicalize().unwrap().join("v1");
        let link = root.path().join("current");
        fs::create_dir(&version).unwrap();
        std::os::unix::fs::symlink(&version, &link).unwrap();
        fs::write(version.join(".env"), "PORT=3000\nKEY=hunter2\nMODE=test").unwrap();
        let mut group = group(&link, &["sh", link.join("run").to_str().unwrap(), "{host}:{port}"]);
        group.env_file = Some(link.join(".env"));
        group.env.insert("MODE".to_owned(), "live".to_owned());

        let snapshot = Snapshot::resolve(&group).unwrap();
        fs::remove_file(link).unwrap();
        fs::remove_file(version.join(".env")).unwrap();
        let program = snapshot.program("127.0.0.1:61000".parse().ok()).unwrap();

        assert_eq!(program.command, ["sh", version.join("run").to_str().unwrap(), "127.0.0.1:61000"]);
        assert_eq!(program.dir, Some(version));
        let env: Variables = program.environment.into_iter().flat_map(as_text).collect();
        let values = ["HOST", "PORT", "KEY", "MODE"].map(|name| env[name].as_str());
        assert_eq!(values, ["127.0.0.1", "61000", "hunter2", "live"]);
        assert!(!format!("{snapshot:?}").contains("hunter2"));
    }

    #[test]
    fn error_names_what_is_missing() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        fs::write(dir.join("shop.js"), "").unwrap();

        for (group, expected) in [
            (group(&dir.join("v2"), &["sh"]), "v2: No such file"),
            (group(&dir.join("shop.js"), &["sh"]), "shop.js: Not a directory"),
            (group(dir, &["no-such-program"]), "\"no-such-program\" in PATH; install it"),
            (group(dir, &["npm start"]), "each word"),
            (group(dir, &["shop.js"]), "put ./ before"),
            (group(dir, &["./shop.js"]), "chmod +x"),
            (group(dir, &["./shop"]), "shop: No such file"),
            (Group { env_file: Some(dir.join(".env")), ..group(dir, &["sh"]) }, ".env: No such file"),
            (Group { user: "no-such-user".to_owned(), ..group(dir, &["sh"]) }, "no user \"no-such-user\""),
        ] {
            let message = Snapshot::resolve(&group).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn file_is_decoded_and_its_placeholders_are_kept() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join(".env");
        let mut group = Group { env_file: Some(file.clone()), ..group(root.path(), &["sh"]) };
        group.env.insert("BIND".to_owned(), "{host}:{port}".to_owned());
        let text = "\u{feff}LINK=https://{host}/café\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();

        for bytes in [text.as_bytes(), utf16.as_slice(), b"LINK=https://{host}/caf\xe9\n".as_slice()] {
            fs::write(&file, bytes).unwrap();
            let program = Snapshot::resolve(&group).unwrap().program("127.0.0.1:61000".parse().ok()).unwrap();

            let env: Variables = program.environment.into_iter().flat_map(as_text).collect();
            assert_eq!(env["LINK"], "https://{host}/café");
            assert_eq!(env["BIND"], "127.0.0.1:61000");
        }
    }
}
