//! Feed ranking. The models and their training are in [`seawall_rank`]. [`rules`] adjust the final order,
//! [`server`] exposes scoring over HTTP, and [`wire`] defines its encoding.

pub mod rules;
pub mod server;
pub mod wire;

pub use seawall_rank::*;
