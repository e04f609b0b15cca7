//! Where the secrets of the current members are in the operator's directory.

use std::fs;
use std::path::{Path, PathBuf};

use seawall_deploy::directory::{self, Manifest, Staging};
use seawall_deploy::regions::GLOBAL_DIRECTORY;
use seawall_deploy::{host, patroni, yaml};
use seawall_net::resolve::with_port;

use super::step::Psql;
use crate::config::Config;
use crate::exit::Failure;

pub(super) struct Layout {
    pub(super) dir: PathBuf,
    pub(super) manifest: Manifest,
    pub(super) admin_token: PathBuf,
    /// Not empty.
    pub(super) hosts: Vec<HostDir>,
    pub(super) global: Vec<HostDir>,
    pub(super) databases: Vec<HostDir>,
    /// The names of Patroni's configuration files in each of `databases`.
    pub(super) patroni_files: Vec<String>,
}

/// The directory of one role of a host.
pub(super) struct HostDir {
    pub(super) host: String,
    pub(super) dir: PathBuf,
}

/// One PostgreSQL server, as its Patroni is configured now.
pub(super) struct Server<'a> {
    pub(super) role: &'a HostDir,
    pub(super) file: &'a str,
    pub(super) yml: String,
}

impl Layout {
    pub(super) fn read(dir: &Path, admin_token: PathBuf) -> Result<Layout, Failure> {
        let manifest = Manifest::read(dir)?;
        let topology = manifest.topology(dir)?;
        let members = topology.iter().flat_map(|topology| topology.global_members());
        let members: Vec<String> = members.map(|member| member.host).collect();

        Ok(Layout {
            dir: dir.to_owned(),
            admin_token,
            hosts: HostDir::below(dir, &manifest.hosts),
            global: HostDir::below(&dir.join(GLOBAL_DIRECTORY), &members),
            databases: HostDir::below(&dir.join(patroni::DIRECTORY), &manifest.patroni),
            patroni_files: patroni::config_files(topology.as_ref()),
            manifest,
        })
    }

    /// The roles that run a registry server.
    pub(super) fn registries(&self) -> impl Iterator<Item = &HostDir> {
        self.hosts.iter().chain(&self.global)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &HostDir> {
        self.registries().chain(&self.databases)
    }

    pub(super) fn servers(&self) -> Result<Vec<Server<'_>>, Failure> {
        let mut servers = Vec::new();
        for role in &self.databases {
            for file in &self.patroni_files {
                servers.push(Server { role, file, yml: role.read(file)? });
            }
        }
        Ok(servers)
    }
}

impl HostDir {
    fn below(parent: &Path, hosts: &[String]) -> Vec<HostDir> {
        hosts.iter().map(|host| HostDir { host: host.clone(), dir: parent.join(host) }).collect()
    }

    pub(super) fn read(&self, name: &str) -> Result<String, Failure> {
        Ok(directory::read(&self.dir.join(name))?)
    }

    pub(super) fn write(&self, name: &str, contents: &str) -> Result<(), Failure> {
        replace(&self.dir, name, contents)
    }

    pub(super) fn registry_address(&self) -> Result<String, Failure> {
        Ok(with_port(&self.host, self.config()?.registry.listen.port()))
    }

    pub(super) fn raft_address(&self) -> Result<String, Failure> {
        Ok(with_port(&self.host, self.config()?.registry.cluster.listen.port()))
    }

    fn config(&self) -> Result<Config, Failure> {
        Config::load_for(Some(&self.dir.join(host::CONFIG)), &[], &[])
    }
}

impl Server<'_> {
    pub(super) fn get(&self, key: &str) -> Result<String, Failure> {
        let missing = || Failure::cannot_read(&self.role.dir.join(self.file), format!("it has no {key}"));
        yaml::get(&self.yml, key).ok_or_else(missing)
    }

    pub(super) fn api_address(&self) -> Result<String, Failure> {
        self.get("restapi.connect_address")
    }

    pub(super) fn psql(&self) -> Result<Psql, Failure> {
        let address = self.get("postgresql.connect_address")?;
        Ok(Psql {
            program: Path::new(&self.get("postgresql.bin_dir")?).join("psql"),
            socket_dir: self.get("postgresql.parameters.unix_socket_directories")?,
            host: self.role.host.clone(),
            port: address.rsplit(':').next().unwrap_or_default().to_owned(),
        })
    }
}

/// Replaces a file atomically and keeps its mode, or creates a private one.
pub(super) fn replace(dir: &Path, name: &str, contents: &str) -> Result<(), Failure> {
    let staging = Staging::new(dir)?;
    let staged = staging.path().join(name);
    directory::write(&staged, contents)?;
    if let Ok(old) = dir.join(name).metadata() {
        fs::set_permissions(&staged, old.permissions())
            .map_err(|error| Failure::cannot_write(&staged, error))?;
    }
    Ok(staging.commit()?)
}
