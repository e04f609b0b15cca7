//! The client APIs: HTTP/JSON and RESP.

pub mod http;
mod ids;
pub mod resp;
