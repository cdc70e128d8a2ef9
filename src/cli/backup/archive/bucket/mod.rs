//! Objects under a prefix of an S3-compatible bucket.
//!
//! Credentials come from variables or a file. Must never ask a metadata service for them, and never follow a redirect.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_node::rpc::client::shown;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use ureq::http::{Response, StatusCode};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body};

use super::store::{OBJECT_BYTES_MAX, Visitor, stamp};

/// Validity of a signature.
const SIGNATURE_TIME: Duration = Duration::from_mins(15);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(20);
const REQUEST_TIME_MAX: Duration = Duration::from_mins(10);
/// Largest page of a listing, or text of an error.
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// Errors with which S3 rejects credentials.
const REJECTION_CODES: [&str; 5] = [
    "AccessDenied",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "SignatureDoesNotMatch",
];

#[derive(clap::Args)]
#[expect(clippy::struct_field_names, reason = "they name the flags")]
pub(crate) struct BucketFlags {
    /// URL of the S3 service; `AWS_ENDPOINT_URL` or that of AWS by default
    #[arg(long, value_name = "URL", help_heading = "S3")]
    s3_endpoint: Option<String>,
    /// Region of the bucket; `AWS_REGION` or us-east-1 by default
    #[arg(long, value_name = "REGION", help_heading = "S3")]
    s3_region: Option<String>,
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
        "the {0} contains an @: remove the credentials from it, and set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --s3-credentials"
    )]
    UserInfo(&'static str),
    #[error(
        "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --s3-credentials"
    )]
    NoCredentials,
    #[error("{}: the profile [{profile}] needs aws_access_key_id and aws_secret_access_key", path.display())]
    Profile { path: PathBuf, profile: String },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("no CA certificates for the S3 service: pass a PEM file as --s3-cacert")]
    NoCas,
    #[error("the request to {url} has failed: {source}")]
    Request { url: String, source: ureq::Error },
    #[error(
        "{url} responds with {status}: {code}. Check the bucket, its region and the credentials"
    )]
    Response {
        url: String,
        status: StatusCode,
        code: String,
    },
    #[error("{0} responds with an invalid listing: check that it is an S3 service")]
    Listing(String),
}

type Result<T> = std::result::Result<T, BucketError>;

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
}

impl Bucket {
    pub(super) fn new(target: &str, flags: &BucketFlags) -> Result<Bucket> {
        let or_variables = |flag: &Option<String>, names: [&str; 2]| {
            flag.clone()
                .or_else(|| names.into_iter().find_map(variable))
        };
        let region = or_variables(&flags.s3_region, ["AWS_REGION", "AWS_DEFAULT_REGION"]);
        let endpoint = or_variables(
            &flags.s3_endpoint,
            ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"],
        );
        let (signer, prefix) = locate(target, endpoint, region)?;
        let ca_file = flags.s3_cacert.clone();
        let ca_file = ca_file.or_else(|| variable("AWS_CA_BUNDLE").map(PathBuf::from));
        let cas = match signer.base_url().scheme() {
            "https" => read_cas(ca_file.as_deref())?,
            _ => Vec::new(),
        };
        let shared_file = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
        let shared_file = shared_file.filter(|_| Credentials::from_env().is_none());
        let bucket = Bucket {
            signer,
            prefix,
            agent: agent(&cas),
            credentials_file: flags.s3_credentials.clone().or(shared_file),
            ca_file,
            cas,
        };
        bucket.credentials()?;
        Ok(bucket)
    }

    pub(super) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let (credentials, key) = (self.credentials()?, self.key(name));
        let action = self.signer.get_object(Some(&credentials), &key);
        let response = self.agent.get(action.sign(SIGNATURE_TIME).as_str()).call();
        match self.finish(name, response, OBJECT_BYTES_MAX) {
            Err(BucketError::Response { code, .. }) if code == "NoSuchKey" => Ok(None),
            body => body.map(Some),
        }
    }

    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let (credentials, key) = (self.credentials()?, self.key(name));
        let action = self.signer.put_object(Some(&credentials), &key);
        let request = self.agent.put(action.sign(SIGNATURE_TIME).as_str());
        self.finish(name, request.send(bytes), PAGE_BYTES_MAX)
            .map(drop)
    }

    pub(super) fn remove(&self, name: &str) -> Result<()> {
        let (credentials, key) = (self.credentials()?, self.key(name));
        let action = self.signer.delete_object(Some(&credentials), &key);
        let request = self.agent.delete(action.sign(SIGNATURE_TIME).as_str());
        match self.finish(name, request.call(), PAGE_BYTES_MAX) {
            Err(BucketError::Response { code, .. }) if code == "NoSuchKey" => Ok(()),
            body => body.map(drop),
        }
    }

    pub(super) fn list(&self, each: &mut Visitor<'_>) -> Result<()> {
        let mut token: Option<String> = None;
        loop {
            let credentials = self.credentials()?;
            let mut action = self.signer.list_objects_v2(Some(&credentials));
            action.with_prefix(self.prefix.as_str());
            action.with_delimiter("/");
            if let Some(token) = token.clone() {
                action.with_continuation_token(token);
            }
            let response = self.agent.get(action.sign(SIGNATURE_TIME).as_str()).call();
            let body = self.finish("", response, PAGE_BYTES_MAX)?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body)).ok();
            let page = page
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
            BucketError::Response { code, .. } => {
                self.credentials_file.is_none() && REJECTION_CODES.contains(&code.as_str())
            }
            BucketError::Request { .. } if !self.cas.is_empty() => {
                read_cas(self.ca_file.as_deref()).is_ok_and(|cas| cas != self.cas)
            }
            _ => false,
        }
    }

    /// Returns the body of a successful response.
    fn finish(
        &self,
        name: &str,
        response: std::result::Result<Response<Body>, ureq::Error>,
        bytes_max: u64,
    ) -> Result<Vec<u8>> {
        let failed = |source| BucketError::Request {
            url: self.url(name),
            source,
        };
        let response = response.map_err(failed)?;
        let status = response.status();
        let body = response.into_body().into_with_config().limit(bytes_max);
        let body = body.read_to_vec().map_err(failed)?;
        if status.is_success() {
            return Ok(body);
        }
        // The rest of the text may repeat the request, with its session token.
        let text = String::from_utf8_lossy(&body);
        let code = text.split_once("<Code>");
        let code = code.and_then(|(_, rest)| rest.split('<').next());
        Err(BucketError::Response {
            url: self.url(name),
            status,
            code: shown(code.unwrap_or("no S3 error code")),
        })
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
        match std::fs::read_to_string(&path) {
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
) -> Result<(rusty_s3::Bucket, String)> {
    // Other errors print the target and the endpoint.
    if target.contains('@') {
        return Err(BucketError::UserInfo("target"));
    }
    let (name, prefix) = split(target).ok_or_else(|| BucketError::Target(target.to_owned()))?;
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    // A name with a dot does not match the wildcard certificate of AWS.
    let style = if endpoint.is_none() && !name.contains('.') {
        UrlStyle::VirtualHost
    } else {
        UrlStyle::Path
    };
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    if endpoint.contains('@') {
        return Err(BucketError::UserInfo("S3 endpoint"));
    }
    let url = endpoint.parse().ok();
    let signer = url.and_then(|url| rusty_s3::Bucket::new(url, style, name, region).ok());
    Ok((signer.ok_or(BucketError::Endpoint(endpoint))?, prefix))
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
        let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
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

fn agent(cas: &[CertificateDer<'_>]) -> Agent {
    let cas = cas.iter().map(|ca| Certificate::from_der(ca).to_owned());
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .root_certs(RootCerts::Specific(Arc::new(cas.collect())));
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .http_status_as_error(false)
        .max_redirects(0)
        .max_idle_connections_per_host(super::replay::READ_AHEAD_COUNT)
        .timeout_connect(Some(CONNECT_TIME_MAX))
        .timeout_per_read(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX))
        .timeout_global(Some(REQUEST_TIME_MAX));
    config.build().new_agent()
}

/// Returns a variable of the environment. An empty variable counts as missing.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
