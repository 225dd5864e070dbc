//! Backs up a cluster to a store, and restores it.
