//! The negative controls: bugs that a failpoint puts into the product.
//!
//! A drawn schedule exposes one only if it has the right events, so each has a regression schedule of its name.

use super::record::Check;
use super::schedule::{Schedule, Topology};
use crate::scenario::{Control, NegativeControl, Options};

macro_rules! controls {
    ($($failpoint:literal breaks $($check:ident)|+,)*) => {
        pub(super) const CONTROLS: &[NegativeControl] = &[$(
            NegativeControl { control: Control::Failpoint($failpoint), breaks: &[$(Check::$check.name()),+] }
        ),*];

        const SCHEDULES: &[(&str, &str)] =
            &[$(($failpoint, include_str!(concat!("../../../regressions/", $failpoint, ".toml")))),*];
    };
}

controls! {
    "ack-before-log" breaks Lost | Linearizable,
    "backups-by-clock" breaks Restore,
    "stop-on-disk-error" breaks Untouched,
    "keep-comments" breaks Resurrected,
    "no-validation" breaks Sum | Unique,
    "bootstrap-after-restore" breaks SingleRegistry | Restore,
    "no-backup-handover" breaks StatusGreen | Action,
}

impl Schedule {
    /// The schedule of the failpoint, or else that of the seed on one machine.
    #[must_use]
    pub fn default_for(options: &Options) -> Schedule {
        match SCHEDULES.iter().find(|(name, _)| Some(*name) == options.failpoint.as_deref()) {
            Some((_, text)) => {
                Schedule { seed: options.seed, ..text.parse().expect("a test parses the file") }
            }
            None => Schedule::draw(Topology::OneMachine, options.seed, options.quick),
        }
    }
}
