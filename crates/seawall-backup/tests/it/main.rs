//! Integration tests.

mod capture;
mod repository;
