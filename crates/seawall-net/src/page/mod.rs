//! What server-rendered pages share: a layout, a stylesheet, charts, forms and browser login.
//!
//! A system renders the content of a page with its own templates, which must escape every value, and passes it to a
//! [`Layout`]. If a template failed to, the Content Security Policy would still block inline and foreign scripts and
//! styles. Pages work without JavaScript. `page.css` lists the classes, and `page.js` the attributes that it acts on.
//!
//! | module | contents |
//! |---|---|
//! | `layout` | the document around the content, error pages, redirects and response headers |
//! | `assets` | the files under `/static/` |
//! | [`chart`] | a time series and ranked bars |
//! | `cookie` | reading and setting cookies |
//! | `form` | form fields and query strings |
//! | `login` | the session cookie, CSRF tokens, flash messages, and who needs no login |
//! | [`origin`] | where a browser's request comes from |

mod assets;
pub mod chart;
mod cookie;
mod form;
mod layout;
mod login;
pub mod origin;
mod text;

pub use assets::{Assets, assets};
pub use cookie::{Cookie, cookies};
pub use form::Form;
pub use layout::{Layout, Site, accepts_html, redirect, write_bare};
pub use login::{Credential, Login, Session};
pub use text::{Escaped, Thousands, sentence};
