//! Integration tests.

#![cfg(test)]

mod capture;
mod repository;
