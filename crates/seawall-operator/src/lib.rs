//! The operator: collects the cluster's state and metrics, shows them in a console, evaluates alerts and scales.

pub mod promql;
pub mod tsdb;
