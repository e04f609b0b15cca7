//! Who is calling and what they may do: API tokens, their scopes, what routes require, and trusted proxies.
//!
//! A token is 256 random bits, so an unsalted SHA-256 protects it in storage, and a lookup by hash reveals nothing
//! through timing.

mod client;
mod network;
mod requirement;
mod rules;
mod scope;
mod token;
mod tokens;

pub use client::ClientAddr;
pub(crate) use client::Hop;
pub use network::Network;
pub use requirement::{Denial, Grant, Requirement};
pub use rules::{Right, Rule, RuleKind, Rules};
pub use scope::{Level, Resource, SYSTEMS, Scope};
pub(crate) use token::mask_token;
pub use token::{Token, TokenFile};
pub(crate) use tokens::presents_token;
pub use tokens::{SYNC_HEADER, Suspension, TokenError, Tokens};
