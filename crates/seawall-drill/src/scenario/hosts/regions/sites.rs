//! What a cluster of regions runs besides `seawall up`: the global registry, Patroni, S3 and the clients' resolver.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Host, Network, Patroni, Region, S3};

use super::super::members::Members;
use super::super::setup::{DOMAIN, Setup};
use super::resolver::Resolver;
use super::{CLIENT, DELAY, EAST, Layout, REGIONS, SOUTH, STORAGE, ThirdSite, WITNESS, backups};
use crate::scenario::{DrillError, RunContext};

/// Dropping it kills them.
pub(in crate::scenario::hosts) struct Sites {
    pub(in crate::scenario::hosts) layout: Layout,
    pub(in crate::scenario::hosts) members: Members,
    /// All hosts of the network.
    hosts: Vec<Host>,
    /// By host.
    global_registry: [Option<Process>; WITNESS + 1],
    resolver: Resolver,
    _s3: Option<S3>,
}

impl Sites {
    /// Delays the network, writes the configuration, and starts everything but `seawall up`.
    pub(in crate::scenario::hosts) fn start(
        ctx: &RunContext,
        network: &Network,
        layout: Layout,
    ) -> Result<(Setup, Sites), DrillError> {
        let hosts = network.hosts();
        let regions: Vec<Region> = hosts[..=WITNESS].iter().map(|host| Region::new(&[host])).collect();
        network.separate(&regions, DELAY, ctx.clock.clone())?;

        let (file, bin_dir) = (hosts[CLIENT].dir().join("regions.toml"), Patroni::bin_dir()?);
        fs::write(&file, topology(hosts, layout)).map_err(DrillError::setup("write regions.toml"))?;
        let flags = ["--regions", &file.to_string_lossy(), "--postgres-bin-dir", &bin_dir.to_string_lossy()];
        let has_s3 = layout.third_site == Some(ThirdSite::RegionAndS3);
        let (s3, url) = (has_s3.then(|| S3::create(&hosts[STORAGE])).transpose()?, backups::url());
        let backup: &[&str] = if has_s3 { &["--backup-url", &url] } else { &[] };
        let setup = Setup::init_on(ctx, &hosts[CLIENT], &[&flags[..], backup].concat())?;
        let nodes = &hosts[..layout.regions()];
        if let Some(s3) = &s3 {
            nodes.iter().try_for_each(|node| backups::configure(ctx, &setup, s3, node))?;
        }

        let resolver = Resolver::start(nodes.iter().map(Host::ip).collect(), format!("links.{DOMAIN}"));
        let members = Members::start(&setup, nodes)?;
        let mut sites = Sites {
            layout,
            members,
            hosts: hosts.to_vec(),
            global_registry: Default::default(),
            resolver,
            _s3: s3,
        };
        (0..=WITNESS).try_for_each(|host| sites.start_global_registry(ctx, &setup, host))?;
        Ok((setup, sites))
    }

    /// The directory of the global registry's member on `host`.
    pub(super) fn global_registry_data(&self, host: usize) -> PathBuf {
        self.hosts[host].dir().join("global")
    }

    /// Starts the member on `host`, if the layout has one there.
    pub(in crate::scenario::hosts) fn start_global_registry(
        &mut self,
        ctx: &RunContext,
        setup: &Setup,
        host: usize,
    ) -> Result<(), DrillError> {
        let config = setup.dir.join("global").join(self.hosts[host].name()).join("seawall.toml");
        self.stop_global_registry(host);
        if config.exists() {
            let data = self.global_registry_data(host);
            let args =
                ["up", "registry", "--config", &config.to_string_lossy(), "--data", &data.to_string_lossy()];
            self.global_registry[host] =
                Some(self.hosts[host].start("global", &ctx.options.binary, &args)?);
        }
        Ok(())
    }

    pub(super) fn stop_global_registry(&mut self, host: usize) {
        self.global_registry[host] = None;
    }

    /// Cuts the power of these regions at the same moment, and deletes all but their logs.
    pub(in crate::scenario::hosts) fn destroy(&mut self, regions: &[usize]) -> Result<(), DrillError> {
        Region::new(&regions.iter().map(|region| &self.hosts[*region]).collect::<Vec<_>>()).power_off()?;
        for &region in regions {
            self.stop_global_registry(region);
            Patroni::erase(&self.hosts[region])?;
            fs::remove_dir_all(self.global_registry_data(region))
                .and(fs::remove_dir_all(self.hosts[region].dir().join("data")))
                .map_err(DrillError::setup("delete a region's data"))?;
        }
        Ok(())
    }

    /// Fails if a member of the global registry has exited.
    pub(in crate::scenario::hosts) fn check_alive(&mut self) -> Result<(), DrillError> {
        Ok(self.global_registry.iter_mut().flatten().try_for_each(Process::check_alive)?)
    }

    /// The index of the region that the clients use.
    pub(super) fn resolved_region(&self) -> usize {
        self.resolver.current.load(Ordering::Relaxed)
    }

    /// The system `name` in the region that DNS names. Each region has a registry of its own, whose keys end with it,
    /// so the registry's clients stay in the last region.
    pub(in crate::scenario::hosts) fn balanced(&self, setup: &Setup, name: &str) -> Endpoint {
        let nodes = &self.hosts[..self.layout.regions()];
        if name == "registry" {
            return setup.balanced(&nodes[nodes.len() - 1], name);
        }
        Endpoint::any_of(nodes.iter().map(|node| setup.balanced(node, name)))
            .following(self.resolver.current.clone())
    }
}

fn topology(hosts: &[Host], layout: Layout) -> String {
    let mut text = format!("{}\n", layout.settings);
    for (index, name) in REGIONS.iter().enumerate().take(layout.regions()) {
        let (host, address) = (hosts[index].name(), hosts[index].ip());
        let prefix = if layout.is_synchronous && index != SOUTH { "" } else { "a" };
        let networks = if index == EAST { format!("'{}/32'", hosts[CLIENT].ip()) } else { String::new() };
        let _ = writeln!(
            text,
            "[[region]]\nname = '{name}'\nhosts = ['{host}']\ndatabases = ['{host}']\naddresses = ['{address}']\n\
             replication = '{prefix}synchronous'\nnetworks = [{networks}]"
        );
    }
    if layout.third_site == Some(ThirdSite::Witness) {
        let _ = writeln!(text, "[witness]\nhost = '{}'", hosts[WITNESS].name());
    }
    text
}
