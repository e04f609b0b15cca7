//! Client-side gateway session state machine: identify once, then resume after each disconnect. Maps each
//! frame to an action and does no network I/O.

use std::path::Path;

use http::Uri;
use seawall_net::file::{self, Durability};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::exit::Failure;

/// GUILDS, GUILD_MESSAGES, DIRECT_MESSAGES, MESSAGE_CONTENT.
const INTENTS: u64 = 1 | 1 << 9 | 1 << 12 | 1 << 15;

/// The state needed to resume a session on a new connection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) session_id: String,
    pub(super) seq: u64,
    /// Path of the resume URL. A balancer uses it to route to the gateway that has the session.
    pub(super) path: String,
}

/// What the client must do after receiving a frame.
#[derive(Debug, PartialEq)]
pub(super) enum Action {
    Ignore,
    Dispatch,
    SendHeartbeat,
    HeartbeatAck,
    /// Close the connection, then resume or identify on a new one.
    Reconnect,
}

/// Tracks the current session, if any, from the received frames.
#[derive(Debug, Default)]
pub(super) struct SessionTracker {
    pub(super) session: Option<Session>,
    /// A session was lost and the user has not been notified yet.
    pub(super) lost: bool,
}

impl SessionTracker {
    /// Returns the RESUME or IDENTIFY frame to send after HELLO.
    pub(super) fn handshake(&self, token: &str) -> Value {
        match &self.session {
            Some(s) => json!({"op": 6, "d": {"token": token, "session_id": s.session_id, "seq": s.seq}}),
            None => json!({"op": 2, "d": {"token": token, "intents": INTENTS,
                "properties": {"os": std::env::consts::OS, "browser": "seawall", "device": "seawall"}}}),
        }
    }

    pub(super) fn heartbeat(&self) -> Value {
        json!({"op": 1, "d": self.session.as_ref().map(|s| s.seq)})
    }

    pub(super) fn on_frame(&mut self, frame: &Value) -> Action {
        match frame["op"].as_u64() {
            Some(0) => {
                self.on_dispatch(frame);
                Action::Dispatch
            }
            Some(1) => Action::SendHeartbeat,
            Some(7) => Action::Reconnect,
            Some(9) => {
                if frame["d"] != json!(true) {
                    self.invalidate();
                }
                Action::Reconnect
            }
            Some(11) => Action::HeartbeatAck,
            _ => Action::Ignore,
        }
    }

    /// Handles a close code. Returns an error if reconnecting cannot help.
    pub(super) fn on_close(&mut self, code: u16, reason: &str) -> Result<(), Failure> {
        match code {
            4004 => Err(Failure::Failed("the server rejected the token (close code 4004)".to_owned())),
            4010..=4014 => {
                let reason = crate::cmd::terminal::escape(reason);
                Err(Failure::Failed(format!("the server rejected the session: {reason} (close code {code})")))
            }
            // Invalid sequence number, or session timed out.
            4007 | 4009 => {
                self.invalidate();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn invalidate(&mut self) {
        self.lost |= self.session.take().is_some();
    }

    fn on_dispatch(&mut self, frame: &Value) {
        let seq = frame["s"].as_u64().unwrap_or(0);
        if frame["t"] == "READY" {
            let text = |key: &str| frame["d"][key].as_str().unwrap_or_default().to_owned();
            let path = text("resume_gateway_url").parse::<Uri>().ok().map(|uri| uri.path().to_owned());
            let path = path.filter(|path| path.starts_with('/')).unwrap_or_else(|| "/".to_owned());
            self.session = Some(Session { session_id: text("session_id"), seq, path });
        } else if let Some(session) = &mut self.session {
            session.seq = session.seq.max(seq);
        }
    }
}

impl Session {
    /// Loads a saved session. Returns `None` if the file does not exist.
    pub(super) fn load(file: &Path) -> Result<Option<Session>, Failure> {
        match std::fs::read_to_string(file) {
            Ok(text) => serde_json::from_str(&text).map(Some).map_err(|e| Failure::cannot_read(file, e)),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Failure::cannot_read(file, e)),
        }
    }

    /// Saves the session atomically, by writing a temporary file and renaming it.
    pub(super) fn save(&self, file: &Path) -> Result<(), Failure> {
        let mut temp_path = file.as_os_str().to_owned();
        temp_path.push(".new");
        let text = serde_json::to_string(self).map_err(|e| Failure::cannot_write(file, e))?;
        file::replace(file, temp_path.into(), text, Durability::Unsynced)
            .map_err(|e| Failure::cannot_write(file, e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready() -> Value {
        json!({"op": 0, "s": 1, "t": "READY",
            "d": {"session_id": "ab", "resume_gateway_url": "ws://127.0.0.1:7020/g/7"}})
    }

    #[test]
    fn session_resumes_from_last_sequence_number() {
        let mut tracker = SessionTracker::default();
        assert_eq!(tracker.handshake("t")["op"], 2);
        assert_eq!(tracker.on_frame(&ready()), Action::Dispatch);
        tracker.on_frame(&json!({"op": 0, "s": 7, "t": "MESSAGE_CREATE", "d": {}}));
        assert_eq!(tracker.on_frame(&json!({"op": 7, "d": null})), Action::Reconnect);
        let resume = tracker.handshake("t");
        assert_eq!(
            (&resume["op"], &resume["d"]["seq"], &resume["d"]["session_id"]),
            (&json!(6), &json!(7), &json!("ab"))
        );
        assert_eq!(tracker.session.as_ref().map(|s| s.path.as_str()), Some("/g/7"));
    }

    #[test]
    fn invalid_session_is_dropped_and_marked_lost() {
        let mut tracker = SessionTracker::default();
        // No session existed yet, so none is lost.
        assert_eq!(tracker.on_frame(&json!({"op": 9, "d": false})), Action::Reconnect);
        assert!(!tracker.lost);
        tracker.on_frame(&ready());
        assert_eq!(tracker.on_frame(&json!({"op": 9, "d": true})), Action::Reconnect);
        assert!(tracker.session.is_some() && !tracker.lost, "the session is resumable");
        tracker.on_frame(&json!({"op": 9, "d": false}));
        assert!(tracker.session.is_none() && tracker.lost);
    }

    #[test]
    fn close_code_decides_whether_to_reconnect() {
        let mut tracker = SessionTracker::default();
        tracker.on_frame(&ready());
        assert!(tracker.on_close(4000, "").is_ok() && tracker.on_close(1006, "").is_ok());
        assert!(tracker.session.is_some());
        assert!(tracker.on_close(4009, "").is_ok() && tracker.session.is_none());
        assert!(tracker.on_close(4004, "").is_err() && tracker.on_close(4013, "").is_err());
    }

    #[test]
    fn saved_session_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("s");
        assert_eq!(Session::load(&file).unwrap(), None);
        let session = Session { session_id: "ab".into(), seq: 9, path: "/".into() };
        session.save(&file).unwrap();
        assert_eq!(Session::load(&file).unwrap(), Some(session));
        std::fs::write(&file, "{").unwrap();
        assert!(Session::load(&file).is_err());
    }
}
