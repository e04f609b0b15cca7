//! Decides which configuration the operator runs with, and when it starts again with a new one.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use seawall_operator::{Lifecycle, ReloadPostponed, StopCause};
use tokio::sync::watch;
use toml::Table;

use crate::config::{Config, paths};

const POSTPONED_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct OperatorReload {
    pub(super) lifecycle: Lifecycle,
    state: Mutex<State>,
}

struct State {
    running: Settings,
    has_started: bool,
    /// The previous settings, until the operator has started with the new ones.
    fallback: Option<Settings>,
    /// The reading of the file that was last tried. If it failed, only another signal tries again.
    tried: Option<Arc<Config>>,
}

struct Settings {
    /// Outside `[operator]` it is what the process started with, because that says where the other systems listen.
    config: Arc<Config>,
    /// When each file that the section names was modified.
    file_times: Vec<Option<SystemTime>>,
}

impl Settings {
    fn new(config: Config) -> Settings {
        let mut section = Table::try_from(&config.operator).unwrap_or_default();
        section.remove("regions_file");
        let file_times = paths::files(section).iter().map(|file| modified(file)).collect();
        Settings { config: Arc::new(config), file_times }
    }

    /// `None` if `reloaded` changes nothing that a reload applies.
    fn changed_by(&self, reloaded: &Config) -> Option<Settings> {
        let mut config = Config::clone(&self.config);
        config.operator = self.config.operator.reloaded(&reloaded.operator);

        let next = Settings::new(config);
        let is_same = next.config.operator == self.config.operator && next.file_times == self.file_times;
        (!is_same).then_some(next)
    }
}

fn modified(file: &Path) -> Option<SystemTime> {
    file.metadata().ok()?.modified().ok()
}

impl OperatorReload {
    pub(super) fn new(config: &Config) -> OperatorReload {
        let state =
            State { running: Settings::new(config.clone()), has_started: false, fallback: None, tried: None };
        OperatorReload { lifecycle: Lifecycle::default(), state: Mutex::new(state) }
    }

    /// What the next incarnation starts with.
    pub(super) fn config(&self) -> Arc<Config> {
        self.state.lock().running.config.clone()
    }

    /// The unusable files of the incarnation that `reloaded` would start, if it would start one.
    pub(super) fn check_files(&self, reloaded: &Config) -> Vec<String> {
        let next = self.state.lock().running.changed_by(reloaded);
        next.map(|next| next.config.operator.check_files()).unwrap_or_default()
    }

    /// Returns once new settings have been adopted. The caller must then stop the operator and start it again.
    pub(super) async fn until_due(&self, mut live_config: watch::Receiver<Arc<Config>>) {
        let mut logged = None;
        loop {
            let reloaded = live_config.borrow_and_update().clone();
            match self.adopt(&reloaded) {
                Ok(true) => return,
                Ok(false) => {
                    if live_config.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
                Err(reason) => {
                    if logged.replace(reason) != Some(reason) {
                        tracing::warn!(%reason, "the operator's reload is postponed");
                    }
                    tokio::time::sleep(POSTPONED_POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Lets a reload repair an operator that no longer starts.
    pub(super) fn adopt_while_down(&self, live_config: &watch::Receiver<Arc<Config>>) {
        let reloaded = live_config.borrow().clone();
        if let Err(reason) = self.adopt(&reloaded) {
            tracing::warn!(%reason, "the operator's reload is postponed");
        }
    }

    /// Returns whether the settings have changed.
    fn adopt(&self, reloaded: &Arc<Config>) -> Result<bool, ReloadPostponed> {
        let mut state = self.state.lock();
        if state.tried.as_ref().is_some_and(|tried| Arc::ptr_eq(tried, reloaded)) {
            return Ok(false);
        }

        let next = state.running.changed_by(reloaded);
        let has_changed = next.is_some();
        if let Some(next) = next {
            self.lifecycle.begin_reload()?;
            let previous = std::mem::replace(&mut state.running, next);
            state.fallback = Some(previous);
        }
        state.tried = Some(reloaded.clone());
        Ok(has_changed)
    }

    pub(super) fn confirm_start(&self) {
        let mut state = self.state.lock();
        state.has_started = true;
        if state.fallback.take().is_some() {
            tracing::info!("the operator runs with its new settings");
        }
    }

    pub(super) fn discard_kept(&self) {
        self.lifecycle.discard_kept();
    }

    pub(super) fn interrupt(&self) {
        self.lifecycle.interrupt();
    }

    /// False if no operator has run here: the data directory's applications may then be another process's.
    pub(super) fn was_interrupted(&self) -> bool {
        self.state.lock().has_started && self.lifecycle.stop_cause() == StopCause::Interrupt
    }

    /// Returns to the previous settings. False if the running ones have started before.
    pub(super) fn revert(&self) -> bool {
        let mut state = self.state.lock();
        let Some(previous) = state.fallback.take() else { return false };
        state.running = previous;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(set: &str) -> Arc<Config> {
        let set = Vec::from_iter(set.split_whitespace().map(str::to_owned));
        Arc::new(Config::load_for(Some(Path::new("/dev/null")), &set, &[]).unwrap())
    }

    #[test]
    fn keys_that_need_a_restart_are_left_out() {
        let reload = OperatorReload::new(&config(""));
        let fixed = "operator.listen=127.0.0.1:1 registry.listen=127.0.0.1:2";
        assert_eq!(reload.adopt(&config(fixed)), Ok(false));

        assert_eq!(reload.adopt(&config(&format!("{fixed} operator.forget_after=1h"))), Ok(true));
        assert_eq!(reload.config().operator, config("operator.forget_after=1h").operator);
        assert_eq!(reload.config().registry.listen, config("").registry.listen);
    }

    #[test]
    fn settings_that_do_not_start_are_reverted_until_the_next_signal() {
        let reload = OperatorReload::new(&config(""));
        let changed = config("operator.forget_after=1h");
        let hold = reload.lifecycle.hold_reload("a split");
        assert!(reload.adopt(&changed).is_err());

        drop(hold);
        assert_eq!(reload.adopt(&changed), Ok(true));
        assert!(reload.revert());
        assert_eq!(reload.config().operator, config("").operator);
        assert_eq!(reload.adopt(&changed), Ok(false));

        assert_eq!(reload.adopt(&config("operator.forget_after=1h")), Ok(true));
        reload.confirm_start();
        assert!(!reload.revert());
    }

    #[test]
    fn changed_file_is_checked_and_applied() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        let config = config(&format!("operator.scrape=[{{job='a',service='a',token_file={file:?}}}]"));
        let reload = OperatorReload::new(&config);

        std::fs::write(&file, "").unwrap();
        assert_eq!(reload.check_files(&config).len(), 1);

        std::fs::write(&file, "secret").unwrap();
        assert!(reload.check_files(&config).is_empty());
        assert_eq!(reload.adopt(&config), Ok(true));
    }
}
