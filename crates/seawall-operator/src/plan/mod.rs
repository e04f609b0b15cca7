//! Capacity planning, for `seawall plan`: a [`Workload`] in, a [`Plan`] out.
//!
//! A workload comes from a file or from the series (`measure`). Each of its parts becomes a `Pool` of equal
//! instances, which one formula sizes. [`redundancy`] reports the live cluster's single points of failure.

mod api;
mod capacity;
mod components;
mod costs;
mod history;
mod horizons;
mod measure;
mod pool;
mod published;
mod redundancy;
mod services;
#[cfg(test)]
mod tests;
mod units;
mod workload;

pub use self::api::Live;
pub(crate) use self::api::routes;
pub use self::capacity::MeasuredCapacity;
pub use self::horizons::{Horizon, Plan, plan};
pub use self::pool::Sizing;
pub use self::published::published_systems;
pub use self::redundancy::{Finding, Status, redundancy};
pub use self::units::{Bytes, number, percent};
pub use self::workload::{Service, Workload};
