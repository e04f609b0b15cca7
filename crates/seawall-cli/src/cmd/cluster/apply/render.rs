//! Works out what each host should have from the operator's directory, which it leaves unchanged.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use seawall_deploy::directory::{self, Manifest, Staging};
use seawall_deploy::{host, patroni, yaml};
use seawall_operator::regions::topology::{self, Topology};
use toml::Table;

use super::role::{
    DIRECTORIES_DROP_IN, Files, GATE_DROP_IN, Host, Kind, PATRONI_MODULES, Purpose, RESTART_DROP_IN, Role,
    Server, Unit,
};
use super::settings::{self, Settings};
use super::source;
use crate::cmd::cluster::{gate, members};
use crate::config::sharded::FILES_URL_KEYS;
use crate::config::{self, Config};
use crate::exit::Failure;

const RESTART: &str = include_str!("restart.conf");
const EARLY_RELOAD: &str = include_str!("early-reload.conf");
const APPLICATIONS: &str = include_str!("applications.conf");
const CLOCK_DROP_IN: &str = include_str!("clock.conf");
const BACKUP_UNIT: &str = include_str!("seawall-backup.service");
/// PostgreSQL's own settings follow from these.
const ARCHIVE_KEYS: [&str; 3] =
    ["backup.postgres.archive_timeout", "backup.postgres.stanza", "backup.postgres.work_dir"];

pub(super) fn hosts(dir: &Path, manifest: &Manifest) -> Result<Vec<Host>, Failure> {
    let topology = manifest.topology(dir)?;
    let settings = Settings::read(dir)?;
    let mut roles: Vec<(String, Kind)> = Vec::new();
    roles.extend(manifest.hosts.iter().map(|name| (name.clone(), Kind::Seawall)));
    roles.extend(manifest.patroni.iter().map(|name| (name.clone(), Kind::Database)));
    roles
        .extend(topology.iter().flat_map(Topology::global_members).map(|member| (member.host, Kind::Global)));
    let copy = refreshed_copy(dir, manifest, &roles)?;

    let mut hosts = Vec::new();
    for name in BTreeSet::from_iter(roles.iter().map(|(name, _)| name)) {
        let mut regions = topology.iter().flat_map(|topology| &topology.regions);
        let region = regions.find(|region| region.databases.contains(name));
        let mut host = Host {
            name: name.clone(),
            roles: Vec::new(),
            observers: region.map_or(&manifest.hosts, |region| &region.hosts).clone(),
            databases: region.map_or(&manifest.patroni, |region| &region.databases).clone(),
        };
        for (_, kind) in roles.iter().filter(|(other, _)| other == name) {
            let mut draft = Draft::read(dir, copy.path(), name, *kind)?;
            match kind {
                Kind::Global => draft.add_units(Some("seawall-global.service"))?,
                Kind::Seawall => draft.add_seawall(&settings)?,
                Kind::Database => draft.add_database(&settings.for_backups(), topology.as_ref())?,
            }
            host.roles.push(draft.finish());
        }
        hosts.push(host);
    }
    Ok(hosts)
}

/// A temporary copy of the hosts' directories, with what an earlier release did not write.
fn refreshed_copy(dir: &Path, manifest: &Manifest, roles: &[(String, Kind)]) -> Result<Staging, Failure> {
    let copy = Staging::new(dir)?;
    manifest.write(copy.path())?;
    if manifest.regions {
        directory::write(&copy.path().join(topology::FILE), directory::read(&dir.join(topology::FILE))?)?;
    }
    for (name, kind) in roles {
        source::write_dir(&kind.source(copy.path(), name), &source::read_dir(&kind.source(dir, name))?)?;
    }
    members::refresh(copy.path()).map_err(|failure| relocate(failure, copy.path(), dir))?;
    Ok(copy)
}

/// Makes an error name the user's file instead of its copy.
fn relocate(failure: Failure, copy: &Path, original: &Path) -> Failure {
    let rename = |text: String| text.replace(&*copy.to_string_lossy(), &original.to_string_lossy());
    match failure {
        Failure::Config(problems) => Failure::Config(problems.into_iter().map(rename).collect()),
        other => Failure::Failed(rename(other.to_string())),
    }
}

/// The same for a file that was merged with the settings. Its line numbers are those of neither source, and are left out.
fn name_sources(problem: &str, merged: &Path, original: &Path) -> String {
    let Some((before, after)) = problem.split_once(&*merged.to_string_lossy()) else {
        return problem.to_owned();
    };
    let is_digit = |c: char| c.is_ascii_digit();
    let line = after.strip_prefix(':').filter(|rest| rest.starts_with(is_digit));
    let after = line.map_or(after, |rest| rest.trim_start_matches(is_digit));
    format!(
        "{before}{} merged with {}{}",
        original.display(),
        settings::FILE,
        name_sources(after, merged, original)
    )
}

/// A role whose files still go by their names.
struct Draft<'a> {
    host: &'a str,
    source: PathBuf,
    copy: PathBuf,
    role: Role,
}

impl<'a> Draft<'a> {
    fn read(dir: &Path, copy: &Path, host: &'a str, kind: Kind) -> Result<Draft<'a>, Failure> {
        let source = kind.source(dir, host);
        let copy = kind.source(copy, host);
        let role = Role {
            kind,
            files: source::read_dir(&copy)?,
            originals: source::read_dir(&source)?,
            units: Vec::new(),
            servers: Vec::new(),
            shared_dirs: Vec::new(),
        };
        Ok(Draft { host, source, copy, role })
    }

    fn finish(mut self) -> Role {
        for Server { unit, data_dir, .. } in &self.role.servers {
            let variable = format!("SEAWALL_PATRONI_STATE={data_dir}/patroni.dynamic.json");
            let restart = RESTART.replace("{environment}", &format!("{:?}", variable.replace('%', "%%")));
            self.role.files.insert(format!("{unit}.d/{RESTART_DROP_IN}"), restart.into());
            self.role.files.insert(format!("{unit}.d/00-clock.conf"), CLOCK_DROP_IN.into());
            self.role.files.extend(PATRONI_MODULES.map(|(name, text)| (name.into(), text.into())));
        }
        for unit in self.role.units.iter().filter(|unit| matches!(unit.purpose, Purpose::Seawall)) {
            self.role.files.insert(format!("{}.d/{RESTART_DROP_IN}", unit.name), EARLY_RELOAD.into());
        }

        let kind = self.role.kind;
        let by_path = |files: Files| files.into_iter().map(|(name, file)| (kind.path(&name), file)).collect();
        Role { files: by_path(self.role.files), originals: by_path(self.role.originals), ..self.role }
    }

    fn text(&self, name: &str) -> Result<String, Failure> {
        let file = self.role.files.get(name).and_then(|file| String::from_utf8(file.clone()).ok());
        file.ok_or_else(|| Failure::cannot_read(&self.source.join(name), "it is missing, or is not UTF-8"))
    }

    fn table(&self, name: &str) -> Result<Table, Failure> {
        config::parse(&self.text(name)?, &self.source.join(name).display().to_string())
    }

    /// Lists the units that are among the files.
    fn add_units(&mut self, main: Option<&str>) -> Result<(), Failure> {
        main.map(|name| self.text(name)).transpose()?;
        for name in self.role.files.keys().filter(|name| name.ends_with(".service")) {
            let purpose = if main == Some(name) { Purpose::Seawall } else { Purpose::Helper };
            self.role.units.push(Unit { name: name.clone(), purpose });
        }
        Ok(())
    }

    fn add_seawall(&mut self, settings: &Settings) -> Result<(), Failure> {
        let mut table = self.table(host::CONFIG)?;
        if settings::get(&settings.table, "backup.url").is_some()
            && settings::get(&table, "backup.url").is_none()
        {
            host::set(&mut table, "backup.host", host::plain_name(self.host))?;
        }
        let config = self.add_config(host::CONFIG, table, settings)?;

        if config.operator.scaling.group.iter().any(|(name, group)| group.is_application(name)) {
            self.role.files.insert("seawall.service.d/applications.conf".into(), APPLICATIONS.into());
        }
        if !self.role.shared_dirs.is_empty() {
            // With the minus sign, a missing directory does not keep the unit from starting.
            let line =
                |dir: &String| format!("ReadWritePaths={:?}\n", format!("-{}", dir.replace('%', "%%")));
            let lines: String = self.role.shared_dirs.iter().map(line).collect();
            let text = format!("[Unit]\nAfter=remote-fs.target\n\n[Service]\n{lines}");
            self.role.files.insert(DIRECTORIES_DROP_IN.into(), text.into());
        }
        self.add_units(Some("seawall.service"))
    }

    /// Stores `table` with the settings as the file `name`, and validates it.
    fn add_config(&mut self, name: &str, mut table: Table, settings: &Settings) -> Result<Config, Failure> {
        if !settings.table.is_empty() {
            settings.apply(&mut table, &mut self.role.files)?;
            host::set(&mut table, "up.paths_relative_to", "file")?;
            let text = format!("# Written by `seawall cluster apply`, with {}.\n\n{table}", settings::FILE);
            self.role.files.insert(name.to_owned(), text.into());
        }
        let keys = std::iter::once("backup.url").chain(FILES_URL_KEYS.iter().map(String::as_str));
        for url in keys.filter_map(|key| settings::get(&table, key)?.as_str()) {
            let dir = url.strip_prefix("file://").unwrap_or(url).to_owned();
            if dir.starts_with('/') && !self.role.shared_dirs.contains(&dir) {
                self.role.shared_dirs.push(dir);
            }
        }

        source::write_dir(&self.copy, &self.role.files)?;
        let file = self.copy.join(name);
        let origin = self.source.join(name);
        Config::load_without_environment(&file).map_err(|failure| match failure {
            Failure::Config(problems) if !settings.table.is_empty() => {
                Failure::Config(problems.iter().map(|text| name_sources(text, &file, &origin)).collect())
            }
            other => relocate(other, &file, &origin),
        })
    }

    fn add_database(&mut self, settings: &Settings, topology: Option<&Topology>) -> Result<(), Failure> {
        self.add_units(None)?;
        self.role.files.values_mut().for_each(patroni::copy_without_slot);
        for file in patroni::config_files(topology) {
            let database = topology.map(|_| file.trim_end_matches(".yml"));
            let unit = patroni::unit(&file, topology.is_some());
            let server = self.server(&file, &unit)?;
            self.role.units.push(Unit { name: unit, purpose: Purpose::Patroni(server.config.clone()) });

            let suffix = database.map(|name| format!("-{name}")).unwrap_or_default();
            self.add_backups(&file, &server.data_dir, &suffix, settings)?;
            self.role.servers.push(server);
        }
        if let Some(topology) = topology.filter(|topology| gate::is_needed(topology)) {
            self.add_gates(topology)?;
        }
        Ok(())
    }

    /// Follows every [`Draft::add_config`], whose copy of the files has no directory for drop-ins.
    fn add_gates(&mut self, topology: &Topology) -> Result<(), Failure> {
        let text = toml::to_string(topology).map_err(Failure::internal)?;
        self.role.files.insert(topology::FILE.into(), text.into());
        for server in &self.role.servers {
            self.role.files.insert(format!("{}.d/{GATE_DROP_IN}", server.unit), gate::DROP_IN.into());
        }
        Ok(())
    }

    fn server(&self, file: &str, unit: &str) -> Result<Server, Failure> {
        let text = self.text(file)?;
        let missing = |key| Failure::cannot_read(&self.source.join(file), format!("it lacks {key}"));
        let get = |key| yaml::get(&text, key).ok_or_else(|| missing(key));
        Ok(Server {
            unit: unit.to_owned(),
            config: Kind::Database.path(file),
            data_dir: get("postgresql.data_dir")?,
            bin_dir: get("postgresql.bin_dir")?,
            port: get("postgresql.listen")?.rsplit(':').next().unwrap_or_default().to_owned(),
        })
    }

    fn add_backups(
        &mut self,
        file: &str,
        data_dir: &str,
        suffix: &str,
        settings: &Settings,
    ) -> Result<(), Failure> {
        let name = format!("backup{suffix}.toml");
        if self.role.files.contains_key(&name) {
            let config = self.add_config(&name, self.table(&name)?, settings)?;
            if ARCHIVE_KEYS.iter().any(|key| settings::get(&settings.table, key).is_some()) {
                self.configure_archiving(file, &config)?;
            }
            self.configure_recovery(file, &config)?;
        } else if settings::get(&settings.table, "backup.url").is_some() {
            let keys = patroni::backup_keys(&format!("{}{suffix}", patroni::SCOPE), data_dir)?;
            patroni::write_backup_config(&self.copy.join(&name), keys, self.host)?;
            self.role.files.insert(name.clone(), source::read_file(&self.copy.join(&name))?);
            let config = self.add_config(&name, self.table(&name)?, settings)?;
            self.configure_archiving(file, &config)?;
            self.configure_recovery(file, &config)?;
        } else {
            return Ok(());
        }

        let config = Kind::Database.path(&name);
        let name = format!("seawall-backup{suffix}.service");
        // The directory may have the user's own version of the unit.
        self.role
            .files
            .entry(name.clone())
            .or_insert_with(|| BACKUP_UNIT.replace("{config}", &config).into());
        self.role.units.retain(|unit| unit.name != name);
        self.role
            .units
            .push(Unit { name, purpose: Purpose::Backup { config, data_dir: data_dir.to_owned() } });
        Ok(())
    }

    /// For a cluster that was created with other settings or without backups. Patroni prefers its file to the registry.
    fn configure_archiving(&mut self, file: &str, config: &Config) -> Result<(), Failure> {
        let mut text = self.text(file)?;
        for (key, value) in config.backup.postgres.server_settings() {
            text = yaml::remove(&text, &format!("postgresql.parameters.{key}"));
            text = yaml::append(&text, "postgresql.parameters", &format!("    {key}: \"{value}\"\n"))?;
        }
        self.role.files.insert(file.to_owned(), text.into());
        Ok(())
    }

    /// Sets `restore_command`, unless the cluster was created with this one or the file has the user's.
    fn configure_recovery(&mut self, file: &str, config: &Config) -> Result<(), Failure> {
        self.role
            .files
            .entry(patroni::ARCHIVE_GET_NAME.into())
            .or_insert_with(|| patroni::ARCHIVE_GET.into());

        let postgres = &config.backup.postgres;
        let command = patroni::restore_command(&postgres.config_file(), &postgres.stanza);
        let text = self.text(file)?;
        if !text.contains(&command) && !yaml::has(&text, "postgresql.recovery_conf") {
            let lines = format!("  recovery_conf:\n    restore_command: {command}\n");
            self.role.files.insert(file.to_owned(), yaml::append(&text, "postgresql", &lines)?.into());
        }
        Ok(())
    }
}
