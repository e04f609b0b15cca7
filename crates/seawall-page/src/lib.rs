//! The shell of server-rendered pages: the document, its stylesheet and script, charts and cookies.
//! `seawall_net::page` adds forms and browser login, and what it re-exports is stable.
//!
//! Pages work without JavaScript. `page.css` lists the classes, and `page.js` the attributes that it acts on.

#![warn(missing_docs)]

mod assets;
pub mod chart;
mod cookie;
mod document;
mod text;

pub use assets::{Assets, assets};
pub use cookie::{Cookie, cookies};
pub use document::{Account, Document, accepts_html, bare, redirect};
pub use text::{Escaped, Thousands, sentence};
