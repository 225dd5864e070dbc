//! Tests nodes that use TLS. The tests connect over TCP, because local sessions and Unix sockets are not encrypted.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use dqlitepy_certificates::{Authority, Pair, USUAL};

use super::*;
use crate::net::dial_secured;
use crate::node::tests::{Dir, instance, rows, soon, wait_until};
use crate::testing::free_address;
use crate::tls::{Reason, Session, Settings, Tls};
use crate::wire::Request;

fn secured(id: u64, dir: &Dir, cluster: &[String], settings: &Settings) -> Node {
    let addresses = cluster.iter().map(|text| Address::parse_peer(text, "address").unwrap());
    let address = &cluster[usize::try_from(id).unwrap() - 1];
    let node = Node::new(id, address, dir.path(), addresses.collect()).unwrap();
    let tls = Tls::new(settings).unwrap();
    node.configure(|config| {
        config.tls = Some(tls);
        Ok(())
    })
    .unwrap();
    node
}

fn settings(authority: &Authority) -> Settings {
    // Names of the host, and one that all have: addresses of tests are in 127.0.0.0/8.
    let pair = authority.sign(&["cluster"]);
    Settings {
        pool: Some(authority.pem()),
        ..presenting(pair)
    }
}

fn presenting(pair: Pair) -> Settings {
    Settings {
        certificate: pair.certificate,
        key: pair.key.into(),
        ..Settings::default()
    }
}

/// A client over TCP, with or without TLS.
struct Client {
    socket: TcpStream,
    session: Option<Session>,
}

impl Client {
    fn new(address: &str, tls: Option<&Tls>) -> Result<Self> {
        let address = Address::parse_peer(address, "address")?;
        let dialled = dial_secured(&address, tls, soon());
        let (socket, session) = dialled.map_err(|failed| failed.error)?;
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Ok(Self { socket, session })
    }

    /// Sends a request and returns the answer's type and body, or None if the connection has ended.
    fn call(&mut self, first: bool, request: &Request<'_>) -> Option<(u8, Vec<u8>)> {
        let mut bytes = if first {
            1_u64.to_le_bytes().to_vec()
        } else {
            Vec::new()
        };
        request.encode(&mut bytes);
        if let Some(session) = &mut self.session {
            session.write(&bytes);
            bytes = session.take_outgoing();
        }
        self.socket.write_all(&bytes).ok()?;
        let mut answer = Vec::new();
        loop {
            if let Some((head, body)) = answer.split_first_chunk::<8>() {
                let words = u32::from_le_bytes(*head.first_chunk().unwrap());
                if body.len() == words as usize * 8 {
                    return Some((head[4], body.to_vec()));
                }
            }
            let mut buffer = [0; 4096];
            let came = self.socket.read(&mut buffer).ok().filter(|came| *came > 0)?;
            match &mut self.session {
                Some(session) => {
                    session.receive(&buffer[..came]).ok()?;
                    loop {
                        let read = session.read(&mut buffer);
                        answer.extend_from_slice(&buffer[..read]);
                        if read == 0 {
                            break;
                        }
                    }
                }
                None => answer.extend_from_slice(&buffer[..came]),
            }
        }
    }
}

/// Returns the message of a FAILURE response. Panics on any other answer.
fn failure(answer: Option<(u8, Vec<u8>)>) -> String {
    let (kind, body) = answer.expect("an answer");
    assert_eq!(kind, 0, "a FAILURE");
    String::from_utf8_lossy(&body[8..]).trim_end_matches('\0').to_owned()
}

#[test]
fn a_cluster_replicates_over_tls_and_takes_nothing_else() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let dirs = [Dir::new("tls1"), Dir::new("tls2"), Dir::new("tls3")];
    let cluster: Vec<String> = dirs.iter().map(|_| free_address()).collect();
    let nodes: Vec<Node> = (1..)
        .zip(&dirs)
        .map(|(id, dir)| secured(id, dir, &cluster, &settings(&authority)))
        .collect();
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| node.start().unwrap());
        }
    });
    // More than fits into what is encrypted at a time, and a row behind it.
    nodes[0].open_db("test.db").unwrap();
    nodes[0].exec("CREATE TABLE t (a)").unwrap();
    nodes[0].exec("INSERT INTO t VALUES (zeroblob(3000000))").unwrap();
    nodes[0].exec("INSERT INTO t VALUES (1)").unwrap();
    let applied = |node: &Node| status_of(node).applied_index;
    wait_until("the others have it", || {
        nodes.iter().all(|node| applied(node) == applied(&nodes[0]))
    });
    nodes[2].open_db("test.db").unwrap();
    assert_eq!(
        rows(&nodes[2], "SELECT sum(length(a)) AS n FROM t"),
        r#"[{"n":3000001}]"#
    );

    let ours = Tls::new(&settings(&authority)).unwrap();
    let (kind, _) = Client::new(&cluster[1], Some(&ours))
        .unwrap()
        .call(true, &Request::Leader)
        .unwrap();
    assert_eq!(kind, 1, "NODE");
    let plain = Client::new(&cluster[1], None).unwrap().call(true, &Request::Leader);
    assert!(failure(plain).contains("takes encrypted connections only"));
    let theirs = Tls::new(&settings(&stranger)).unwrap();
    let refused = Client::new(&cluster[1], Some(&theirs)).err().unwrap();
    assert!(
        refused.message().contains("neither in the trusted pool nor signed"),
        "{refused}"
    );
    wait_until("the node counts both refusals", || {
        let node = instance(&nodes[1]);
        let tls = node.tls().unwrap();
        (tls.failures(Reason::Plain), tls.failures(Reason::Refused)) == (1, 1)
    });
}

#[test]
fn a_client_s_certificate_reads_and_writes_and_changes_no_members() {
    let (members_of, clients) = (Authority::new(), Authority::new());
    let (dir, cluster) = (Dir::new("rights"), [free_address()]);
    let node_settings = Settings {
        clients: Some(clients.pem()),
        ..settings(&members_of)
    };
    let node = secured(1, &dir, &cluster, &node_settings);
    node.start().unwrap();
    let tls = Tls::new(&Settings {
        pool: Some(members_of.pem()),
        ..settings(&clients)
    })
    .unwrap();
    let add = Request::Add {
        id: 9,
        address: b"127.0.0.1:9",
    };
    let mut client = Client::new(&cluster[0], Some(&tls)).unwrap();
    assert_eq!(client.call(true, &Request::Leader).unwrap().0, 1, "NODE");
    assert!(failure(client.call(false, &add)).contains("not to change the cluster"));
    let mut client = Client::new(&cluster[0], Some(&tls)).unwrap();
    assert!(failure(client.call(true, &add)).contains("not to change the cluster"));
    let address = cluster[0].as_bytes();
    for link in [Request::Connect { id: 1, address }, Request::Pulse { id: 1, address }] {
        let mut client = Client::new(&cluster[0], Some(&tls)).unwrap();
        assert!(client.call(true, &link).is_none());
    }
}

#[test]
fn certificates_in_the_directory_secure_the_node() {
    let (dir, address) = (Dir::new("directory"), free_address());
    let pair = Pair::own_authority(&["cluster"], USUAL);
    let start = || {
        let node = super::tests::node(1, &address, &dir);
        node.start().map(|()| node)
    };
    let leads = |tls: Option<&Tls>| {
        let answer = Client::new(&address, tls).unwrap().call(true, &Request::Leader);
        answer.is_some_and(|(kind, _)| kind == 1)
    };
    let write = |name: &str, text: &str| std::fs::write(std::path::Path::new(dir.path()).join(name), text).unwrap();
    start().unwrap().stop().unwrap();
    write("cluster.crt", &pair.certificate);
    assert!(start().err().unwrap().message().contains("cluster.key"));
    write("cluster.key", &pair.key);
    let open = start().err().unwrap();
    assert!(open.message().contains("chmod 600"), "{open}");
    let key = std::path::Path::new(dir.path()).join("cluster.key");
    std::fs::set_permissions(key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let tls = Tls::new(&presenting(pair)).unwrap();
    let node = start().unwrap();
    assert!(!leads(None) && leads(Some(&tls)));
    node.stop().unwrap();
    // `accepts_plain` applies only to the starts for which it is set.
    node.configure(|config| {
        config.accepts_plain = Some(true);
        Ok(())
    })
    .unwrap();
    node.start().unwrap();
    assert!(leads(None) && leads(Some(&tls)));
    node.stop().unwrap();
    let node = start().unwrap();
    assert!(!leads(None) && leads(Some(&tls)));
    node.stop().unwrap();
}

/// A cluster keeps serving while it migrates to TLS in two rolling restarts: the first enables TLS, the second requires it.
#[test]
fn a_cluster_moves_to_tls_while_it_serves() {
    let authority = Authority::new();
    let dirs = [Dir::new("move1"), Dir::new("move2"), Dir::new("move3")];
    let cluster: Vec<String> = dirs.iter().map(|_| free_address()).collect();
    let list = || cluster.iter().map(|text| Address::parse_peer(text, "address").unwrap());
    let nodes: Vec<Node> = (1..)
        .zip(dirs.iter().zip(&cluster))
        .map(|(id, (dir, address))| Node::new(id, address, dir.path(), list().collect()).unwrap())
        .collect();
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| node.start().unwrap());
        }
    });
    nodes[0].open_db("test.db").unwrap();
    nodes[0].exec("CREATE TABLE t (a)").unwrap();
    let tls = Tls::new(&settings(&authority)).unwrap();
    let mut written = 0;
    for plain in [true, false] {
        for node in &nodes {
            node.stop().unwrap();
            node.configure(|config| {
                config.tls = Some(Arc::clone(&tls));
                config.accepts_plain = Some(plain);
                Ok(())
            })
            .unwrap();
            node.start().unwrap();
            node.open_db("test.db").unwrap();
            node.exec("INSERT INTO t VALUES (1)").unwrap();
            written += 1;
        }
    }
    assert_eq!(
        rows(&nodes[1], "SELECT count(*) AS n FROM t"),
        format!(r#"[{{"n":{written}}}]"#)
    );
    let plain = Client::new(&cluster[0], None).unwrap().call(true, &Request::Leader);
    assert!(failure(plain).contains("takes encrypted connections only"));
}

/// Allowing unencrypted connections on one node does not affect another node, even if both share one `Tls` object. The nodes of a
/// process share one when the certificate comes from `dqlitepy_set_tls` or the environment.
#[test]
fn a_node_that_accepts_plain_connections_does_not_open_another_one() {
    let shared = Tls::new(&settings(&Authority::new())).unwrap();
    let start = |dir: &Dir, plain| {
        let address = free_address();
        let node = super::tests::node(1, &address, dir);
        node.configure(|config| {
            config.tls = Some(Arc::clone(&shared));
            config.accepts_plain = plain;
            Ok(())
        })
        .unwrap();
        node.start().unwrap();
        (node, address)
    };
    let dirs = [Dir::new("before"), Dir::new("open"), Dir::new("after")];
    let nodes = [
        start(&dirs[0], None),
        start(&dirs[1], Some(true)),
        start(&dirs[2], None),
    ];
    let is_open = |(_, address): &(Node, String)| {
        let answer = Client::new(address, None).unwrap().call(true, &Request::Leader);
        answer.is_some_and(|(kind, _)| kind == 1)
    };
    assert_eq!(nodes.each_ref().map(is_open), [false, true, false]);
}
