//! The settings of a continuous backup.

use std::sync::Arc;
use std::time::Duration;

use super::metrics::Metrics;
use super::writer::Target;
use crate::connect::Connection;

/// The default time between full copies.
pub(super) const FULL_EVERY: Duration = Duration::from_secs(6 * 3600);

/// What a continuous backup does, shared by its threads.
pub(super) struct Job {
    pub(super) connection: Connection,
    pub(super) target: Target,
    /// Empty for all.
    pub(super) databases: Vec<String>,
    pub(super) full_every: Duration,
    pub(super) metrics: Arc<Metrics>,
}
