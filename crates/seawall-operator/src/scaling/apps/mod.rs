//! Keeps a user's applications running, and deploys them.

pub(super) mod view;
