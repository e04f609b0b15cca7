//! The `--config` and `--set` flags.

use std::path::PathBuf;

use clap::Args;

use super::Config;
use crate::exit::Failure;

/// Where the configuration comes from.
#[derive(Args, Clone)]
pub(crate) struct ConfigSource {
    /// Configuration file (default: $SEAWALL_CONFIG, or ./seawall.toml if it exists)
    #[arg(id = "config", long = "config", value_name = "FILE", global = true)]
    pub(crate) file: Option<PathBuf>,
    /// Override one configuration key; takes precedence over SEAWALL_SECTION__KEY variables
    #[arg(long, value_name = "KEY=VALUE", global = true)]
    pub(crate) set: Vec<String>,
}

impl ConfigSource {
    pub(crate) fn load(&self) -> Result<Config, Failure> {
        Config::load(self.file.as_deref(), &self.set)
    }

    /// For finding a running Seawall. A mistake in `[app]` is only a warning, as it cannot lead to the wrong server.
    pub(crate) fn load_for_client(&self) -> Result<Config, Failure> {
        let problems = match self.load() {
            Err(Failure::Config(problems)) if problems.iter().all(|text| text.starts_with("app.")) => {
                problems
            }
            other => return other,
        };
        let Ok(config) = Config::load_without_apps(self.file.as_deref(), &self.set) else {
            return Err(Failure::Config(problems));
        };

        for problem in problems {
            eprintln!("warning: {problem}");
        }
        Ok(config)
    }
}
