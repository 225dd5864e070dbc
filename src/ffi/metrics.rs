//! Exports the functions that return metrics.

use std::ffi::{c_char, c_int};

use crate::client::Client;
use crate::db::{PreparedStatement, ResultRows, SharedSession};
use crate::engine;
use crate::error::{Error, Result};
use crate::ffi::guard::{guard, guard_on, with};
use crate::ffi::open::observed_node;
use crate::ffi::queue::submit_call;
use crate::ffi::{alloc, args, dqlitepy_handle, object, ret};
use crate::handle::{self, Object};
use crate::metrics::{self, Families};
use crate::node::{self, Node};
use crate::queue::{Outcome, Queue};
use crate::render::metrics::Format;

fn format_of(number: c_int) -> Result<Format> {
    match number {
        ret::DQLITEPY_METRICS_JSON => Ok(Format::Json),
        ret::DQLITEPY_METRICS_PROMETHEUS => Ok(Format::Prometheus),
        unknown => Err(Error::invalid(format!(
            "format {unknown} is none of the formats of metrics"
        ))),
    }
}

fn count<T: Object>(families: &mut Families) {
    let labels = vec![("kind", T::NAME.to_owned())];
    families.gauge(
        "dqlitepy_handles",
        "Handles in use.",
        labels,
        handle::all::<T>().len() as u64,
    );
}

/// Returns the metrics of the whole process. They include totals for all nodes, clients and sessions since the library was
/// loaded, the number of open handles, and the metrics of each node that has an open handle.
///
/// JSON is an object with a member for each metric: `{"type": ..., "help": ..., "samples": [{"labels": {...}, "value":
/// ...}]}`; a histogram has count, sum and buckets instead of value. The other format is Prometheus' text format 0.0.4
/// and can be served unchanged. docs/operating/metrics.md lists the metrics.
///
/// @param format DQLITEPY_METRICS_JSON or DQLITEPY_METRICS_PROMETHEUS
/// @param text_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the nodes have answered, two seconds each at most.
/// @return DQLITEPY_OK or DQLITEPY_INVALID
///
/// # Safety
/// `text_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_metrics(format: c_int, text_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(text_out, "text_out") }, |out| {
        let text = format_of(format)?.render(|families| {
            let labels = vec![
                ("version", env!("CARGO_PKG_VERSION").to_owned()),
                ("engine", engine::version().to_string_lossy().into_owned()),
            ];
            families.gauge("dqlitepy_build_info", "The versions of what is inside.", labels, 1);
            metrics::process().describe_process(families);
            count::<Node>(families);
            count::<Client>(families);
            count::<SharedSession>(families);
            count::<PreparedStatement>(families);
            count::<ResultRows>(families);
            count::<Queue>(families);
            node::metrics_of_all(&[handle::all::<Node>(), crate::open::all_nodes()].concat(), families);
        });
        *out = alloc::handed_over(text)?;
        Ok(())
    }))
}

/// Returns the metrics of a node: calls through this handle and its sessions, whether the node runs, its role, leader,
/// term, log and databases, and the size of its data directory.
///
/// With a session, every process that shares the node gets the metrics of the process that runs it, which counts only its own calls.
///
/// @param handle the node or a session of dqlitepy_open (after dqlitepy_shutdown: DQLITEPY_SHUTDOWN)
/// @param format DQLITEPY_METRICS_JSON or DQLITEPY_METRICS_PROMETHEUS
/// @param text_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the node has answered: two seconds at most, or six if its process is suspended.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (a handle from before a fork)
///
/// # Safety
/// `text_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_metrics(
    handle: dqlitepy_handle,
    format: c_int,
    text_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(text_out, "text_out") }, |out| {
            *out = alloc::handed_over(node_scrape(handle, format)?())?;
            Ok(())
        }),
    )
}

/// Returns the metrics of a client: the calls that were made with it.
///
/// @param handle the client
/// @param format DQLITEPY_METRICS_JSON or DQLITEPY_METRICS_PROMETHEUS
/// @param text_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (a handle from before a fork)
///
/// # Safety
/// `text_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_metrics(
    handle: dqlitepy_handle,
    format: c_int,
    text_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(text_out, "text_out") }, |out| {
            let (format, figures) = (format_of(format)?, object::<Client>(handle)?.figures());
            *out = alloc::handed_over(format.render(|families| figures.describe("dqlitepy_client", &[], families)))?;
            Ok(())
        }),
    )
}

/// Queues an asynchronous dqlitepy_node_metrics. The result's `message` is the text.
/// A cancellation does not interrupt it.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param handle as for dqlitepy_node_metrics
/// @param format as for dqlitepy_node_metrics
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_node_metrics(
    queue: dqlitepy_handle,
    token: u64,
    handle: dqlitepy_handle,
    format: c_int,
) -> c_int {
    guard_on([queue, handle], || {
        let scrape = node_scrape(handle, format)?;
        submit_call(queue, token, || Ok(Outcome::Text(scrape())))
    })
}

/// Checks the arguments, and returns the blocking call that collects a node's metrics.
fn node_scrape(handle: dqlitepy_handle, format: c_int) -> Result<impl FnOnce() -> Vec<u8> + Send> {
    let (format, node, is_own) = (
        format_of(format)?,
        observed_node(handle)?,
        handle::is_for::<Node>(handle),
    );
    Ok(move || match is_own {
        true => format.render(|families| node::figures(&node, families)),
        false => node.full_metrics(format),
    })
}
