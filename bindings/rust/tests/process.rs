//! Tests the settings of the whole process, which would disturb the tests of another program.

use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use dqlitepy::{Client, DefaultTimeout, ErrorKind, LogLevel, MetricsFormat, Node, Tls};

#[test]
fn log_certificate_timeouts_and_metrics() -> Result<(), Box<dyn Error>> {
    assert_eq!(dqlitepy::version(), env!("CARGO_PKG_VERSION"));
    assert!(dqlitepy::version_number() >= 200 && dqlitepy::engine_version().contains("SQLite"));

    let (sender, messages) = mpsc::channel();
    dqlitepy::set_log_callback(move |level, message| {
        let _ = sender.send((level, message.to_owned()));
        panic!("on purpose");
    })?;
    dqlitepy::print_warnings()?;
    let made = rcgen::generate_simple_self_signed(["cluster.test".to_owned()])?;
    dqlitepy::set_default_tls(Some(&Tls::new(
        &made.cert.pem(),
        &made.signing_key.serialize_pem(),
        None,
    )?))?;
    let directory = tempfile::tempdir()?;
    let node = Node::start(1, "127.0.0.1:0", &directory)?;
    let db = node.open("test.db")?;
    let address = db.leader()?;
    assert_eq!(Client::new(&[&address])?.status(&address)?["tls"], "required");
    dqlitepy::set_default_tls(None)?;
    assert!(dqlitepy::metrics(MetricsFormat::Prometheus)?.contains(&address));

    loop {
        let (level, message) = messages.recv_timeout(Duration::from_secs(60))?;
        if level == LogLevel::Info && message.contains(&address) {
            break;
        }
    }
    dqlitepy::remove_log_callback()?;
    dqlitepy::remove_log_callback_within(Duration::ZERO)?;
    messages.try_iter().for_each(drop);

    // Nothing was written to this cluster yet. The version does not change, so only the timeout ends the wait.
    let version = db.database_version()?;
    dqlitepy::set_default_timeout(DefaultTimeout::Calls, Duration::from_millis(20))?;
    assert_eq!(db.await_change(version)?, None);
    node.stop()?;
    let late = db.execute_batch("CREATE TABLE t (a)");
    assert_eq!(late.map_err(|error| error.kind()), Err(ErrorKind::Shutdown));
    assert_eq!(messages.try_iter().count(), 0);
    Ok(())
}
