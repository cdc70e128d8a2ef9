//! TLS for clients and between members.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use kontiki_harness::client::{Client, block_on};
use kontiki_harness::server::free_port;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::cluster::group::{Group, TIME_MAX, ask, get, put, wait_for_text};
use crate::cluster::writers::Writers;

/// A CA, and the files that it makes.
struct Authority {
    home: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    fn new(home: &Path, name: &str) -> Authority {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("a CA");
        let home = home.join(name);
        std::fs::create_dir(&home).expect("a directory");
        std::fs::write(home.join("ca.crt"), issuer.pem()).expect("written");
        Authority { home, issuer }
    }

    /// Writes a certificate for this machine, and returns the names of the files with it, its key and the CA.
    fn issue(&self, name: &str) -> [String; 3] {
        let params = CertificateParams::new(vec!["127.0.0.1".to_owned(), name.to_owned()]);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.expect("names").signed_by(&key, &self.issuer);
        let files = [
            format!("{name}.crt"),
            format!("{name}.key"),
            "ca.crt".to_owned(),
        ];
        let files = files.map(|file| self.home.join(file));
        std::fs::write(&files[0], certificate.expect("signed").pem()).expect("written");
        std::fs::write(&files[1], key.serialize_pem()).expect("written");
        files.map(|file| file.to_str().expect("text").to_owned())
    }
}

/// Asks for the health of a member over TLS, with or without a certificate of the client.
fn health(port: u16, [cert, key, ca]: &[String; 3], is_known: bool) -> std::io::Result<String> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca).expect("a CA"))
        .expect("added");
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots);
    let config = if is_known {
        let chain = vec![CertificateDer::from_pem_file(cert).expect("a certificate")];
        let key = PrivateKeyDer::from_pem_file(key).expect("a key");
        builder.with_client_auth_cert(chain, key).expect("a pair")
    } else {
        builder.with_no_client_auth()
    };
    let name = "127.0.0.1".try_into().expect("an address");
    let connection = ClientConnection::new(Arc::new(config), name).expect("a connection");
    let mut stream = StreamOwned::new(connection, TcpStream::connect(("127.0.0.1", port))?);
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Goal: clients with a certificate of the CA are served, and others are not. A new certificate is used without a restart.
#[test]
fn clients() {
    let mut group = Group::prepare("tls", 1, &[]);
    let old = Authority::new(group.home(), "old");
    let files = old.issue("member");
    let port = free_port().expect("a port");
    group.options[0].tls_port = Some(port);
    let flags = ["cert-file", "key-file", "trusted-ca-file"];
    let flags = flags
        .iter()
        .zip(&files)
        .map(|(flag, file)| format!("--{flag}={file}"));
    group.options[0].extra.extend(flags);
    group.start_missing();
    let response = health(port, &files, true).expect("served");
    assert!(
        response.starts_with("HTTP/1.1 200 OK") && response.ends_with(r#""reason":""}"#),
        "{response}"
    );
    health(port, &files, false).expect_err("refused");
    let stranger = Authority::new(group.home(), "stranger").issue("stranger");
    health(
        port,
        &[stranger[0].clone(), stranger[1].clone(), files[2].clone()],
        true,
    )
    .expect_err("refused");

    let newer = Authority::new(group.home(), "newer").issue("member");
    for (new, present) in newer.iter().zip(&files) {
        std::fs::copy(new, present).expect("replaced");
    }
    let start = Instant::now();
    while health(port, &newer, true).is_err() {
        assert!(start.elapsed() < TIME_MAX, "{}", group.log(0));
        std::thread::yield_now();
    }
}

fn peer_flags(files: &[String; 3]) -> Vec<String> {
    let flags = ["peer-cert-file", "peer-key-file", "peer-trusted-ca-file"];
    let flags = flags.iter().zip(files);
    flags
        .map(|(flag, file)| format!("--{flag}={file}"))
        .collect()
}

/// Gives a member the peer URL with https in the member list, and in the options of its next start.
fn update_to_https(group: &mut Group, member: usize) {
    let status = block_on(ask(&group.options[member])).expect("a status");
    let id = status.header.expect("a header").member_id;
    group.options[member].has_peer_tls = true;
    let update = format!(
        "member update {id:x} --peer-urls={}",
        group.options[member].peer_url()
    );
    group.ctl(member, &update).expect("updated");
    group.ctl(member, "put key value").expect("still connected");
}

/// Runs `step` for each member, and restarts it. A client of another member must see no error meanwhile.
fn restart_each(group: &mut Group, step: impl Fn(&mut Group, usize) + Sync) {
    let writers = Writers::start(group);
    for member in 0..3 {
        let address = group.options[(member + 1) % 3].client_address();
        std::thread::scope(|scope| {
            let restart = scope.spawn(|| {
                step(group, member);
                let server = group.servers[member].take().expect("it runs");
                assert!(server.terminate(TIME_MAX).expect("an end").success());
                group.start_missing();
                group.ctl(member, "put key value").expect("connected again");
            });
            block_on(async {
                let client = Client::connect(address).await.expect("a connection");
                while !restart.is_finished() {
                    put(&client, "steady", "value").await.expect("no error");
                }
            });
        });
    }
    writers.stop_and_check(group);
}

/// Goal: a cluster changes from http to https between its members under load, by an update and a restart of each in turn.
#[test]
fn to_https_one_by_one() {
    let mut group = Group::start("switch", &[]);
    let authority = Authority::new(group.home(), "own");
    block_on(group.leader());
    restart_each(&mut group, |group, member| {
        update_to_https(group, member);
        let options = &mut group.options[member];
        options
            .extra
            .extend(peer_flags(&authority.issue(&options.name)));
    });
}

/// Goal: members that have their certificates already may all be updated first, and restarted afterwards.
#[test]
fn to_https_with_all_updates_first() {
    let mut group = Group::prepare("switch", 3, &[]);
    let authority = Authority::new(group.home(), "own");
    for options in &mut group.options {
        options
            .extra
            .extend(peer_flags(&authority.issue(&options.name)));
    }
    group.start_missing();
    block_on(group.leader());
    (0..3).for_each(|member| update_to_https(&mut group, member));
    restart_each(&mut group, |_, _| {});
}

/// Goal: members of one CA form a cluster over TLS, and go on after one of them was killed. A member with a certificate of another CA
/// is no part of it.
#[test]
fn members() {
    let mut group = Group::prepare("tls", 3, &[]);
    let own = Authority::new(group.home(), "own");
    let other = Authority::new(group.home(), "other").issue("other");
    let mut listed = Vec::new();
    for options in &mut group.options {
        options.has_peer_tls = true;
        listed.push(format!("{}={}", options.name, options.peer_url()));
    }
    for options in &mut group.options {
        options.initial_cluster = listed.join(",");
        options.extra.extend(peer_flags(&own.issue(&options.name)));
    }
    group.start_missing();
    let value = "v".repeat(100_000);
    block_on(async {
        let client = group.client(0).await;
        for number in 0..20 {
            put(&client, &format!("key{number}"), &value)
                .await
                .expect("a put");
        }
        assert!(
            get(&group.client(2).await, "key19")
                .await
                .expect("a response")
                .is_some()
        );
    });
    group.kill(2);
    let right = group.options[2].extra.clone();
    group.options[2].extra.truncate(1);
    group.options[2].extra.extend(peer_flags(&other));
    let starting = kontiki_harness::server::Starting::begin(&group.options[2]).expect("a start");
    wait_for_text(&group.options[2].log, "cannot connect to peer");
    wait_for_text(&group.options[2].log, "invalid peer certificate");
    drop(starting);
    group.options[2].extra = right;
    group.start_missing();
    block_on(async {
        let client = group.client(1).await;
        put(&client, "key0", "new").await.expect("a put");
        let found = get(&group.client(2).await, "key0")
            .await
            .expect("a response");
        assert_eq!(found.expect("a key").0, "new");
    });
}
