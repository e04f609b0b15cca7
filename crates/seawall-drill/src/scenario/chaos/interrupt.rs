//! Turns SIGINT and SIGTERM into an error, so that the drill removes its machines, mounts and control groups.
//!
//! A signal handler cannot be removed, so the listener stays for the life of the process, and so does an interruption.

use std::io;
use std::sync::LazyLock;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::scenario::DrillError;

static LISTENER: LazyLock<io::Result<Interrupt>> = LazyLock::new(start_listener);

/// The listener closes the channel at the first signal.
#[derive(Clone)]
pub(in crate::scenario) struct Interrupt(watch::Receiver<()>);

impl Interrupt {
    pub(in crate::scenario) fn listen() -> Result<Interrupt, DrillError> {
        let listener = LISTENER.as_ref().map_err(io::Error::other);
        listener.cloned().map_err(DrillError::setup("handle signals"))
    }

    pub(in crate::scenario) fn check(&self) -> Result<(), DrillError> {
        self.0.has_changed().map(drop).map_err(|_| DrillError::Interrupted)
    }

    /// Drops `work` at a signal.
    pub(in crate::scenario) async fn guard<T>(
        &self,
        work: impl Future<Output = Result<T, DrillError>>,
    ) -> Result<T, DrillError> {
        let mut signals = self.0.clone();
        tokio::select! {
            biased;
            _ = signals.changed() => Err(DrillError::Interrupted),
            result = work => result,
        }
    }
}

fn start_listener() -> io::Result<Interrupt> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    drop(context);

    let (sender, receiver) = watch::channel(());
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        drop(sender);
    })?;
    Ok(Interrupt(receiver))
}
