//! Server-rendered pages.

pub(crate) mod visitor;
