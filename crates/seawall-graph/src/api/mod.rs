//! The client APIs: HTTP/JSON and RESP.

mod builder;
pub mod http;
mod ids;
pub mod resp;
