//! How a system fails or ends. Public in [`crate::host`].

use std::fmt;

/// How an incarnation of a system ended.
#[derive(Debug)]
pub enum End {
    /// It stopped on request.
    Stopped(Drained),
    /// It hit an unrecoverable error.
    Failed(Fault),
    /// A critical task panicked.
    Panicked {
        /// The task's name.
        task: &'static str,
        /// The panic message.
        message: String,
    },
}

/// The result of draining, at the end of the grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Drained {
    /// Connections that had not finished and were closed.
    pub left: usize,
}

/// An error that stops a system or prevents it from starting. Print it with [`chain`].
#[derive(Debug)]
pub struct Fault {
    message: String,
    is_final: bool,
    is_transient: bool,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl Fault {
    /// A fault without a source error.
    #[must_use]
    pub fn new(message: impl Into<String>) -> Fault {
        Fault { message: message.into(), is_final: false, is_transient: false, source: None }
    }

    /// A fault caused by `source`.
    #[must_use]
    pub fn because(
        message: impl Into<String>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Fault {
        Fault { message: message.into(), is_final: false, is_transient: false, source: Some(source.into()) }
    }

    /// Marks the fault as final, so that the system is not restarted. Use it when another process has taken
    /// over: a restart would take ownership back, and the two would alternate forever.
    #[must_use]
    pub fn and_final(mut self) -> Fault {
        self.is_final = true;
        self
    }

    /// Marks the fault as one that another attempt may not meet, such as a timeout of the database.
    #[must_use]
    pub fn and_transient(mut self) -> Fault {
        self.is_transient = true;
        self
    }

    /// Whether another attempt may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }

    /// Whether the system must not be restarted.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.is_final
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Fault {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.source.as_ref().map(|s| &**s as &(dyn std::error::Error + 'static))
    }
}

/// Formats an error and all its sources on one line.
#[must_use]
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        next = cause.source();
    }
    text
}
