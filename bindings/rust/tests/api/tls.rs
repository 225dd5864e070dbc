//! Tests certificates of nodes, clients and connections.

use dqlitepy::{Client, Connection, ErrorKind, Node, Queue, Reply, Tls};

use crate::queue::reply;
use crate::support::{TestResult, free_address, kind};

#[test]
fn certificates_reach_nodes_clients_and_connections() -> TestResult {
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let made = rcgen::generate_simple_self_signed(["cluster.test".to_owned()])?;
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let tls = Tls::new(&certificate, &key, Some(&certificate))?;
    assert_eq!(format!("{tls:?}"), "Tls { .. }");
    let node = Node::new(1, &address, &directory, &[])?;
    assert_eq!(kind(node.set_tls(&tls, Some("/missing"))), Some(ErrorKind::Invalid));
    node.set_tls(&tls, None)?;
    node.launch()?;

    assert_eq!(
        Client::with_tls(&[&address], &tls)?.status(&address)?["tls"],
        "required"
    );
    Connection::open_with_tls(&[&address], "test.db", &tls)?.execute_batch("CREATE TABLE t (a)")?;
    let queue = Queue::new(0)?;
    let opened = reply(&queue, queue.open_with_tls(&[&address], "test.db", &tls)?)??;
    assert!(matches!(opened, Reply::Connection(_)));

    node.shut_down()?;
    node.set_tls_plain(true)?;
    node.launch()?;
    assert_eq!(Client::new(&[&address])?.status(&address)?["tls"], "optional");

    // Each argument arrives in its place. On loopback the handshake is not needed, so the files have to show it.
    for wrong in [
        Tls::new(&key, &certificate, None)?,
        Tls::new(&certificate, &key, Some("/missing"))?,
    ] {
        let refused = [
            kind(Client::with_tls(&[&address], &wrong)),
            kind(Connection::open_with_tls(&[&address], "test.db", &wrong)),
            kind(queue.open_with_tls(&[&address], "test.db", &wrong)),
            kind(dqlitepy::set_default_tls(Some(&wrong))),
        ];
        assert_eq!(refused, [Some(ErrorKind::Invalid); 4]);
    }
    Ok(())
}
