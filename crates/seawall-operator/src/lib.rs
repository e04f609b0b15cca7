//! The operator: collects the cluster's state and metrics, shows them in a console, evaluates alerts and scales.
