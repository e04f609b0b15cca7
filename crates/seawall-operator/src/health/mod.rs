//! The health model behind `seawall status`, `seawall doctor`, the console and the alert `SeawallHealth`.
//!
//! | module | job |
//! |---|---|
//! | [`facts`], [`signals`], [`services`], [`history`], [`database`] | read a process's facts, its metrics, and each PostgreSQL server |
//! | [`patroni`] | reads which standbys Patroni would promote |
//! | `assess` | turns an [`Observation`] into findings, without I/O |
//! | [`checks`] | the code and the remedy of each kind of finding |
//! | [`gate`] | whether a host may stop, and whether it is back |
//! | `monitor` | keeps the operator's observation current; the command line makes its own |

mod assess;
pub mod checks;
pub mod database;
pub mod facts;
mod finding;
pub mod gate;
pub mod history;
pub(crate) mod monitor;
mod observation;
pub mod patroni;
pub mod services;
pub mod signals;
#[cfg(test)]
mod tests;

pub use self::assess::assess;
pub use self::finding::{Assessment, Finding, Level, Verdict};
pub use self::observation::{Observation, Offset, Quorum};

/// Such as `250ms`, `1m30s` or `12 days`.
pub fn format_millis(millis: i64) -> String {
    const DAY: u64 = 86_400_000;
    let rounded = match millis.max(0).cast_unsigned() {
        millis if millis >= 2 * DAY => return format!("{} days", millis / DAY),
        millis @ ..1000 => millis,
        millis => (millis + 500) / 1000 * 1000,
    };
    seawall_policy::duration::format(std::time::Duration::from_millis(rounded))
}
