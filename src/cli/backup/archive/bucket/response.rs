//! Listings and errors in the dialects of S3 services.

use std::fmt;

use kontiki_client::shown;
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response};
use ureq::http::{Response, StatusCode};

/// Error response of a service.
#[derive(Debug)]
pub(crate) struct ServiceError {
    pub(super) status: StatusCode,
    pub(super) code: String,
    message: String,
    /// Region of the bucket, if the request had another.
    region: Option<String>,
}

impl ServiceError {
    /// `region` and `token` are those of the request.
    pub(super) fn new(
        response: &Response<Vec<u8>>,
        region: &str,
        token: Option<&str>,
    ) -> ServiceError {
        let text = String::from_utf8_lossy(response.body());
        let element = |tag| text.split_once(tag)?.1.split('<').next();
        // A service may repeat the request, whose query has the signature and the session token.
        let token = token.filter(|token| !token.is_empty());
        let is_secret = |word: &str| {
            word.contains(['=', '%']) || token.is_some_and(|token| word.contains(token))
        };
        let words = element("<Message>").unwrap_or_default().split_whitespace();
        let words = words.map(|word| if is_secret(word) { "[hidden]" } else { word });
        let named = header(response, "x-amz-bucket-region").or(element("<Region>"));
        ServiceError {
            status: response.status(),
            code: shown(element("<Code>").unwrap_or("no S3 error code")),
            message: shown(Vec::from_iter(words).join(" ").trim_end_matches('.')),
            region: named
                .filter(|named| !["", region].contains(named))
                .map(shown),
        }
    }

    pub(super) fn is_retryable(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504)
            || matches!(
                &*self.code,
                "BadDigest" | "IncompleteBody" | "OperationAborted" | "RequestTimeout" | "SlowDown"
            )
    }

    pub(super) fn rejects_credentials(&self) -> bool {
        matches!(
            &*self.code,
            "AccessDenied"
                | "ExpiredToken"
                | "InvalidAccessKeyId"
                | "InvalidToken"
                | "SignatureDoesNotMatch"
        )
    }

    pub(super) fn remedy(&self) -> String {
        match &self.region {
            _ if self.is_retryable() => "The service is overloaded or down".into(),
            Some(region) => format!("The bucket is in another region: pass --s3-region {region}"),
            // Alibaba's SecondLevelDomainForbidden, and Tencent's PathStyleDomainForbidden.
            None if self.code.ends_with("DomainForbidden") => "Pass --s3-url-style virtual".into(),
            None => "Check the bucket, its region and the credentials".into(),
        }
    }
}

impl fmt::Display for ServiceError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.message.is_empty() { "" } else { ": " };
        write!(out, "{}: {}{colon}{}", self.status, self.code, self.message)
    }
}

pub(super) fn header<'a>(response: &'a Response<Vec<u8>>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns whether `DeleteObjects` has removed all objects. Its response has the status 200 also if it lists errors.
pub(super) fn confirms_removal(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body);
    text.contains("<DeleteResult") && !text.contains("<Error")
}

/// Accepts any XML namespace: Google Cloud Storage has its own, and some services have none.
pub(super) fn parse_listing(body: &[u8]) -> Option<ListObjectsV2Response> {
    const ROOT: &str = r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#;
    let text = String::from_utf8_lossy(body);
    ListObjectsV2::parse_response(&text).ok().or_else(|| {
        let (_, content) = text.split_once("<ListBucketResult")?.1.split_once('>')?;
        ListObjectsV2::parse_response(&format!("{ROOT}{content}")).ok()
    })
}
