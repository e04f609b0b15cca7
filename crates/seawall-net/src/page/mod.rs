//! What server-rendered pages share: a layout, a stylesheet, charts, forms and browser login.
//!
//! A system renders the content of a page with its own templates, which must escape every value, and passes it to a
//! [`Layout`]. If a template failed to, the Content Security Policy would still block inline and foreign scripts and
//! styles. The document, its assets and the charts are in `seawall-page`.
//!
//! | module | contents |
//! |---|---|
//! | `layout` | a page with a browser's session, and error pages |
//! | `form` | form fields and query strings |
//! | `login` | the session cookie, CSRF tokens, flash messages, and who needs no login |
//! | [`origin`] | where a browser's request comes from |

mod form;
mod layout;
mod login;
pub mod origin;

pub use form::Form;
pub use layout::{Layout, Site, write_bare};
pub use login::{Credential, Login, Session};
#[doc(inline)]
pub use seawall_page::{
    Assets, Cookie, Escaped, Thousands, accepts_html, assets, chart, cookies, redirect, sentence,
};
