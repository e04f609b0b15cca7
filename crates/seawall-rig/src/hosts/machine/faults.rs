//! The faults of one machine. Any may overlap, also with an equal one, and they may end in any order.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::Ordering;

use super::{Machine, State};
use crate::hosts::{Processes, RigError, remove_one};

/// A fault of a machine from [`Machines::boot_fallible`](super::Machines::boot_fallible). All but a freeze last
/// through a boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineFault {
    /// See [`Host::freeze`](crate::hosts::Host::freeze).
    Freeze(Processes),
    /// A start of this service waits, so that it stays down after a kill.
    BlockStart(&'static str),
    /// Adds seconds to the wall clock of services and logins. The monotonic clock, the journal and
    /// the times of files are not affected.
    ClockShift(i64),
    /// Writes that need space fail, except in `/var/log`.
    DiskFull,
    /// Writes block, except in `/var/log`. A process that waits for one exits only afterwards.
    DiskStall,
    /// The machine goes silent and loses what it has not synced. It boots when the last power cut ends.
    PowerCut,
}

impl Machine {
    pub fn begin(&self, fault: &MachineFault) -> Result<(), RigError> {
        let mut state = self.state();
        state.disk()?;
        match fault {
            MachineFault::Freeze(processes) => self.host.freeze(*processes)?,
            MachineFault::PowerCut => self.cut_power(&mut state)?,
            _ => {}
        }
        state.faults.push(*fault);
        self.apply_faults(&mut state)
    }

    /// Ends one [`Machine::begin`] of this fault.
    pub fn end(&self, fault: &MachineFault) -> Result<(), RigError> {
        let mut state = self.state();
        remove_one(&mut state.faults, fault);
        if let MachineFault::Freeze(processes) = fault {
            self.host.thaw(*processes)?;
        }
        self.apply_faults(&mut state)
    }

    /// True from a power cut until the boot begins.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.is_off.load(Ordering::Relaxed)
    }

    /// Cuts the power and boots from an empty disk. Logs and faults remain.
    pub fn reinstall(&self) -> Result<(), RigError> {
        let mut state = self.state();
        if state.faults.contains(&MachineFault::PowerCut) {
            return Err(RigError::Invalid(format!("{} has no power", self.host.name())));
        }
        state.disk()?.set_stalled(false)?;
        self.host.power_off()?;
        state.container = None;

        state.disk()?.format()?;
        self.host.power_on()?;
        self.start(&mut state)?;
        self.apply_faults(&mut state)
    }

    fn cut_power(&self, state: &mut State) -> Result<(), RigError> {
        if state.container.is_none() {
            return Ok(());
        }
        self.host.silence()?;
        self.host.freeze(Processes::All)?;
        state.disk()?.drop_unsynced()?;
        self.host.kill()?;
        state.container = None;
        self.is_off.store(true, Ordering::Relaxed);
        self.host.thaw(Processes::All)
    }

    fn apply_faults(&self, state: &mut State) -> Result<(), RigError> {
        publish(self.host.dir(), &state.faults)?;
        if state.faults.contains(&MachineFault::PowerCut) {
            return Ok(());
        }

        let is_full = state.faults.contains(&MachineFault::DiskFull);
        state.disk()?.set_full(is_full)?;
        if state.container.is_none() {
            self.is_off.store(false, Ordering::Relaxed);
            self.host.power_on()?;
            self.start(state)?;
        }
        // After the boot, which could not finish on a stalled disk.
        let is_stalled = state.faults.contains(&MachineFault::DiskStall);
        state.disk()?.set_stalled(is_stalled)
    }
}

/// Writes the files that the machine reads in `/srv/faults`. Unlike a login, that works during any other fault.
pub(super) fn publish(host_dir: &Path, faults: &[MachineFault]) -> Result<(), RigError> {
    let mut offset: i64 = 0;
    let mut blocked = String::new();
    for fault in faults {
        match fault {
            MachineFault::ClockShift(seconds) => offset = offset.saturating_add(*seconds),
            MachineFault::BlockStart(service) => blocked += &format!("{service}\n"),
            _ => {}
        }
    }

    let dir = host_dir.join("faults");
    let write = || -> io::Result<()> {
        fs::create_dir_all(&dir)?;
        fs::set_permissions(&dir, Permissions::from_mode(0o755))?;

        // In place, because the processes have mapped it.
        let mut clock = File::options().write(true).create(true).truncate(false).open(dir.join("clock"))?;
        clock.write_all(&offset.to_ne_bytes())?;
        clock.set_permissions(Permissions::from_mode(0o644))?;

        let next = dir.join("next");
        fs::write(&next, blocked)?;
        fs::set_permissions(&next, Permissions::from_mode(0o644))?;
        fs::rename(next, dir.join("blocked"))
    };
    write().map_err(RigError::io(format!("write to {}", dir.display())))
}
