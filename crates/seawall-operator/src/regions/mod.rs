//! Regions: which exist, and what runs in each.

pub mod topology;
