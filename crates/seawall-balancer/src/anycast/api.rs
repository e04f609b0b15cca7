//! The admin API's endpoints for anycast.
//!
//! | request | response |
//! |---|---|
//! | `GET /anycast` | [`Status`] |
//! | `POST /anycast/withdraw` | the same, once the node has withdrawn |
//! | `POST /anycast/announce` | the same, once the node follows its health again |

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// `GET /anycast`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// `announced`, `last-resort` or `withdrawn`. In place of the first two, `no-session` if no BGP session is
    /// established, and `unknown` if BIRD does not respond.
    pub state: String,
    /// Why the node announces or does not.
    pub reason: String,
    pub prefixes: Vec<String>,
    /// Why BIRD cannot be queried, or does not run Seawall's configuration.
    pub bird_error: Option<String>,
    pub neighbors: Vec<Session>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub address: IpAddr,
    /// `established`, or another state with its last error, or `unknown`.
    pub bgp: String,
    /// `up`, `init`, `down` or `unknown`; `None` if BFD is off.
    pub bfd: Option<String>,
}

impl Session {
    pub(super) fn is_established(&self) -> bool {
        self.bgp.starts_with("established")
    }
}
