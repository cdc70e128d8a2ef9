//! Certificates that must not get in: revoked or expired ones, and those of a CA that is.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kontiki_harness::server::{Starting, free_port};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams,
    DistinguishedName, DnType, DnValue, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
    date_time_ymd,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    SupportedProtocolVersion, version,
};

use crate::cluster::group::{Group, TIME_MAX, eventually, wait_for_text};

const DAY: Duration = Duration::from_hours(24);

/// Certificate with its key, and the chain that it presents.
struct Holder {
    params: CertificateParams,
    key: KeyPair,
    chain: Vec<Certificate>,
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

fn named(name: impl Into<DnValue>) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

fn leaf(name: &str, serial: u64) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name = named(name);
    params.serial_number = Some(serial.into());
    params.is_ca = IsCa::ExplicitNoCa;
    params
}

fn ca(name: &str, serial: u64) -> CertificateParams {
    let mut params = leaf(name, serial);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn until(end: Duration, mut params: CertificateParams) -> CertificateParams {
    params.not_after = date_time_ymd(1970, 1, 1) + end;
    params
}

impl Holder {
    fn root(params: CertificateParams) -> Holder {
        let key = KeyPair::generate().unwrap();
        let chain = vec![params.self_signed(&key).unwrap()];
        Holder { params, key, chain }
    }

    /// Issues a certificate. Its chain has the intermediates and no root.
    fn issue(&self, params: CertificateParams) -> Holder {
        let key = KeyPair::generate().unwrap();
        let issuer = Issuer::from_params(&self.params, &self.key);
        let mut chain = vec![params.signed_by(&key, &issuer).unwrap()];
        if self.params.serial_number != Some(ROOT_SERIAL.into()) {
            chain.extend(self.chain.iter().cloned());
        }
        Holder { params, key, chain }
    }

    /// Returns a revocation list in which this CA has the name `issuer`.
    fn revoke(&self, issuer: DistinguishedName, serial: u64) -> String {
        let mut params = self.params.clone();
        params.distinguished_name = issuer;
        let list = CertificateRevocationListParams {
            this_update: params.not_before,
            next_update: params.not_after,
            crl_number: serial.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: serial.into(),
                revocation_time: params.not_before,
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&Issuer::new(params, &self.key));
        list.unwrap().pem().unwrap()
    }

    fn pem(&self) -> String {
        self.chain.iter().map(Certificate::pem).collect()
    }

    fn ders(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let chain = self.chain.iter().map(|one| one.der().clone()).collect();
        (chain, self.key.serialize_der().try_into().unwrap())
    }
}

const ROOT_SERIAL: u64 = 1;

/// Member with the same files on its client port and its peer port.
struct Member {
    group: Group,
    root: CertificateDer<'static>,
}

impl Member {
    /// Prepares the first of `count` members. Its certificate comes from the first CA, and expires in ten days.
    fn prepare(count: usize, cas: &[&Holder], lists: &[String]) -> Member {
        let mut member = Member {
            group: Group::prepare("certificates", count, &[]),
            root: cas[0].chain[0].der().clone(),
        };
        let own = cas[0].issue(until(now() + 10 * DAY, leaf("member", 100)));
        let trusted = cas.iter().map(|ca| ca.pem()).collect();
        let mut flags = Vec::new();
        for (name, prefix, content) in [
            ("cert-file", "", own.pem()),
            ("key-file", "", own.key.serialize_pem()),
            ("trusted-ca-file", "", trusted),
            ("crl-file", "client-", lists.concat()),
        ] {
            if !content.is_empty() {
                let path = member.file(name);
                std::fs::write(&path, content).unwrap();
                flags.push(format!("--{prefix}{name}={}", path.display()));
                flags.push(format!("--peer-{name}={}", path.display()));
            }
        }
        let options = &mut member.group.options[0];
        options.extra.extend(flags);
        options.tls_port = Some(free_port().unwrap());
        options.has_peer_tls = true;
        options.initial_cluster = options.initial_cluster.replace("http:", "https:");
        member
    }

    fn start(cas: &[&Holder], lists: &[String]) -> Member {
        let mut member = Member::prepare(1, cas, lists);
        member.group.start_missing();
        member
    }

    fn file(&self, name: &str) -> PathBuf {
        self.group.home().join(name)
    }

    fn await_log(&self, text: &str) {
        wait_for_text(&self.group.options[0].log, text);
    }

    /// Returns a client that resumes its sessions if it can.
    fn client(
        &self,
        own: &Holder,
        version: &'static SupportedProtocolVersion,
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.root.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
        let builder = builder.with_protocol_versions(&[version]).unwrap();
        let (chain, key) = own.ders();
        let config = builder
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key);
        Arc::new(config.unwrap())
    }

    fn get(&self, client: &Arc<ClientConfig>, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        send(
            self.group.options[0].tls_port.unwrap(),
            client,
            request.as_bytes(),
        )
    }

    fn serves(&self, client: &Arc<ClientConfig>) -> bool {
        self.get(client, "/version").starts_with("HTTP/1.1 200")
    }

    /// Returns whether the client port and the peer port accept a certificate.
    fn accepts(&self, own: &Holder) -> [bool; 2] {
        let (options, client) = (&self.group.options[0], || self.client(own, &version::TLS13));
        let members = send(options.peer_port, &client(), b"KTKJOIN?\0\0\0\0\0\0\0\0");
        [
            self.serves(&client()),
            members.contains(&options.peer_url()),
        ]
    }
}

/// Returns the response to a request over a new connection. It is empty if the handshake fails.
fn send(port: u16, client: &Arc<ClientConfig>, request: &[u8]) -> String {
    let connection = ClientConnection::new(Arc::clone(client), "127.0.0.1".try_into().unwrap());
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(TIME_MAX)).unwrap();
    let mut stream = StreamOwned::new(connection.unwrap(), socket);
    let mut response = Vec::new();
    let _ended = stream
        .write_all(request)
        .and_then(|()| stream.read_to_end(&mut response));
    String::from_utf8_lossy(&response).into_owned()
}

/// Goal: each list in the file counts, however it writes the name of its CA, and only for that CA.
#[test]
fn lists_with_other_spellings_of_the_issuer() {
    let [root, other] = ["root", "other"].map(|name| Holder::root(ca(name, ROOT_SERIAL)));
    let printable = named(DnValue::PrintableString("root".try_into().unwrap()));
    let lists = [
        root.revoke(named("root"), 2),
        root.revoke(named("root"), 3),
        root.revoke(printable, 4),
        root.revoke(named("renamed"), 5),
    ];
    let member = Member::start(&[&root, &other], &lists);
    let accepted = [2, 3, 4, 5, 6].map(|serial| member.accepts(&root.issue(leaf("ann", serial))));
    assert_eq!(
        accepted,
        [[false; 2], [false; 2], [false; 2], [false; 2], [true; 2]]
    );
    assert_eq!(member.accepts(&other.issue(leaf("ann", 4))), [true; 2]);
    assert!(!member.group.log(0).contains("matches no CA"));
}

/// Goal: the list of a CA does not reject all clients of its successor with the same name.
#[test]
fn list_of_a_rotated_ca() {
    let [new, old] = ["root", "root"].map(|name| Holder::root(ca(name, ROOT_SERIAL)));
    let member = Member::start(&[&new, &old], &[old.revoke(named("root"), 2)]);
    let accepted = [(&new, 3), (&old, 3), (&old, 2)]
        .map(|(ca, serial)| member.accepts(&ca.issue(leaf("ann", serial))));
    assert_eq!(accepted, [[true; 2], [true; 2], [false; 2]]);
}

/// Goal: a list that no trusted CA has signed is reported.
#[test]
fn list_of_an_unknown_ca() {
    let [root, other] = ["root", "other"].map(|name| Holder::root(ca(name, ROOT_SERIAL)));
    let member = Member::start(&[&root], &[other.revoke(named("other"), 2)]);
    assert!(member.group.log(0).contains("matches no CA"));
}

/// Goal: a revoked intermediate CA lets no client and no peer in, whether they present it or the member trusts it.
#[test]
fn revoked_intermediate() {
    let root = Holder::root(ca("root", ROOT_SERIAL));
    let [good, presented, trusted] = [("good", 2), ("presented", 3), ("trusted", 4)]
        .map(|(name, serial)| root.issue(ca(name, serial)));
    let lists = [3, 4].map(|serial| root.revoke(named("root"), serial));
    let mut below = trusted.issue(ca("below", 5));
    below.chain.truncate(1);
    let member = Member::start(&[&root, &trusted, &below], &lists);
    assert_eq!(member.accepts(&good.issue(leaf("ann", 3))), [true; 2]);
    assert_eq!(member.accepts(&presented.issue(leaf("ann", 9))), [false; 2]);
    for issuer in [trusted, below] {
        let mut alone = issuer.issue(leaf("ann", 9));
        alone.chain.truncate(1);
        assert_eq!(member.accepts(&alone), [false; 2]);
    }
}

/// Goal: a member does not connect to a peer whose intermediate CA is revoked, or whose root has expired.
#[test]
fn peers_that_the_member_dials() {
    let root = Holder::root(ca("root", ROOT_SERIAL));
    let expired = Holder::root(until(now() - DAY, ca("expired", ROOT_SERIAL)));
    let [good, revoked] =
        [("good", 2), ("revoked", 3)].map(|(name, serial)| root.issue(ca(name, serial)));
    let member = Member::prepare(2, &[&root, &expired], &[root.revoke(named("root"), 3)]);
    let listener = TcpListener::bind(("127.0.0.1", member.group.options[1].peer_port)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let _starting = Starting::begin(&member.group.options[0]).unwrap();
    let is_accepted = |ca: &Holder| {
        let (chain, key) = ca.issue(leaf("peer", 9)).ders();
        let builder = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let config = Arc::new(
            builder
                .with_no_client_auth()
                .with_single_cert(chain, key)
                .unwrap(),
        );
        let mut verdict = None;
        eventually(|| {
            let Ok((mut socket, _)) = listener.accept() else {
                return false;
            };
            let mut connection = ServerConnection::new(Arc::clone(&config)).unwrap();
            verdict = match connection.complete_io(&mut socket) {
                Ok(_) => Some(true),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => Some(false),
                // The member has given this attempt up.
                Err(_) => None,
            };
            verdict.is_some()
        });
        verdict.unwrap()
    };
    assert_eq!(
        [&revoked, &expired, &good].map(is_accepted),
        [false, false, true]
    );
}

/// Goal: a trusted CA that is expired, not yet valid or no CA at all vouches for no client and no peer.
#[test]
fn invalid_cas_in_the_trusted_file() {
    let mut future = ca("future", ROOT_SERIAL);
    future.not_before += now() + DAY;
    let mut plain = leaf("plain", ROOT_SERIAL);
    plain.is_ca = IsCa::NoCa;
    let mut for_lists = ca("for lists", ROOT_SERIAL);
    for_lists.key_usages = vec![rcgen::KeyUsagePurpose::CrlSign];
    let [root, expired, future, pinned, plain, for_lists] = [
        ca("root", ROOT_SERIAL),
        until(now() - DAY, ca("expired", ROOT_SERIAL)),
        future,
        leaf("pinned", ROOT_SERIAL),
        plain,
        for_lists,
    ]
    .map(Holder::root);
    let cas = [&root, &expired, &future, &pinned, &plain, &for_lists];
    let member = Member::start(&cas, &[]);
    let accepted = cas.map(|ca| member.accepts(&ca.issue(leaf("ann", 2))));
    assert_eq!(accepted[0], [true; 2]);
    assert_eq!(accepted[1..], [[false; 2]; 5]);
    assert_eq!(member.accepts(&pinned), [true; 2]);
    member.await_log("has expired; replace it");
}

/// Goal: files that expire soon get a warning, and all get a metric.
#[test]
fn own_files_expire() {
    let end = now() + 40 * DAY;
    let root = Holder::root(until(end, ca("root", ROOT_SERIAL)));
    let member = Member::start(&[&root], &[]);
    let log = member.group.log(0);
    let warned: Vec<_> = log
        .lines()
        .filter(|line| line.contains("expires within"))
        .collect();
    assert!(
        !warned.is_empty() && warned.iter().all(|line| line.contains("CN=member")),
        "{log}"
    );
    let series = format!(
        "kontiki_certificate_expiry_timestamp_seconds{{file=\"{}\"}} {}\n",
        member.file("trusted-ca-file").display(),
        end.as_secs()
    );
    let client = member.client(&root.issue(leaf("ann", 2)), &version::TLS13);
    assert!(member.get(&client, "/metrics").contains(&series));
}

/// Goal: a client that has had a session is rejected once its certificate has expired.
#[test]
fn session_outlives_its_certificate() {
    let root = Holder::root(ca("root", ROOT_SERIAL));
    let member = Member::start(&[&root], &[]);
    let mut clients = Vec::new();
    for version in [&version::TLS12, &version::TLS13] {
        // On a busy machine the certificate may expire before its first use.
        eventually(|| {
            let short = root.issue(until(now() + Duration::from_secs(2), leaf("ann", 2)));
            let client = member.client(&short, version);
            let is_served = member.serves(&client);
            clients.extend(is_served.then_some(client));
            is_served
        });
    }
    eventually(|| clients.iter().all(|client| !member.serves(client)));
}

/// Goal: a key that cannot be loaded delays no revocation. It is loaded once it is fixed, although its time of
/// modification stays, as with `chown`.
#[test]
fn failed_reload() {
    let root = Holder::root(ca("root", ROOT_SERIAL));
    let member = Member::start(&[&root], &[root.revoke(named("root"), 2)]);
    let (key, new) = (member.file("key-file"), member.file("new"));
    let replace_key = |content: &[u8]| {
        let mut file = File::create(&new).unwrap();
        file.write_all(content).unwrap();
        file.set_modified(UNIX_EPOCH + DAY).unwrap();
        std::fs::rename(&new, &key).unwrap();
    };
    let right = std::fs::read(&key).unwrap();
    replace_key(b"unreadable");
    member.await_log("New connections use what was there before");
    let ann = root.issue(leaf("ann", 3));
    assert_eq!(member.accepts(&ann), [true; 2]);
    std::fs::write(member.file("crl-file"), root.revoke(named("root"), 3)).unwrap();
    eventually(|| member.accepts(&ann) == [false; 2]);
    replace_key(&right);
    member.await_log("the certificates have changed");
}

/// Goal: a member does not sign tokens with a blank secret, which any client can guess.
#[test]
fn blank_token_secret_is_rejected() {
    let mut group = Group::prepare("blank-secret", 1, &[]);
    let file = group.home().join("secret");
    std::fs::write(&file, " \r\n").expect("written");
    let flag = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        file.display()
    );
    group.options[0].extra.push(flag);
    let (status, said) = group.options[0].run_to_end(TIME_MAX).expect("an exit");
    assert!(
        !status.success() && said.contains("priv-key is missing or empty"),
        "{said}"
    );
}
