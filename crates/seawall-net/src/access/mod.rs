//! API tokens and their scopes.
//!
//! A token is 256 random bits, so an unsalted SHA-256 protects it in storage, and a lookup by hash reveals nothing
//! through timing.

mod scope;
mod token;
mod tokens;

pub use scope::{Level, Resource, SYSTEMS, Scope};
pub use token::{Token, TokenFile};
pub use tokens::{TokenError, Tokens};
