//! The account that an application runs as.

use std::fs;

use rustix::thread::{CapabilitySet, capabilities};

use super::environment::Environment;
use super::error::ProcessError;

pub(super) struct User {
    name: String,
    pub(super) uid: u32,
    pub(super) gid: u32,
    home: String,
}

impl User {
    /// Looks up a name or a number, and checks that this process can start and stop that user's processes. Blocks.
    pub(super) fn find(name: &str) -> Result<User, ProcessError> {
        let passwd = fs::read("/etc/passwd").map_err(ProcessError::io("read /etc/passwd"))?;
        let passwd = String::from_utf8_lossy(&passwd);
        let user =
            passwd.lines().filter_map(parse).find(|user| user.name == name || name.parse() == Ok(user.uid));
        let user = user.ok_or_else(|| ProcessError::NoUser(name.to_owned()))?;

        let needed = CapabilitySet::SETUID | CapabilitySet::SETGID | CapabilitySet::KILL;
        if user.is_current() || capabilities(None).is_ok_and(|sets| sets.effective.contains(needed)) {
            Ok(user)
        } else {
            Err(ProcessError::NotPrivileged(user.name))
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.uid == rustix::process::geteuid().as_raw()
    }

    pub(super) fn environment(&self) -> Environment {
        let variables = [("HOME", &self.home), ("USER", &self.name), ("LOGNAME", &self.name)];
        variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
    }
}

fn parse(line: &str) -> Option<User> {
    let fields: Vec<&str> = line.split(':').collect();
    let [name, _, uid, gid, _, home, _] = fields[..] else { return None };
    Some(User {
        name: name.to_owned(),
        uid: uid.parse().ok()?,
        gid: gid.parse().ok()?,
        home: home.to_owned(),
    })
}
