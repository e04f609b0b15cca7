//! Loads and validates the configuration file. Each system has a section, every key is optional, and all
//! problems are reported together.
//!
//! `seawall.toml` in the repository root shows each key at its default with a comment, and a test compares it
//! with [`Config::default`]. `config explain` prints those comments, so they are the reference.

mod advice;
pub(crate) mod app;
mod arguments;
pub(crate) mod compare;
mod environment;
pub(crate) mod examples;
mod layout;
mod node;
pub(crate) mod paths;
pub(crate) mod policies;
mod preflight;
mod remainder;
pub(crate) mod renamed;
mod sections;
pub(crate) mod sharded;
mod source;
mod store_regions;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use seawall_cluster::descriptor::{Definition, ShardedSystem, SystemConfig};
use seawall_net::host::Starting;
use seawall_net::systems::SHARDED;
use seawall_policy::file;
use serde::{Deserialize, Serialize};
use toml::Table;
use tracing_subscriber::EnvFilter;

pub(crate) use self::arguments::ConfigSource;
use self::environment::Environment;
use self::node::{ExposureSection, Tls};
pub(crate) use self::sections::{Log, LogFormat, Store, Up};
use self::sharded::bind_sections;
use self::source::Source;
pub(crate) use self::table::parse;
use self::table::{apply_override, from_table, key_errors, take_section};
use crate::exit::Failure;
use crate::up::{Start, System};

/// A RESP port's event loops take as many of a runtime's 512 blocking threads.
pub(crate) const WORKERS_MAX: usize = 256;
/// The shipped `seawall.toml`, which documents every key.
// A symbolic link to the file in the repository's root: `cargo package` includes only files inside the crate.
pub(crate) const SHIPPED: &str = include_str!("config/shipped.toml");
/// Loaded if it exists and neither `--config` nor `SEAWALL_CONFIG` names a file.
const DEFAULT_FILE: &str = "seawall.toml";

#[cfg(feature = "operator")]
type Operator = seawall_operator::Config;
#[cfg(not(feature = "operator"))]
type Operator = crate::left_out::LeftOut<{ seawall_net::systems::OPERATOR.port }>;

/// A macro, so that each sharded system gets a field without being listed here.
macro_rules! define_config {
    ($($row:ident => $field:ident: $alias:ident = $config:ty, if $feature:literal;)*) => {
        #[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub(crate) struct Config {
            pub(crate) up: Up,
            pub(crate) log: Log,
            pub(crate) tracing: seawall_net::trace::Config,
            pub(crate) tls: Tls,
            pub(crate) exposure: ExposureSection,
            pub(crate) sso: seawall_oidc::Config,
            pub(crate) store: Store,
            pub(crate) backup: seawall_backup::Config,
            pub(crate) discovery: seawall_cluster::discovery::Section,
            pub(crate) registry: seawall_registry::Config,
            pub(crate) agent: seawall_registry::agent::Config,
            pub(crate) balancer: seawall_balancer::Config,
            $(pub(crate) $field: $alias,)*
            pub(crate) operator: Operator,
            /// In a loaded configuration, `balancer` and `operator` have what these expand to.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub(crate) app: BTreeMap<String, app::App>,
            /// The raw `[policy.KIND.NAME]` sections.
            #[serde(skip_serializing_if = "Table::is_empty")]
            pub(crate) policy: Table,
            /// The raw `[degradation.NAME]` sections.
            #[serde(skip_serializing_if = "Table::is_empty")]
            pub(crate) degradation: Table,
            /// The same under the older spelling `[ladder.NAME]`.
            #[serde(skip_serializing_if = "Table::is_empty")]
            pub(crate) ladder: Table,
            /// The parsed contents of those sections, plus all presets.
            #[serde(skip)]
            pub(crate) policies: file::Set,
            /// Settings that are valid but probably mistakes.
            #[serde(skip)]
            pub(crate) warnings: Vec<String>,
            #[serde(skip)]
            pub(crate) origin: Origin,
        }
    };
}
seawall_net::sharded_systems!(define_config);
seawall_net::sharded_systems!(bind_sections);

/// Where a configuration came from. It is no setting, so it does not make two configurations differ.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origin {
    pub(crate) file: Option<PathBuf>,
    /// Whether the file, the environment or an override sets `discovery.registry`.
    pub(crate) sets_registry: bool,
    /// The same for any key in `[operator]`. A configuration without one may be older than the operator, and must not
    /// fail because of it.
    pub(crate) sets_operator: bool,
    /// The same for `links.public_url`.
    #[cfg(feature = "links")]
    sets_public_url: bool,
    /// The systems that keep data in a shared store, including those that this build leaves out.
    pub(crate) with_shared_data: Vec<System>,
    /// The files that the sections of left-out systems name.
    left_out_files: Vec<PathBuf>,
    /// Whether `seawall backup open` has built it. See [`seawall_net::node::Node::is_isolated`].
    pub(crate) is_isolated: bool,
    pub(crate) apps: app::Expansion,
}

impl PartialEq for Origin {
    fn eq(&self, _: &Origin) -> bool {
        true
    }
}

impl Config {
    /// Builds the configuration from the defaults, then the file, then the environment, then each `--set`.
    ///
    /// # Errors
    /// All problems in the file and the overrides, each with its key.
    pub(crate) fn load(file: Option<&Path>, set: &[String]) -> Result<Config, Failure> {
        Config::load_for(file, set, &System::ALL)
    }

    /// Like [`Config::load`], but accepts invalid values in the sections of systems other than `systems`.
    pub(crate) fn load_for(
        file: Option<&Path>,
        set: &[String],
        systems: &[System],
    ) -> Result<Config, Failure> {
        Config::load_checked(file, &Environment::of_process(), set, |config| config.check(systems))
            .map(|config| config.with_warnings_for(systems))
    }

    /// Like [`Config::load_for`], but also reports the addresses and files that would keep `systems` from starting.
    pub(crate) fn load_to_start(
        file: Option<&Path>,
        set: &[String],
        systems: &[System],
    ) -> Result<Config, Failure> {
        Config::load_checked(file, &Environment::of_process(), set, |config| config.check_start(systems))
            .map(|config| config.with_warnings_for(systems))
    }

    fn with_warnings_for(mut self, systems: &[System]) -> Config {
        if self.ignores_config_dir(systems) {
            let warning = "agent.config_dir: a server does not read it; use `seawall registry register DIR`, or run an agent";
            self.warnings.push(warning.to_owned());
        }
        self
    }

    /// The default of `links.public_url` has the balancer's port. Without a balancer, this gives it that of links. The
    /// host stays, because API keys and purges may name it.
    #[cfg(feature = "links")]
    pub(crate) fn default_public_url(&mut self, systems: &[System]) {
        let port = self.links.listener.listen.port();
        if !self.origin.sets_public_url && !systems.contains(&System::Balancer) && port != 0 {
            let scheme = if self.tls.files().is_some() { "https" } else { "http" };
            self.links.public_url = format!("{scheme}://links.localhost:{port}");
        }
    }

    pub(crate) fn ignores_config_dir(&self, systems: &[System]) -> bool {
        !self.agent.config_dir.as_os_str().is_empty()
            && systems.contains(&System::Registry)
            && !systems.contains(&System::Agent)
    }

    /// Like [`Config::load_to_start`], for a file that another machine will run: this one's environment is ignored.
    pub(crate) fn load_for_other_host(file: &Path) -> Result<Config, Failure> {
        Config::load_checked(Some(file), &Environment::default(), &[], |config| {
            config.check_start(&System::ALL)
        })
    }

    /// Like [`Config::load_for_other_host`], but the files that it names need not exist on this machine.
    pub(crate) fn load_without_environment(file: &Path) -> Result<Config, Failure> {
        Config::load_checked(Some(file), &Environment::default(), &[], |config| config.check(&System::ALL))
    }

    /// Like [`Config::load`], as if the file had no `[app]`. Only the shared sections are validated.
    pub(crate) fn load_without_apps(file: Option<&Path>, set: &[String]) -> Result<Config, Failure> {
        let mut config = Config::load_edited(file, set, |table| drop(table.remove("app")))?;
        config.origin.sets_operator = true;
        Ok(config)
    }

    /// Like [`Config::load`], as if `edit` had changed the file. Only the shared sections are validated.
    pub(crate) fn load_edited(
        file: Option<&Path>,
        set: &[String],
        edit: impl FnOnce(&mut Table),
    ) -> Result<Config, Failure> {
        let environment = Environment::of_process();
        let mut source = read(file.or(environment.config_file()))?;
        if let Some(source) = &mut source {
            let mut table = parse(&source.text, &source.name)?;
            edit(&mut table);
            source.text = table.to_string();
        }

        let config = Config::build(source.as_ref(), &environment, set, &|config| config.check(&[]))?;
        let problems = config.check(&[]);
        if problems.is_empty() { Ok(config) } else { Err(Failure::Config(problems)) }
    }

    /// The configuration file and the files that it names, for a backup. The keys to the backups are left out.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let mut table = Table::try_from(self).unwrap_or_default();
        table.remove("backup");

        let mut files = BTreeSet::from_iter(paths::files(table));
        files.extend(self.origin.file.clone());
        files.extend(self.origin.left_out_files.iter().cloned());
        files.into_iter().collect()
    }

    /// Replaces the keys that applications expand to with those of `[app.NAME]`.
    pub(crate) fn with_users_keys(&self, problems: &[String]) -> Vec<String> {
        problems.iter().map(|problem| self.origin.apps.with_users_keys(problem)).collect()
    }

    fn check_start(&self, systems: &[System]) -> Vec<String> {
        let (invalid, mut unusable) = (self.check(systems), preflight::check(self, systems));
        // Loading a section's files may validate it again.
        unusable.retain(|problem| !invalid.contains(problem));
        [invalid, unusable].concat()
    }

    fn load_checked(
        file: Option<&Path>,
        environment: &Environment,
        set: &[String],
        check: impl Fn(&Config) -> Vec<String>,
    ) -> Result<Config, Failure> {
        let source = read(file.or(environment.config_file()))?;
        let mut problems = match Config::build(source.as_ref(), environment, set, &check) {
            Ok(config) => {
                let problems = check(&config);
                if problems.is_empty() {
                    return Ok(config);
                }
                config.with_users_keys(&problems)
            }
            Err(Failure::Config(problems)) => problems,
            Err(other) => return Err(other),
        };
        let mut overridden: Vec<String> =
            set.iter().filter_map(|s| Some(renamed::current_key(s.split_once('=')?.0.trim()))).collect();
        environment.locate(&mut problems, &overridden);
        if let Some(source) = source {
            overridden.extend(environment.keys());
            source.locate(&mut problems, &overridden);
        }
        Err(Failure::Config(problems.iter().map(|problem| seawall_net::auth::redact(problem)).collect()))
    }

    /// Deserializes the file and the overrides, without validating the values. If some keys cannot be read, the error
    /// also has what `check` finds in the others.
    fn build(
        source: Option<&Source>,
        environment: &Environment,
        set: &[String],
        check: &dyn Fn(&Config) -> Vec<String>,
    ) -> Result<Config, Failure> {
        let mut problems = Vec::new();
        let (mut table, loaded) = match source {
            Some(Source { name, text, .. }) => {
                let table = parse(text, name)?;
                let loaded = file::parse_within(text, name);
                let result = loaded.map_err(|errors| problems.extend(policies::format_problems(&errors)));
                (table, result.unwrap_or_default())
            }
            None => (Table::new(), file::Loaded::default()),
        };
        let [policy, degradation, ladder] =
            policies::SECTIONS.map(|section| take_section(&mut table, section));
        problems.extend(renamed::upgrade(&mut table));
        problems.extend(policies::duplicate_levels(&table));
        // Also resolve before the overrides, so that `--set` can change one key of a policy that the file
        // refers to by name.
        problems.extend(policies::resolve(&mut table, &loaded.set, &policy));
        if let Some(source) = source {
            problems.extend(paths::resolve(&mut table, &source.path).err());
        }
        problems.extend(environment.apply(&mut table));
        // So that `--set` can change one key of a policy that the environment names.
        problems.extend(policies::resolve(&mut table, &loaded.set, &policy));
        for setting in set {
            if let Err(error) = apply_override(&mut table, setting) {
                problems.push(error);
            }
        }
        problems.extend(policies::resolve(&mut table, &loaded.set, &policy));
        let config = from_table(table.clone());
        if config.is_err() {
            let errors = key_errors(&table);
            // After an earlier problem, the table may not be what the user wrote.
            let has_only_key_errors = problems.is_empty() && !errors.is_empty();
            problems.extend(errors);
            if has_only_key_errors {
                problems.extend(remainder::problems(&table, check));
            }
        }
        if !problems.is_empty() {
            return Err(Failure::Config(problems));
        }
        let mut config = config.map_err(|error| Failure::Config(vec![error]))?;
        config.agent.fill_from_files();
        config.warnings = policies::format_problems(&loaded.warnings);
        for system in System::ALL {
            let warnings = system.section(&config).warnings();
            config.warnings.extend(warnings);
        }
        (config.policy, config.ladder, config.policies) = (policy, ladder, loaded.set);
        config.degradation = degradation;
        let sets_registry = table.get("discovery").is_some_and(|section| section.get("registry").is_some());
        let file = source.map(|source| source.path.clone());
        let sets_operator = table.contains_key("operator") || !config.app.is_empty();
        let apps = app::apply(&mut config, &table);
        config.origin = Origin {
            #[cfg(feature = "links")]
            sets_public_url: table.get("links").is_some_and(|section| section.get("public_url").is_some()),
            file,
            sets_registry,
            sets_operator,
            with_shared_data: sharded::with_shared_data(&table),
            left_out_files: crate::left_out::files(&table),
            is_isolated: false,
            apps,
        };
        Ok(config)
    }

    /// Returns the invalid values of the shared sections and those of `systems`, each with its key and a fix.
    fn check(&self, systems: &[System]) -> Vec<String> {
        let mut problems = Vec::new();
        if self.up.workers > WORKERS_MAX {
            problems.push(format!("up.workers: use 1 to {WORKERS_MAX}, or 0 for one per core"));
        }
        if let Err(error) = self.up.installation_id() {
            problems.push(format!("up.installation: {error}; `seawall installation` shows the id"));
        }
        if self.up.upgrade_timeout.is_zero() {
            problems.push("up.upgrade_timeout: use a positive duration, such as \"30s\"".into());
        }
        if let Err(e) = EnvFilter::try_new(&self.log.level) {
            problems.push(format!("log.level: {e}; use error, warn, info, debug or trace"));
        }
        problems.extend(self.store.databases(None).err());
        problems.extend(self.tracing.check());
        problems.extend(self.tls.check());
        problems.extend(self.exposure.check());
        problems.extend(self.sso.check());
        problems.extend(self.store.check_connections_max());
        problems.extend(self.store.check_regions());
        problems.extend(self.backup.check());
        problems.extend(self.discovery.check());
        if systems.contains(&System::Operator) || systems.contains(&System::Balancer) {
            problems.extend_from_slice(&self.origin.apps.problems);
        }
        problems.extend(systems.iter().flat_map(|system| match system {
            System::Agent => self.check_agent(systems.contains(&System::Registry)),
            _ => system.section(self).problems(),
        }));
        problems
    }

    fn check_agent(&self, is_beside_registry: bool) -> Vec<String> {
        let (mut problems, port) = (self.agent.check(), self.agent.listen.port());
        if let Err(error) = self.agent.check_files(self.tls.files().is_some()) {
            // The files may name the servers.
            problems
                .retain(|problem| !(self.agent.servers.is_empty() && problem.starts_with("agent.servers")));
            problems.push(format!("agent.config_dir: {error}"));
        }

        if !is_beside_registry {
            // Its limits apply to the agent too.
            problems.extend(self.registry.check());
        } else if port != 0 && port == self.registry.listen.port() {
            problems.push(format!(
                "agent.listen: the registry has port {port} too; run only the registry here, because a server is \
                 also the agent of its machine, or use another port"
            ));
        }
        problems
    }
}

/// Returns the configured databases, reading the password file. Empty if data is stored in the data
/// directory.
///
/// # Errors
/// A URL is invalid, or the password file is unreadable.
pub(crate) fn databases(store: &Store) -> Result<Vec<seawall_store::Server>, String> {
    let password = tokens(&store.password_file).map_err(|error| format!("store.password_file: {error}"))?;
    let servers = store.databases(password.first().map(String::as_str))?;
    Ok(servers.into_iter().map(|server| server.with_password_file(&store.password_file)).collect())
}

/// Reads one token per line. An empty path gives no tokens.
pub(crate) fn tokens(file: &Path) -> Result<Vec<String>, String> {
    if file.as_os_str().is_empty() {
        return Ok(Vec::new());
    }
    let text =
        crate::input::read_to_string(file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
    let tokens: Vec<String> =
        text.lines().map(str::trim).filter(|l| !l.is_empty()).map(str::to_owned).collect();
    if tokens.is_empty() { Err(format!("{} contains no token", file.display())) } else { Ok(tokens) }
}

fn read(file: Option<&Path>) -> Result<Option<Source>, Failure> {
    let path = match file {
        Some(path) => path,
        None if Path::new(DEFAULT_FILE).exists() => Path::new(DEFAULT_FILE),
        None => return Ok(None),
    };
    match crate::input::read_to_string(path) {
        Ok(text) => Ok(Some(Source { path: path.to_owned(), name: path.display().to_string(), text })),
        Err(e) => Err(Failure::Config(vec![format!("cannot read {}: {e}", path.display())])),
    }
}

/// The name of the configuration file, if it defines routes for the balancer.
pub(crate) fn file_with_routes(file: Option<&Path>) -> Option<String> {
    let Source { name, text, .. } = read(file.or(Environment::of_process().config_file())).ok()??;
    parse(&text, &name).ok()?.get("balancer")?.get("route").map(|_| name)
}

/// Returns the comment for `key` in the shipped file: the one on the same line, or else the one above.
pub(crate) fn comment(key: &str) -> Option<String> {
    let (section, name) = key.rsplit_once('.').unwrap_or((key, ""));
    let mut current = "";
    let mut preceding = Vec::new();
    for line in SHIPPED.lines() {
        let line = line.trim();
        if let Some(text) = line.strip_prefix('#') {
            preceding.push(text.trim());
            continue;
        }
        if let Some(header) = line.strip_prefix('[') {
            current = header.trim_start_matches('[').split(']').next().unwrap_or_default();
            if current == key {
                return Some(preceding.join(" "));
            }
        }
        let is_key = line.split('=').next().map(str::trim) == Some(name) && !name.is_empty();
        if current == section && is_key {
            let inline = line.split_once(" # ").map(|(_, c)| c.trim());
            return Some(inline.map_or_else(|| preceding.join(" "), str::to_owned));
        }
        preceding.clear();
    }
    None
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use toml::Value;

    use super::table::leaves;
    use super::*;

    #[test]
    fn shipped_file_lists_every_key_at_its_default() {
        let mut shipped: Table = SHIPPED.parse().unwrap();
        // Expand policy names into their keys.
        assert!(policies::resolve(&mut shipped, &file::Set::default(), &Table::new()).is_empty());
        let default: Table = toml::to_string(&Config::default()).unwrap().parse().unwrap();
        assert_eq!(shipped, default);
    }

    #[test]
    fn every_shipped_key_has_a_comment() {
        for (path, value) in leaves(&SHIPPED.parse().unwrap()) {
            if !value.is_array() || !value.as_array().unwrap().iter().any(Value::is_table) {
                let key = path.join(".");
                assert!(comment(&key).is_some_and(|c| !c.is_empty()), "{key} has no comment");
            }
        }
    }

    #[test]
    fn all_problems_are_reported_together() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("bad.toml");
        std::fs::write(&file, "[links]\ncolour = 1\nin_flight_max = \"many\"\n[nonsense]\nx = 1\n").unwrap();
        let set = ["links.listen=nowhere".to_owned(), "oops".to_owned()];
        let Err(Failure::Config(problems)) = Config::load(Some(&file), &set) else { panic!("accepted") };
        assert_eq!(problems.len(), 5, "{problems:#?}");
        for part in ["links.colour", "links.in_flight_max", "nonsense", "links.listen", "oops"] {
            assert!(problems.iter().any(|w| w.contains(part)), "{part} is missing from {problems:#?}");
        }
    }

    #[test]
    fn route_probe_and_log_level_errors_are_each_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("bad.toml");
        let route = "[[balancer.route]]\nhost = '*'\n";
        std::fs::write(&file, format!("{route}hots = 1\n{route}service = 'a'\n{route}servce = 'a'\n"))
            .unwrap();
        let Err(Failure::Config(problems)) = Config::load(Some(&file), &[]) else { panic!("accepted") };
        let keys: Vec<&str> = problems.iter().map(|w| w.split_once(": ").unwrap().0).collect();
        assert_eq!(keys, ["balancer.route[0]", "balancer.route[2]"], "{problems:#?}");
        let probe = ["balancer.probe={kind=\"tcp\",fal=3,interval=1}".to_owned()];
        let Err(Failure::Config(problems)) = Config::load(Some(Path::new("/dev/null")), &probe) else {
            panic!("accepted")
        };
        let keys: Vec<&str> = problems.iter().map(|w| w.split_once(": ").unwrap().0).collect();
        assert_eq!(keys, ["balancer.probe.fal", "balancer.probe.interval"], "{problems:#?}");
        let level = ["log.level=info,seawall=loud".to_owned()];
        let Err(Failure::Config(problems)) = Config::load(Some(Path::new("/dev/null")), &level) else {
            panic!("accepted")
        };
        assert!(problems[0].starts_with("log.level: "), "{problems:#?}");
    }

    #[test]
    fn setting_one_key_leaves_others_unchanged() {
        let set = ["balancer.retry.attempts=1".to_owned(), "balancer.breaker.window=20s".to_owned()];
        let mut expected = Config::default();
        expected.balancer.retry.attempts = 1;
        expected.balancer.breaker.window = Duration::from_secs(20);
        assert_eq!(Config::load(Some(Path::new("/dev/null")), &set).unwrap(), expected);
        let jitter = ["balancer.retry.jitter={kind=\"symmetric\",ratio=0.2}".to_owned()];
        assert!(Config::load(Some(Path::new("/dev/null")), &jitter).is_ok());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_overrides_never_panic(set in proptest::collection::vec("[a-z.]{0,12}=?[ -~]{0,20}", 0..4), known in "links\\.listen|balancer\\.route|discovery\\.static|up", value in "[ -~]{0,30}") {
            let mut set = set;
            set.push(format!("{known}={value}"));
            drop(Config::load(Some(Path::new("/dev/null")), &set));
        }
    }

    #[test]
    fn set_flag_overrides_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("seawall.toml");
        std::fs::write(&file, "[up]\nworkers = 2\n").unwrap();
        let set = ["up.workers=3".to_owned(), "links.listen=127.0.0.1:1".to_owned()];
        let config = Config::load(Some(&file), &set).unwrap();
        assert_eq!((config.up.workers, config.links.listener.listen.port()), (3, 1));
    }
}
