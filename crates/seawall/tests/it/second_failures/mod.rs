//! Failures within a cluster that meet another one, or that stop nothing outright.

mod databases;
mod hosts;
