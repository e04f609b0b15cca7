//! Single sign-on by OpenID Connect: the authorization code flow with PKCE, `state` and a nonce.
//!
//! A sign-in in progress is held only in the browser's cookie, so any process can complete it. The provider is first
//! contacted by a sign-in, and nothing else waits for it.
//!
//! | module | contents |
//! |---|---|
//! | `config` | the `[sso]` section |
//! | `flow` | the route that sends a browser to the provider and receives it back |
//! | `provider` | discovery, redeeming a code, and checking the ID token |
//! | `person` | the rules that a person's claims match, and the person as a session's credential |
//! | [`jwt`] | signatures and key sets, also for the registry's logins |
//! | `fetch` | HTTP requests to an issuer |

mod config;
mod fetch;
mod flow;
pub mod jwt;
mod person;
mod provider;

pub use config::{Config, Settings, SettingsError};
pub use flow::{Sso, Step};
pub use person::Person;
