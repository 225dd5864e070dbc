//! Tests handshakes and settings without sockets.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose;

use super::testing::{Authority, Pair, USUAL, member_of, presenting, trusting};
use super::*;

/// Exchanges bytes between two TLS sessions until neither has more to send. Returns the client's first error and the node's first
/// error.
fn talk(client: &mut Session, node: &mut Session) -> (Option<Fault>, Option<Fault>) {
    let (mut at_client, mut at_node) = (None, None);
    for _ in 0..10 {
        let out = client.take_outgoing();
        if let Err(fault) = node.receive(&out) {
            at_node.get_or_insert(fault);
        }
        let back = node.take_outgoing();
        if let Err(fault) = client.receive(&back) {
            at_client.get_or_insert(fault);
        }
        if out.is_empty() && back.is_empty() {
            break;
        }
    }
    (at_client, at_node)
}

fn both(client: &Settings, node: &Settings, host: &str) -> (Option<String>, Option<String>) {
    let (client, node) = (Tls::new(client).unwrap(), Tls::new(node).unwrap());
    let (at_client, at_node) = talk(&mut client.dial(host).unwrap(), &mut node.accept().unwrap());
    (at_client.map(|fault| fault.message), at_node.map(|fault| fault.message))
}

#[test]
fn two_members_of_one_authority_talk() {
    let authority = Authority::new();
    let (one, other) = (
        member_of(&authority, &["db1", "10.0.0.1"]),
        member_of(&authority, &["db2"]),
    );
    let (one, other) = (Tls::new(&one).unwrap(), Tls::new(&other).unwrap());
    let (mut client, mut node) = (other.dial("10.0.0.1").unwrap(), one.accept().unwrap());
    assert_eq!(talk(&mut client, &mut node), (None, None));
    assert!(!client.is_handshaking() && !node.is_handshaking());
    assert_eq!(node.rights().unwrap(), Rights::Member);
    // More than a record, and more than one call takes out.
    let sent: Vec<u8> = (0..100_000_u32).map(|number| number as u8).collect();
    client.write(&sent);
    node.receive(&client.take_outgoing()).unwrap();
    let mut came = Vec::new();
    let mut buffer = [0; 777];
    loop {
        match node.read(&mut buffer) {
            0 => break,
            count => came.extend_from_slice(&buffer[..count]),
        }
    }
    assert!(came == sent && !node.has_data());
    client.end();
    node.receive(&client.take_outgoing()).unwrap();
    assert!(node.has_ended());
}

/// No data is lost when the input arrives one byte at a time.
#[test]
fn bytes_may_come_one_by_one() {
    let authority = Authority::new();
    let tls = Tls::new(&member_of(&authority, &["db1"])).unwrap();
    let (mut client, mut node) = (tls.dial("db1").unwrap(), tls.accept().unwrap());
    while client.is_handshaking() || node.is_handshaking() {
        client
            .take_outgoing()
            .iter()
            .for_each(|byte| node.receive(&[*byte]).unwrap());
        node.take_outgoing()
            .iter()
            .for_each(|byte| client.receive(&[*byte]).unwrap());
    }
    client.write(b"hello");
    client
        .take_outgoing()
        .iter()
        .for_each(|byte| node.receive(&[*byte]).unwrap());
    let mut buffer = [0; 8];
    assert_eq!(node.read(&mut buffer), 5);
    assert_eq!(&buffer[..5], b"hello");
}

#[test]
fn a_certificate_that_is_its_own_authority_serves_all_members() {
    let shared = presenting(&Pair::own_authority(&["cluster"], USUAL));
    assert_eq!(both(&shared, &shared, "10.0.0.7"), (None, None));
}

#[test]
fn certificates_that_are_not_accepted_are_refused_with_the_cause() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let good = member_of(&authority, &["db9"]);
    let at_client = |node: &Settings, host| both(&good, node, host).0.unwrap();
    let wrong_name = at_client(&member_of(&authority, &["db1", "db2"]), "db3");
    assert_eq!(
        wrong_name,
        "the node's certificate is valid for db1 and db2, but the address says db3"
    );
    // What a client of another cluster hears, and what the node's log says.
    let (at_client, at_node) = both(&trusting(&stranger, &stranger.sign(&["x"])), &good, "db9");
    assert!(at_client.unwrap().contains("neither in the trusted pool nor signed"));
    assert!(
        at_node
            .unwrap()
            .contains("does not accept the certificate of this side")
    );
    let trusting = Settings {
        pool: Some(authority.pem()),
        ..presenting(&stranger.sign(&["x"]))
    };
    let (at_client, at_node) = both(&trusting, &good, "db9");
    assert!(at_node.unwrap().contains("neither in the trusted pool nor signed"));
    assert!(at_client.unwrap().contains("neither in the trusted pool there"));
    let own = Settings {
        pool: Some(authority.pem()),
        ..presenting(&Pair::own_authority(&["x"], USUAL))
    };
    assert!(
        both(&own, &good, "db9")
            .1
            .unwrap()
            .contains("neither in the trusted pool")
    );
}

#[test]
fn a_certificate_for_clients_serves_no_node_and_changes_no_members() {
    let (members, clients) = (Authority::new(), Authority::new());
    let node = Settings {
        clients: Some(clients.pem()),
        ..member_of(&members, &["db1"])
    };
    let node = Tls::new(&node).unwrap();
    let rights = |settings: &Settings| {
        let tls = Tls::new(settings).unwrap();
        let (mut client, mut accepted) = (tls.dial("db1").unwrap(), node.accept().unwrap());
        assert_eq!(talk(&mut client, &mut accepted), (None, None));
        accepted.rights().unwrap()
    };
    let client = Settings {
        pool: Some(members.pem()),
        ..presenting(&clients.sign(&["app"]))
    };
    assert_eq!(rights(&client), Rights::Client);
    assert_eq!(rights(&member_of(&members, &["db2"])), Rights::Member);
    let only_client = members.sign_for(&["db1"], USUAL, &[ExtendedKeyUsagePurpose::ClientAuth]);
    let refusal = both(&member_of(&members, &["db2"]), &trusting(&members, &only_client), "db1").0;
    assert!(refusal.unwrap().contains("was not made for a node"));
}

/// A resumed session sends no certificate, but the peer's rights are checked again.
#[test]
fn a_resumed_session_keeps_its_rights() {
    let (members, clients) = (Authority::new(), Authority::new());
    let node = Settings {
        clients: Some(clients.pem()),
        ..member_of(&members, &["db1"])
    };
    let client = Settings {
        pool: Some(members.pem()),
        ..presenting(&clients.sign(&["app"]))
    };
    let (node, client) = (Tls::new(&node).unwrap(), Tls::new(&client).unwrap());
    for _ in 0..2 {
        let (mut ours, mut theirs) = (client.dial("db1").unwrap(), node.accept().unwrap());
        assert_eq!(talk(&mut ours, &mut theirs), (None, None));
        assert_eq!(theirs.rights().unwrap(), Rights::Client);
    }
}

#[test]
fn settings_that_cannot_work_are_refused_with_the_cause() {
    let authority = Authority::new();
    let (good, other) = (authority.sign(&["db1"]), authority.sign(&["db1"]));
    let refusal = |pair: &Pair| Tls::new(&presenting(pair)).err().unwrap().message().to_owned();
    let with = |certificate: &str, key: &str| {
        refusal(&Pair {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
        })
    };
    assert!(refusal(&authority.sign_for(&[], (2001, 2002), &[])).contains("expired on 2002-01-01 00:00 UTC"));
    assert!(refusal(&authority.sign_for(&[], (2088, 2089), &[])).contains("not valid before 2088-01-01 00:00 UTC"));
    assert!(with(&good.certificate, &other.key).contains("does not belong to the certificate"));
    assert!(with(&good.certificate, &good.certificate).contains("holds no private key"));
    assert!(with(&good.key, &good.key).contains("holds no certificate"));
    assert!(with("/nonexistent.crt", &good.key).contains("/nonexistent.crt: No such file"));
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n";
    assert!(with(&good.certificate, encrypted).contains("is encrypted"));
    assert!(
        with(
            "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n",
            &good.key
        )
        .contains("cannot be read")
    );
}

#[test]
fn changed_files_are_read_again_unless_they_are_not_usable() {
    let authority = Authority::new();
    let dir = std::env::temp_dir().join(format!("dqlitepy-tls-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let file = |name: &str, text: &str, mode| {
        // Another inode, as whoever renews certificates makes it.
        let (new, path) = (dir.join("new"), dir.join(name));
        fs::write(&new, text).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(mode)).unwrap();
        fs::rename(new, &path).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let write = |pair: &Pair, mode| Settings {
        certificate: file("node.crt", &pair.certificate, 0o644),
        key: file("node.key", &pair.key, mode).into(),
        ..Settings::default()
    };
    let (first, second) = (
        authority.sign_for(&["db1"], (2020, 2070), &[]),
        authority.sign_for(&["db1"], (2020, 2080), &[]),
    );
    let open = Tls::new(&write(&first, 0o646)).err().unwrap();
    assert!(open.message().contains("can be used by other users (mode 0646)"));
    let tls = Tls::new(&write(&first, 0o600)).unwrap();
    let until = tls.not_after();
    let refresh = |tls: &Arc<Tls>| {
        tls.look_at_once();
        tls.refresh();
    };
    file("node.crt", &second.certificate, 0o644);
    refresh(&tls);
    assert_eq!(tls.not_after(), until, "the key does not belong to it yet");
    file("node.key", &second.key, 0o600);
    refresh(&tls);
    assert!(tls.not_after() > until);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn overlapping_pools_give_the_fewest_rights_that_keep_the_members_connected() {
    let (members, others) = (Authority::new(), Authority::new());
    let node = Tls::new(&member_of(&members, &["db1"])).unwrap();
    let with = |pools: &[(Rights, &String)]| {
        let source = |&(rights, pem): &(Rights, &String)| PoolSource {
            rights,
            pem: pem.clone(),
            is_optional: false,
        };
        node.for_node(pools.iter().map(source).collect())
    };
    let rights = |node: &Tls, pair: &Pair| {
        let client = Tls::new(&trusting(&members, pair)).unwrap();
        let mut accepted = node.accept().unwrap();
        assert_eq!(talk(&mut client.dial("db1").unwrap(), &mut accepted), (None, None));
        accepted.rights().unwrap()
    };
    let (member, listed, other) = (members.sign(&["db2"]), members.sign(&["app"]), others.sign(&["app"]));
    let (of_members, of_others) = (members.pem(), others.pem());

    let both = with(&[(Rights::Administrator, &of_others), (Rights::Reader, &of_others)]).unwrap();
    assert_eq!(rights(&both, &other), Rights::Reader);
    // One certificate of the members' authority is listed by itself.
    let pinned = with(&[(Rights::Client, &listed.certificate)]).unwrap();
    assert_eq!(
        [&member, &listed].map(|pair| rights(&pinned, pair)),
        [Rights::Member, Rights::Client]
    );
    let same = with(&[(Rights::Client, &of_members)]).unwrap();
    assert_eq!(rights(&same, &member), Rights::Member);
    let refusal = with(&[(Rights::Reader, &of_members)]).err().unwrap();
    assert!(refusal.message().contains("an authority of their own"), "{refusal}");
}
