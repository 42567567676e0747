//! Keeps a promotion from taking a timeline ID that the cluster or its archive has used.

pub(crate) mod cluster_history;
pub(crate) mod skipped;
