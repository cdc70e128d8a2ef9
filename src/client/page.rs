//! HTTP requests at the endpoint in use, each on a connection of its own.
//!
//! Uses HTTP/1.0: etcd serves no pages over plain HTTP/2, and a response of this version has no chunks.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::StatusCode;

use crate::line::Line;
use crate::metrics::Metrics;
use crate::{CallError, Client, ClientError, NEVER, addresses, now, time_left};

/// Largest page, such as `/metrics`.
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// Fields in the head of a response, with those that proxies add.
const HEAD_FIELDS_MAX: usize = 128;

impl Client {
    /// Fetches a page such as `/readyz`. Returns its status and its body.
    pub fn page(&self, path: &str) -> Result<(StatusCode, String), CallError> {
        Ok(self.exchange(&format!("GET {path}"), "\r\n", PAGE_BYTES_MAX, None)?)
    }

    /// Fetches the metrics. They are empty if the endpoint has none, or does not respond.
    pub fn metrics(&self) -> Metrics {
        Metrics(self.page("/metrics").unwrap_or_default().1)
    }

    /// Sends a form to the v2 API, with the login as Basic credentials.
    pub fn form(&self, verb: &str, path: &str, form: &str) -> Result<(u16, String), ClientError> {
        self.send_form(verb, path, form, None)
    }

    /// Reads from the v2 API. Once the response has begun, it also ends after `silence_max` without a byte.
    pub fn get_until_silent(
        &self,
        path: &str,
        silence_max: Duration,
    ) -> Result<(u16, String), ClientError> {
        self.send_form("GET", path, "", Some(silence_max))
    }

    fn send_form(
        &self,
        verb: &str,
        path: &str,
        form: &str,
        silence_max: Option<Duration>,
    ) -> Result<(u16, String), ClientError> {
        let credentials = self
            .settings
            .access
            .login
            .as_ref()
            .map_or_else(String::new, |login| {
                let encoded = BASE64_STANDARD.encode(format!("{}:{}", login.user, login.password));
                format!("Authorization: Basic {encoded}\r\n")
            });
        let rest = format!(
            "{credentials}Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        );
        let (status, body) = self.exchange(
            &format!("{verb} {path}"),
            &rest,
            self.settings.response_bytes_max,
            silence_max,
        )?;
        Ok((status.as_u16(), body))
    }

    /// Makes one request. `rest` follows its field `Host`.
    fn exchange(
        &self,
        verb_and_path: &str,
        rest: &str,
        size_bytes_max: u64,
        silence_max: Option<Duration>,
    ) -> Result<(StatusCode, String), ClientError> {
        let (url, due) = (self.url(), self.deadline());
        let mut tls = self.tls.clone().filter(|_| url.is_secure());
        if let Some(tls) = &mut tls {
            Arc::make_mut(tls).alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        let mut line = addresses::connect(url, due, |addresses| {
            let time_max = self.settings.access.connect_time;
            let line = Line::connect(url, addresses, tls.as_ref(), time_max, due)?;
            let address = line.address();
            Ok((line, address))
        })?;
        let host = url.authority();
        let mut request =
            format!("{verb_and_path} HTTP/1.0\r\nHost: {host}\r\n{rest}").into_bytes();
        let mut response = Vec::new();
        let mut receive = || {
            let mut silence_due = NEVER;
            loop {
                let (size, wait_max) = (
                    response.len(),
                    time_left(due)?.min(silence_due.since(now())),
                );
                if !line.exchange(&mut request, &mut response, wait_max)? {
                    return Ok(());
                }
                if response.len() as u64 > size_bytes_max {
                    return Err(ClientError::Nonsense);
                }
                match silence_max {
                    Some(span) if response.len() > size => silence_due = now() + span,
                    Some(_) if now() >= silence_due => return Ok(()),
                    _ => {}
                }
            }
        };
        receive().inspect_err(|_| addresses::forget(url))?;
        parse(&response)
    }
}

/// Returns the status and the body of a response.
fn parse(response: &[u8]) -> Result<(StatusCode, String), ClientError> {
    let mut fields = [httparse::EMPTY_HEADER; HEAD_FIELDS_MAX];
    let mut head = httparse::Response::new(&mut fields);
    let body = match head.parse(response).map_err(|_| ClientError::Nonsense)? {
        httparse::Status::Complete(size) => String::from_utf8_lossy(&response[size..]),
        httparse::Status::Partial => return Err(ClientError::Closed),
    };
    let status = head.code.and_then(|code| code.try_into().ok());
    Ok((status.ok_or(ClientError::Nonsense)?, body.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a head that ends early is told from a response that is not HTTP.
    #[test]
    fn responses() {
        for (response, expected) in [
            (
                "HTTP/1.0 503 No\r\nA: b\r\n\r\nc\r\n\r\n",
                r#"Ok((503, "c\r\n\r\n"))"#,
            ),
            ("HTTP/1.1 200\r\n\r\n", r#"Ok((200, ""))"#),
            ("", "Err(Closed)"),
            ("HTTP/1.0 200 OK\r\nA: b\r\n", "Err(Closed)"),
            ("SMTP 200 OK\r\n\r\n", "Err(Nonsense)"),
        ] {
            assert_eq!(format!("{:?}", parse(response.as_bytes())), expected);
        }
    }
}
