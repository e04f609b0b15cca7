//! Fixture that starts `seawall up chat` and drives it through the `seawall chat` CLI.

use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::harness::{CHAT_NO_SHEDDING, Site, UpProcess, binary, json_lines_of, trimmed_stdout};

/// A running `seawall up chat`.
pub(crate) struct ChatServer {
    pub(crate) addr: SocketAddr,
    pub(crate) up: UpProcess,
}

impl ChatServer {
    pub(crate) fn start(args: &[&str]) -> ChatServer {
        let up = Site::temporary().start(&[&CHAT_NO_SHEDDING, args].concat());
        ChatServer { addr: up.site.chat, up }
    }

    /// Builds `seawall chat ARGS`, authenticated with `token` if given.
    pub(crate) fn command(&self, token: Option<&str>, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(["chat", "--addr", &self.addr.to_string()]).args(args).stdin(Stdio::null());
        command.env_remove("SEAWALL_CHAT_TOKEN").envs(token.map(|token| ("SEAWALL_CHAT_TOKEN", token)));
        command
    }

    pub(crate) fn run(&self, token: Option<&str>, args: &[&str]) -> Output {
        self.command(token, args).output().unwrap()
    }

    #[track_caller]
    pub(crate) fn run_ok(&self, token: Option<&str>, args: &[&str]) -> String {
        trimmed_stdout(&self.run(token, args))
    }

    /// Runs a command with `--json` and parses each output line.
    pub(crate) fn json(&self, token: Option<&str>, args: &[&str]) -> Vec<Value> {
        json_lines_of(&self.run(token, &[&["--json"], args].concat()))
    }

    pub(crate) fn user(&self, name: &str) -> String {
        string(&self.json(None, &["user", "create", name])[0]["token"])
    }

    /// Creates a guild and returns its id and the id of its channel.
    pub(crate) fn guild(&self, name: &str, owner: &str) -> (String, String) {
        let guild = &self.json(None, &["guild", "create", name, "--owner", owner])[0];
        (string(&guild["id"]), string(&guild["channels"][0]["id"]))
    }

    /// The gateway session of a user; panics when there is not exactly one.
    pub(crate) fn session(&self, name: &str) -> Value {
        let mut all = self.json(None, &["sessions"]);
        all.retain(|session| session["user"]["username"] == name);
        assert_eq!(all.len(), 1, "{all:?}");
        all.remove(0)
    }
}

pub(crate) fn string(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}")).to_owned()
}
