//! Tests handshakes, tokens, revocation and reloading, with certificates from an [`Authority`].

use std::{fs, os::unix::fs::PermissionsExt as _};

use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// Makes an authority, and a certificate for each of these names.
fn authority(names: &[(&str, Role)]) -> (TempDir, Authority) {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::make(dir.path(), "chat").unwrap();
    for &(name, role) in names {
        authority.issue(name, role, &[], 1).unwrap();
    }
    (dir, authority)
}

fn read(dir: &TempDir, name: &str) -> Arc<Tls> {
    Arc::new(Tls::read(&dir.path().join(name)).unwrap())
}

impl Tls {
    fn bearer(&self, token: &str) -> Caller {
        self.own.current().bearer(token, UnixTime::now())
    }
}

/// Connects a client to a node. Returns the client's result, and the caller that the node saw.
async fn meet(node: &Arc<Tls>, client: &Arc<Tls>) -> (io::Result<()>, Option<Caller>) {
    let (here, there) = tokio::io::duplex(1 << 14);
    let (accepted, connected) = tokio::join!(node.accept(here), client.connect("fe80::1%eth0", there));
    (connected.map(drop), accepted.ok().map(|(_, caller)| caller))
}

#[tokio::test]
async fn client_and_server_authenticate_each_other() {
    let (dir, _) = authority(&[("n1", Role::Node), ("n2", Role::Node), ("ann", Role::Client)]);
    let [n1, n2, ann] = ["n1.pem", "n2.pem", "ann.pem"].map(|name| read(&dir, name));
    for (client, role) in [(&n2, Role::Node), (&ann, Role::Client)] {
        let (connected, caller) = meet(&n1, client).await;
        connected.expect("a node is believed at whatever address");
        let Some(Caller::Known(subject)) = caller else { panic!("{caller:?}") };
        assert_eq!((subject.role, Some(subject)), (Some(role), client.own()));
    }
    let (connected, _) = meet(&ann, &n1).await;
    assert!(connected.unwrap_err().to_string().contains("client \"ann\" is no node's"));
}

#[tokio::test]
async fn clients_with_invalid_certificates_are_unknown_with_a_reason() {
    let (dir, authority_here) = authority(&[("n1", Role::Node), ("ann", Role::Client)]);
    let (elsewhere, _) = authority(&[("eve", Role::Operator)]);
    // Eve trusts this cluster's authority, but her own certificate is from another one.
    let eve = fs::read_to_string(elsewhere.path().join("eve.pem")).unwrap();
    let (own, _) = eve.rsplit_once("-----BEGIN CERTIFICATE-----").unwrap();
    let trusted = fs::read_to_string(dir.path().join("authority.pem")).unwrap();
    let both = elsewhere.path().join("both.pem");
    fs::write(&both, format!("{own}{trusted}")).unwrap();
    fs::set_permissions(&both, fs::Permissions::from_mode(0o600)).unwrap();
    let n1 = read(&dir, "n1.pem");
    let why = async |n1: &Arc<Tls>, client: &Arc<Tls>| match meet(n1, client).await {
        (Ok(()), Some(Caller::Unknown(why))) => why,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        why(&n1, &read(&elsewhere, "both.pem")).await,
        "the certificate of operator \"eve\" is of another authority"
    );
    assert_eq!(why(&n1, &read(&dir, "authority.pem")).await, "no certificate was shown");

    let ann = read(&dir, "ann.pem");
    let shown = Identity::read(&dir.path().join("ann.pem")).unwrap().own.unwrap().chain;
    let tomorrow = UnixTime::since_unix_epoch(Duration::from_secs(ann.own().unwrap().until_s as u64 + 1));
    let late = n1.own.current().caller(Some(&shown), tomorrow);
    assert_eq!(late, Caller::Unknown("the certificate of client \"ann\" has expired".to_owned()));
    authority_here.revoke("ann").unwrap();
    assert_eq!(why(&read(&dir, "n1.pem"), &ann).await, "the certificate of client \"ann\" was revoked");
}

#[tokio::test]
async fn revocation_ends_only_the_open_connections_of_that_name() {
    // Whether the node can still read, the node can still write, and the client can still write.
    for (revoked, expected) in [
        ("ann", [false, false, true]),
        ("bob", [false, false, true]),
        ("n1", [true, true, false]),
        ("cy", [true, true, true]),
    ] {
        let names = [("n1", Role::Node), ("ann", Role::Client), ("bob", Role::Operator), ("cy", Role::Client)];
        let (dir, authority) = authority(&names);
        let [n1, ann, bob] = ["n1.pem", "ann.pem", "bob.pem"].map(|name| read(&dir, name));
        let (here, there) = tokio::io::duplex(1 << 14);
        let (accepted, connected) = tokio::join!(n1.accept(here), ann.connect("n1", there));
        let ((mut server, _), mut client) = (accepted.unwrap(), connected.unwrap());
        let token = bob.token(Duration::from_hours(1)).unwrap().0;
        assert!(matches!(server.credentials().accept_token(&token), Caller::Known(_)));
        client.write_all(b"before").await.unwrap();

        authority.revoke(revoked).unwrap();
        n1.own.check_next_time();
        ann.own.check_next_time();
        let (read, written) = (server.read_u8().await, server.write_u8(0).await);
        assert_eq!([read.is_ok(), written.is_ok(), client.write_u8(0).await.is_ok()], expected, "{revoked}");
    }
}

#[test]
fn token_authenticates_as_its_certificate_holder() {
    let (dir, authority) = authority(&[("n1", Role::Node), ("ann", Role::Client), ("bob", Role::Operator)]);
    let [n1, ann, bob] = ["n1.pem", "ann.pem", "bob.pem"].map(|name| read(&dir, name));
    let hour = Duration::from_hours(1);
    let (token, subject) = ann.token(hour).unwrap();
    assert_eq!(n1.bearer(&token), Caller::Known(subject.clone()));
    assert!(has_token_form(&token));
    assert!(subject.until_s < ann.own().unwrap().until_s);
    assert_eq!(ann.token(72 * hour).unwrap().1.until_s, ann.own().unwrap().until_s, "not longer than that");

    let refused = |token: &str, why: &str| match n1.bearer(token) {
        Caller::Unknown(told) => assert!(told.contains(why), "{told}"),
        known => panic!("{known:?}"),
    };
    refused(&n1.token(hour).unwrap().0, "nodes have to show");
    refused(&ann.token(Duration::ZERO).unwrap().0, "has expired");
    refused("secret", "is none that");
    // Two forged tokens: one has the claims of another token, and the other has Bob's certificate with Ann's
    // signature.
    let parts: Vec<&str> = token.split('.').collect();
    let longer = ann.token(2 * hour).unwrap().0;
    let longer: Vec<&str> = longer.split('.').collect();
    refused(&[parts[0], longer[1], parts[2]].join("."), "isn't signed by");
    let of_bob = bob.token(hour).unwrap().0;
    refused(&[of_bob.split('.').next().unwrap(), parts[1], parts[2]].join("."), "isn't signed by");
    authority.revoke("ann").unwrap();
    let refused = read(&dir, "n1.pem").bearer(&token);
    assert_eq!(refused, Caller::Unknown("the certificate of client \"ann\" was revoked".to_owned()));
}

#[test]
fn revocation_covers_all_certificates_of_a_name() {
    let (dir, authority) = authority(&[("n1", Role::Node), ("ann", Role::Operator)]);
    let file = dir.path().join("ann.pem");
    let issue = || authority.issue("ann", Role::Operator, &[], 1).unwrap();
    let token = || Tls::read(&file).unwrap().token(Duration::from_hours(1)).unwrap().0;
    // The first certificate is missing from the list of issued ones, as if it were older than the list. The second
    // one's file has been deleted, as if it had been given to its owner.
    let mut tokens = vec![token()];
    fs::remove_file(file.with_extension("issued")).unwrap();
    issue();
    tokens.push(token());
    fs::remove_file(&file).unwrap();
    issue();
    tokens.push(token());
    fs::remove_file(&file).unwrap();
    authority.revoke("ann").unwrap();
    let revoked = Caller::Unknown("the certificate of operator \"ann\" was revoked".to_owned());
    assert_eq!(tokens.iter().map(|token| read(&dir, "n1.pem").bearer(token)).collect::<Vec<_>>(), vec![revoked; 3]);
    assert!(authority.revoke("ann").unwrap_err().to_string().contains("no such certificate"));
    issue();
    assert!(matches!(read(&dir, "n1.pem").bearer(&token()), Caller::Known(_)));
}

#[test]
fn authority_in_utf16_issues_certificates() {
    let (dir, _) = authority(&[("ann", Role::Client)]);
    for file in fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()) {
        let text = format!("\u{feff}{}", fs::read_to_string(&file).unwrap().replace('\n', "\r\n"));
        fs::write(file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    }
    let issued = Authority::open(dir.path()).unwrap().issue("ann", Role::Client, &[], 1).unwrap();
    Tls::read(&issued.file).unwrap();
}

#[tokio::test]
async fn authority_can_be_replaced_without_downtime() {
    let nodes = [("n1", Role::Node), ("n2", Role::Node)];
    let (old, new) = (authority(&[nodes[0], nodes[1], ("ann", Role::Client)]), authority(&nodes));
    // The new authority's certificates must stay valid although the nodes have the old one's revocation list.
    let revoked = fs::read(old.1.revoke("ann").unwrap()).unwrap();
    let steps = tempfile::tempdir().unwrap();
    fs::write(steps.path().join("revoked.pem"), revoked).unwrap();
    let file = |of: &TempDir, name: &str| fs::read_to_string(of.path().join(format!("{name}.pem"))).unwrap();
    let step = |of: &TempDir, name: &str, other: Option<&TempDir>| {
        let path = steps.path().join("step.pem");
        fs::write(&path, file(of, name) + &other.map_or_else(String::new, |other| file(other, "authority"))).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        Arc::new(Tls::read(&path).unwrap())
    };
    let (old, new) = (&old.0, &new.0);
    // The nodes are reconfigured one after the other, so a node in each phase must reach one in the phase before.
    let phases = [(old, None), (old, Some(new)), (new, Some(old)), (new, None)];
    for pair in phases.windows(2) {
        let [n1, n2] = [("n1", pair[0]), ("n2", pair[1])].map(|(name, (of, other))| step(of, name, other));
        for (one, other) in [(&n1, &n2), (&n2, &n1), (&n2, &n2)] {
            let (connected, caller) = meet(one, other).await;
            assert!(matches!((&connected, &caller), (Ok(()), Some(Caller::Known(_)))), "{connected:?} {caller:?}");
        }
    }
}

#[test]
fn incomplete_authority_is_never_overwritten() {
    for file in ["authority.pem", "authority.key"] {
        let (dir, _) = authority(&[]);
        fs::remove_file(dir.path().join(file)).unwrap();
        assert!(Authority::is_in(dir.path()), "without {file}");
        let error = Authority::open(dir.path()).err().expect("a part is missing").to_string();
        assert!(error.contains(file), "{error}");
    }
}

#[test]
fn expiries_name_each_certificate_in_use() {
    let (dir, _) = authority(&[("n1", Role::Node)]);
    let n1 = read(&dir, "n1.pem");
    let root = Subject::of(&pem::certificate(&dir.path().join("authority.pem")).unwrap()).unwrap();
    let expiry = |used_as, until_s| CertificateExpiry { used_as, until_s };
    let expected =
        [expiry(CertificateUse::Own, n1.own().unwrap().until_s), expiry(CertificateUse::Authority, root.until_s)];
    assert_eq!(n1.expiries(), expected);
    assert_eq!(read(&dir, "authority.pem").expiries(), [], "an operator's list of authorities isn't shown");
}

#[test]
fn replaced_certificate_file_is_reloaded() {
    let (dir, authority) = authority(&[("n1", Role::Node)]);
    let n1 = read(&dir, "n1.pem");
    let until = n1.own().unwrap().until_s;
    fs::write(dir.path().join("n1.pem"), "half a cert").unwrap();
    n1.own.check_next_time();
    assert_eq!(n1.own().unwrap().until_s, until, "what can't be used changes nothing");
    fs::remove_file(dir.path().join("n1.pem")).unwrap();
    authority.issue("n1", Role::Node, &[], 9).unwrap();
    n1.own.check_next_time();
    assert!(n1.own().unwrap().until_s > until);
}

#[test]
fn common_certificate_file_layouts_are_accepted() {
    let (dir, _) = authority(&[("n1", Role::Node)]);
    let text = fs::read_to_string(dir.path().join("n1.pem")).unwrap();
    let parts: Vec<&str> = text
        .split_inclusive("-----\n")
        .collect::<Vec<_>>()
        .chunks(2)
        .map(|part| part.concat())
        .map(String::leak)
        .map(|part| &*part)
        .collect();
    let [key, own, root] = parts[..] else { panic!("{text}") };
    let folder = dir.path().join("secret");
    fs::create_dir(&folder).unwrap();
    let write = |name: &str, text: &str| {
        fs::write(folder.join(name), text).unwrap();
        fs::set_permissions(folder.join(name), fs::Permissions::from_mode(0o640)).unwrap();
    };
    // Uses cert-manager's file names. One file has a byte order mark and Windows line ends.
    write("ca.crt", root);
    write("tls.crt", &format!("\u{feff}{}", own.replace('\n', "\r\n")));
    write("tls.key", key);
    write("notes.txt", "not read");
    assert_eq!(Tls::read(&folder).unwrap().own().unwrap().name, "n1");
    fs::set_permissions(folder.join("tls.key"), fs::Permissions::from_mode(0o644)).unwrap();
    let error = Tls::read(&folder).unwrap_err().to_string();
    assert!(error.contains("tls.key") && error.contains("chmod"), "{error}");
    let wrong = |what: &str| {
        let error = Tls::read(&folder).unwrap_err().to_string();
        assert!(error.contains(what), "{error}");
    };
    write("tls.key", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMA==\n-----END ENCRYPTED PRIVATE KEY-----\n");
    wrong("password");
    write("tls.key", key);
    fs::remove_file(folder.join("ca.crt")).unwrap();
    wrong("authority is missing");
    fs::remove_file(folder.join("tls.crt")).unwrap();
    wrong("but no certificate");
}
