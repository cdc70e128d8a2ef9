//! Objects under a prefix of an S3-compatible bucket.
//!
//! Credentials come from variables or a file. Must never ask a metadata service for them, and never follow a redirect.

mod response;
mod transport;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kontiki_client::{NEVER, Retry, TICK, now};
use kontiki_host::text::decode;
use kontiki_host::tls::{ClientFiles, TlsError};
use md5::{Digest, Md5};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rusty_s3::{Credentials, Method, S3Action as _, UrlStyle};
use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body};

use self::response::{ServiceError, confirms_removal, header, parse_listing};
use super::store::{CLAIM, OBJECT_BYTES_MAX, Visitor, stamp};
use crate::changes::wall_ms;
use crate::connect::flags::variable as raw_variable;
use crate::terminal::output::print_error;

/// Validity of a signature.
const SIGNATURE_TIME: Duration = Duration::from_mins(15);
const RETRY: Retry = Retry::every(TICK).growing(2, Duration::from_secs(2));
/// Time from the first failure of a request to its last retry. Kubernetes gives a backup process 30 s to stop.
pub(super) const RETRY_TIME_MAX: Duration = Duration::from_secs(20);
/// Time for which a request is retried without a warning.
const WARNING_DELAY: Duration = Duration::from_secs(1);
/// Largest page of a listing, or text of an error.
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// Limit on the number of cached object versions.
const VERSION_COUNT_MAX: usize = 1024;
const VERSION_HEADER: &str = "x-amz-version-id";

#[derive(clap::Args)]
#[expect(clippy::struct_field_names, reason = "they name the flags")]
pub(crate) struct BucketFlags {
    /// URL of the S3 service; `AWS_ENDPOINT_URL` or that of AWS by default
    #[arg(long, value_name = "URL", help_heading = "S3")]
    s3_endpoint: Option<String>,
    /// Region of the bucket; `AWS_REGION` or us-east-1 by default
    #[arg(long, value_name = "REGION", help_heading = "S3")]
    s3_region: Option<String>,
    /// Place of the bucket's name in URLs; by default `path` with an endpoint, and `virtual` for AWS
    #[arg(long, value_name = "STYLE", value_parser = ["path", "virtual"], help_heading = "S3")]
    s3_url_style: Option<String>,
    /// File in the format of ~/.aws/credentials, instead of `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`
    #[arg(long, value_name = "FILE", help_heading = "S3")]
    s3_credentials: Option<PathBuf>,
    /// File with the CAs of the S3 service; `AWS_CA_BUNDLE` or those of the system by default
    #[arg(long, value_name = "FILE", help_heading = "S3")]
    s3_cacert: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum BucketError {
    #[error(
        "invalid target {0:?}: write a directory, or s3://BUCKET/PREFIX with letters, digits and ._- between the slashes"
    )]
    Target(String),
    #[error("invalid S3 endpoint {0:?}: write a URL such as https://s3.example.com:9000")]
    Endpoint(String),
    #[error(
        "--s3-url-style virtual needs a host name in the S3 endpoint, and a bucket name that is valid in DNS"
    )]
    Style,
    #[error(
        "the {0} contains an @: remove the credentials from it, and set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --s3-credentials"
    )]
    UserInfo(&'static str),
    #[error(
        "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --s3-credentials"
    )]
    NoCredentials,
    #[error("the variable {0} is not UTF-8: convert its value, or unset it")]
    NotUtf8(&'static str),
    #[error("{}: the profile [{profile}] needs aws_access_key_id and aws_secret_access_key", path.display())]
    Profile { path: PathBuf, profile: String },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("no CA certificates for the S3 service: pass a PEM file as --s3-cacert")]
    NoCas,
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("the request to {url} has failed: {source}")]
    Request { url: String, source: ureq::Error },
    #[error("{url} responds with {error}. {}", error.remedy())]
    Response {
        url: String,
        error: Box<ServiceError>,
    },
    #[error("{0} responds with an invalid listing: check that it is an S3 service")]
    Listing(String),
}

impl BucketError {
    pub(super) fn is_retryable(&self) -> bool {
        match self {
            BucketError::Response { error, .. } => error.is_retryable(),
            BucketError::Request { source, .. } => match source {
                ureq::Error::Io(error) => error.kind() != io::ErrorKind::PermissionDenied,
                ureq::Error::BodyExceedsLimit(_) | ureq::Error::Tls(_) => false,
                _ => true,
            },
            // The file of credentials may be in the middle of a rotation.
            BucketError::File { .. } | BucketError::Profile { .. } => true,
            _ => false,
        }
    }
}

type Result<T, E = BucketError> = std::result::Result<T, E>;

pub(crate) struct Bucket {
    signer: rusty_s3::Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    agent: Agent,
    /// Read for each request, so that the keys can be rotated.
    credentials_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    /// CAs that the agent trusts. Empty without TLS.
    cas: Vec<CertificateDer<'static>>,
    /// Whether the last request has used up its retries. Later ones then get none, so that their waits do not add up.
    is_down: AtomicBool,
    /// Version that [`Bucket::replace`] has last written of each object. `None` if versions cannot be removed.
    versions: Mutex<Option<BTreeMap<String, String>>>,
}

impl Bucket {
    pub(super) fn new(target: &str, flags: &BucketFlags) -> Result<Bucket> {
        check_variables()?;
        let or_variables = |flag: &Option<String>, names: [&str; 2]| {
            flag.clone()
                .or_else(|| names.into_iter().find_map(variable))
        };
        let region = or_variables(&flags.s3_region, ["AWS_REGION", "AWS_DEFAULT_REGION"]);
        let endpoint = or_variables(
            &flags.s3_endpoint,
            ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"],
        );
        let (signer, prefix) = locate(target, endpoint, region, flags.s3_url_style.as_deref())?;
        let ca_file = flags.s3_cacert.clone();
        let ca_file = ca_file.or_else(|| raw_variable("AWS_CA_BUNDLE").map(PathBuf::from));
        let cas = match signer.base_url().scheme() {
            "https" => read_cas(ca_file.as_deref())?,
            _ => Vec::new(),
        };
        let files = ClientFiles {
            ca_file: ca_file.clone(),
            ..ClientFiles::default()
        };
        let tls = (!cas.is_empty()).then(|| files.load(b"http/1.1"));
        let host = signer.base_url().host_str().unwrap_or_default();
        let port = signer.base_url().port_or_known_default();
        let agent = transport::agent(host, port.unwrap_or_default(), tls.transpose()?);
        let shared_file = raw_variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
        let shared_file = shared_file.filter(|_| Credentials::from_env().is_none());
        let bucket = Bucket {
            signer,
            prefix,
            agent,
            credentials_file: flags.s3_credentials.clone().or(shared_file),
            ca_file,
            cas,
            is_down: AtomicBool::new(false),
            versions: Mutex::new(Some(BTreeMap::new())),
        };
        bucket.credentials()?;
        Ok(bucket)
    }

    pub(super) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        Ok(self.get_version(name, None)?.map(Response::into_body))
    }

    /// Returns the id of the new version, if the bucket has versions.
    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<Option<String>> {
        // A bucket with Object Lock requires a checksum.
        let digest = BASE64_STANDARD.encode(Md5::digest(bytes));
        let response = self.request(name, PAGE_BYTES_MAX, name == CLAIM, |credentials, key| {
            let mut action = self.signer.put_object(Some(credentials), key);
            action.headers_mut().insert("content-md5", digest.as_str());
            let request = self.agent.put(action.sign(SIGNATURE_TIME).as_str());
            request.header("content-md5", &digest).send(bytes)
        })?;
        let version = header(&response, VERSION_HEADER).filter(|id| !matches!(*id, "" | "null"));
        Ok(version.map(str::to_owned))
    }

    /// Like [`Bucket::put`], and tries to remove the version that the last call has written.
    pub(super) fn replace(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let versions = || self.versions.lock().unwrap_or_else(PoisonError::into_inner);
        let old = self.put(name, bytes)?.and_then(|new| {
            let mut versions = versions();
            let versions = versions.as_mut()?;
            if versions.len() >= VERSION_COUNT_MAX {
                versions.pop_first();
            }
            let old = versions.insert(name.to_owned(), new.clone());
            old.filter(|old| *old != new)
        });
        match old.map(|old| self.remove_superseded(name, &old)) {
            Some(Ok(false)) => *versions() = None,
            Some(Err(BucketError::Response { url, error }))
                if !error.is_retryable() && error.status != StatusCode::NOT_FOUND =>
            {
                *versions() = None;
                print_error(format!(
                    "Warning: cannot remove an old version of {url}: {error}. If the bucket keeps versions, add a \
                     lifecycle rule that expires noncurrent ones"
                ));
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn remove(&self, name: &str) -> Result<()> {
        self.remove_version(name, None)
    }

    /// Returns false after any error. Services that lack `DeleteObjects` respond in many ways, and [`Bucket::remove`]
    /// reports every other cause.
    pub(super) fn remove_batch(&self, names: &[String]) -> bool {
        // No key has a character that XML escapes.
        let object = |name: &String| format!("<Object><Key>{}</Key></Object>", self.key(name));
        let objects: String = names.iter().map(object).collect();
        let body = format!("<Delete>{objects}<Quiet>true</Quiet></Delete>");
        let digest = BASE64_STANDARD.encode(Md5::digest(&body));
        let response = self.request("", PAGE_BYTES_MAX, true, |credentials, _| {
            let url = rusty_s3::signing::sign(
                &jiff::Timestamp::from_millisecond(wall_ms()).unwrap_or_default(),
                Method::Post,
                self.signer.base_url().clone(),
                credentials.key(),
                credentials.secret(),
                credentials.token(),
                self.signer.region(),
                SIGNATURE_TIME.as_secs(),
                [("delete", "")].into_iter(),
                [("content-md5", &*digest)].into_iter(),
            );
            let request = self
                .agent
                .post(url.as_str())
                .content_type("application/xml");
            request.header("content-md5", &digest).send(&body)
        });
        response.is_ok_and(|response| confirms_removal(response.body()))
    }

    pub(super) fn list(&self, each: &mut Visitor<'_>) -> Result<()> {
        let mut token: Option<String> = None;
        loop {
            let response = self.request("", PAGE_BYTES_MAX, false, |credentials, prefix| {
                let mut action = self.signer.list_objects_v2(Some(credentials));
                action.with_prefix(prefix);
                action.with_delimiter("/");
                if let Some(token) = token.as_deref() {
                    action.with_continuation_token(token);
                }
                self.agent.get(action.sign(SIGNATURE_TIME).as_str()).call()
            })?;
            let page = parse_listing(response.body())
                .filter(|page| token.is_none() || page.next_continuation_token != token)
                .ok_or_else(|| BucketError::Listing(self.url("")))?;
            for object in &page.contents {
                if let Some(name) = object.key.strip_prefix(&self.prefix) {
                    each(name, &|| {
                        stamp((&object.etag, object.size, &object.last_modified))
                    });
                }
            }
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns whether only a new process can get past an error, because variables and CAs are read once.
    pub(super) fn has_stale_secret(&self, error: &BucketError) -> bool {
        match error {
            BucketError::Response { error, .. } => {
                self.credentials_file.is_none() && error.rejects_credentials()
            }
            BucketError::Request { .. } if !self.cas.is_empty() => {
                read_cas(self.ca_file.as_deref()).is_ok_and(|cas| cas != self.cas)
            }
            _ => false,
        }
    }

    /// Returns false if the service ignores the ids of versions. It would remove the current object instead.
    fn remove_superseded(&self, name: &str, version: &str) -> Result<bool> {
        match self.get_version(name, Some(version))? {
            Some(found) if header(&found, VERSION_HEADER) != Some(version) => Ok(false),
            Some(_) => self.remove_version(name, Some(version)).map(|()| true),
            None => Ok(true),
        }
    }

    fn get_version(&self, name: &str, version: Option<&str>) -> Result<Option<Response<Vec<u8>>>> {
        unless_missing(self.request(
            name,
            OBJECT_BYTES_MAX,
            version.is_some(),
            |credentials, key| {
                let mut action = self.signer.get_object(Some(credentials), key);
                if let Some(version) = version {
                    action.query_mut().insert("versionId", version);
                }
                self.agent.get(action.sign(SIGNATURE_TIME).as_str()).call()
            },
        ))
    }

    fn remove_version(&self, name: &str, version: Option<&str>) -> Result<()> {
        let response = self.request(
            name,
            PAGE_BYTES_MAX,
            version.is_some(),
            |credentials, key| {
                let mut action = self.signer.delete_object(Some(credentials), key);
                if let Some(version) = version {
                    action.query_mut().insert("versionId", version);
                }
                self.agent
                    .delete(action.sign(SIGNATURE_TIME).as_str())
                    .call()
            },
        );
        unless_missing(response).map(drop)
    }

    /// Returns a successful response, after retries if necessary. `send` gets the object's key, and must be idempotent.
    /// `is_brief` limits them to a second: a late claim could overwrite that of a successor, and a clean-up must not delay one.
    fn request(
        &self,
        name: &str,
        bytes_max: u64,
        is_brief: bool,
        send: impl Fn(&Credentials, &str) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Vec<u8>>> {
        let failed = |source| BucketError::Request {
            url: self.url(name),
            source,
        };
        let attempt = || {
            let credentials = self.credentials()?;
            let response = send(&credentials, &self.key(name)).map_err(failed)?;
            let (head, body) = response.into_parts();
            let body = body.into_with_config().limit(bytes_max).read_to_vec();
            let response = Response::from_parts(head, body.map_err(failed)?);
            if response.status().is_success() {
                return Ok(response);
            }
            let error = ServiceError::new(&response, self.signer.region(), credentials.token());
            Err(BucketError::Response {
                url: self.url(name),
                error: Box::new(error),
            })
        };
        if is_brief {
            return RETRY
                .until(now() + Duration::from_secs(1))
                .run(BucketError::is_retryable, attempt);
        }
        let mut warning_due = now() + WARNING_DELAY;
        let mut outcome = attempt();
        let mut retry = RETRY.until(now() + RETRY_TIME_MAX);
        while let Err(error) = &outcome
            && error.is_retryable()
        {
            if self.is_down.load(Relaxed) || !retry.wait() {
                self.is_down.store(true, Relaxed);
                return outcome;
            }
            if now() >= warning_due {
                print_error(format!("Warning: {error}; retrying"));
                warning_due = NEVER;
            }
            outcome = attempt();
        }
        self.is_down.store(false, Relaxed);
        outcome
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn url(&self, name: &str) -> String {
        format!("{}{}", self.signer.base_url(), self.key(name))
    }

    fn credentials(&self) -> Result<Credentials> {
        let Some(path) = self.credentials_file.clone() else {
            return Credentials::from_env().ok_or(BucketError::NoCredentials);
        };
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        match std::fs::read(&path).and_then(|bytes| decode(&bytes).map_err(io::Error::other)) {
            Ok(text) => {
                parse_profile(&text, &profile).ok_or(BucketError::Profile { path, profile })
            }
            Err(source) => Err(BucketError::File { path, source }),
        }
    }
}

/// Returns the signer of a target's requests, and its prefix. Reads neither the environment nor a file.
pub(crate) fn locate(
    target: &str,
    endpoint: Option<String>,
    region: Option<String>,
    style: Option<&str>,
) -> Result<(rusty_s3::Bucket, String)> {
    // Other errors print the target and the endpoint.
    if target.contains('@') {
        return Err(BucketError::UserInfo("target"));
    }
    let (name, prefix) = split(target).ok_or_else(|| BucketError::Target(target.to_owned()))?;
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    // A name with a dot does not match the wildcard certificate of AWS.
    let is_virtual = style.map_or(endpoint.is_none() && !name.contains('.'), |style| {
        style == "virtual"
    });
    let url_style = if is_virtual {
        UrlStyle::VirtualHost
    } else {
        UrlStyle::Path
    };
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    if endpoint.contains('@') {
        return Err(BucketError::UserInfo("S3 endpoint"));
    }
    let signer = |style| {
        rusty_s3::Bucket::new(endpoint.parse().ok()?, style, name.clone(), region.clone()).ok()
    };
    match signer(url_style) {
        Some(signer) => Ok((signer, prefix)),
        None if style.is_some() && signer(UrlStyle::Path).is_some() => Err(BucketError::Style),
        None => Err(BucketError::Endpoint(endpoint)),
    }
}

/// Returns the bucket and the prefix of a target.
fn split(target: &str) -> Option<(String, String)> {
    let mut words = target
        .strip_prefix("s3://")?
        .trim_end_matches('/')
        .split('/');
    let is_plain = |word: &str| {
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
        !matches!(word, "" | "." | "..") && word.chars().all(is_allowed)
    };
    if !words.clone().all(is_plain) {
        return None;
    }
    let bucket = words.next()?.to_owned();
    Some((bucket, words.flat_map(|word| [word, "/"]).collect()))
}

fn parse_profile(text: &str, profile: &str) -> Option<Credentials> {
    let value = |wanted: &str| {
        let mut section = "";
        let mut lines = text.lines().map(str::trim);
        lines.find_map(|line| {
            if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                section = name.trim();
            }
            let (key, value) = line.split_once('=')?;
            // No key has a blank or a quote. A comment may follow it.
            let value = value.split_whitespace().next()?.trim_matches(['"', '\'']);
            (section == profile && key.trim().eq_ignore_ascii_case(wanted)).then_some(value)
        })
    };
    let (key, secret) = (value("aws_access_key_id")?, value("aws_secret_access_key")?);
    Some(match value("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// Returns a file of credentials without its other profiles, or `None` if it has no valid profile `default`.
pub(crate) fn default_profile(text: &str) -> Option<String> {
    let found = parse_profile(text, "default")?;
    let token = found
        .token()
        .map(|token| format!("aws_session_token = {token}\n"));
    Some(format!(
        "[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n{}",
        found.key(),
        found.secret(),
        token.unwrap_or_default()
    ))
}

fn read_cas(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>> {
    let cas: Vec<_> = match file {
        None => rustls_native_certs::load_native_certs().certs,
        Some(path) => {
            let pem = std::fs::read(path).map_err(|source| BucketError::File {
                path: path.to_owned(),
                source,
            })?;
            CertificateDer::pem_slice_iter(&pem).flatten().collect()
        }
    };
    if cas.is_empty() {
        return Err(BucketError::NoCas);
    }
    Ok(cas)
}

fn unless_missing<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(BucketError::Response { error, .. }) if error.code == "NoSuchKey" => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Rejects a text that is not UTF-8. It would count as missing, and requests would go to another service or account.
fn check_variables() -> Result<()> {
    const TEXTS: &str = "AWS_REGION AWS_DEFAULT_REGION AWS_ENDPOINT_URL_S3 AWS_ENDPOINT_URL AWS_PROFILE \
                         AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN \
                         ALL_PROXY all_proxy HTTPS_PROXY https_proxy HTTP_PROXY http_proxy NO_PROXY no_proxy";
    let is_invalid = |name: &&str| raw_variable(name).is_some() && variable(name).is_none();
    TEXTS
        .split(' ')
        .find(is_invalid)
        .map_or(Ok(()), |name| Err(BucketError::NotUtf8(name)))
}

/// Returns a variable that [`check_variables`] has accepted. An empty variable counts as missing.
fn variable(name: &str) -> Option<String> {
    raw_variable(name)?.into_string().ok()
}
