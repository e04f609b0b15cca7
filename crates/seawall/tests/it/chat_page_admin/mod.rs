//! Administration in the chat page. Set `SEAWALL_SCREENSHOTS` to a directory to get a picture of each dialog.

mod guild;
mod server;
mod steps;
