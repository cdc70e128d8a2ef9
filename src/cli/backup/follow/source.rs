//! The backup process's client of its source, and what happens when its secrets are replaced.
//!
//! Certificates are read again. A password or a token comes from the command line, so its rejection ends the backup process.

use kontiki_client::Client;
use kontiki_engine::keyspace::auth::AuthError;

use crate::connect::endpoints;
use crate::terminal::failure::{Failure, Outcome};

/// Errors that say that the source does not accept the backup process's credentials.
const REJECTIONS: [AuthError; 6] = [
    AuthError::LoginFailed,
    AuthError::NoPassword,
    AuthError::Denied,
    AuthError::UserEmpty,
    AuthError::InvalidToken,
    AuthError::OldRevision,
];

pub(super) struct Source {
    pub(super) client: Client,
    /// Contents of the client's CAs, certificate and key.
    tls_files: Vec<Option<Vec<u8>>>,
}

impl Source {
    pub(super) fn new(client: Client) -> Source {
        let tls_files = read_tls_files(&client);
        Source { client, tls_files }
    }

    pub(super) fn fork(&self) -> Source {
        Source {
            client: self.client.fork(),
            tls_files: self.tls_files.clone(),
        }
    }

    /// Replaces the client if its TLS files have changed and are valid. Returns whether it did.
    pub(super) fn reload(&mut self) -> bool {
        let tls_files = read_tls_files(&self.client);
        if tls_files == self.tls_files {
            return false;
        }
        let renewed = self.client.split(false).and_then(|clients| {
            let names = Vec::from_iter(clients.iter().map(|one| one.endpoint().to_owned()));
            self.client.for_endpoints(&names)
        });
        let renewed = renewed.map(|client| *self = Source { client, tls_files });
        renewed.is_ok()
    }

    pub(super) fn check_one_cluster(&self) -> Outcome {
        if self.client.endpoint_count() == 1 {
            return Ok(());
        }
        endpoints::check_one_cluster(&mut self.client.fork().split(false)?)
    }

    /// Returns whether neither a retry nor a new login cures this error.
    pub(super) fn rejects(&self, failure: &Failure) -> bool {
        let Failure::Client(error) = failure else {
            return false;
        };
        let mut rejections = REJECTIONS.into_iter();
        rejections.any(|rejection| error.cause().is(rejection))
            && !self.client.needs_login(&failure.to_string())
    }
}

fn read_tls_files(client: &Client) -> Vec<Option<Vec<u8>>> {
    let files = &client.settings.access.files;
    let own = files.own.iter().flat_map(|(cert, key)| [cert, key]);
    let paths = files.ca_file.iter().chain(own);
    paths.map(|path| std::fs::read(path).ok()).collect()
}
