//! Settings of this program as the client of a cluster.

use std::fmt;
use std::time::Duration;

use kontiki_engine::base::limits::{CLIENT_CALL_TIME_MAX, CLIENT_CONNECT_TIME_MAX};

use super::ClientFiles;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAccess {
    /// Files for `https` URLs.
    pub files: ClientFiles,
    pub login: Option<Login>,
    /// Time to connect to one address.
    pub connect_time: Duration,
    /// Time for a call, with its connection.
    pub call_time: Duration,
}

impl Default for ClientAccess {
    fn default() -> ClientAccess {
        ClientAccess {
            files: ClientFiles::default(),
            login: None,
            connect_time: CLIENT_CONNECT_TIME_MAX,
            call_time: CLIENT_CALL_TIME_MAX,
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    pub password: String,
}

impl Login {
    /// Reads two flags as etcdctl does: without a password, `user` may be `name:password`.
    #[must_use]
    pub fn of(user: &str, password: &str) -> Option<Login> {
        let (user, password) = user
            .split_once(':')
            .filter(|_| password.is_empty())
            .unwrap_or((user, password));
        (!user.is_empty()).then(|| Login {
            user: user.into(),
            password: password.into(),
        })
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with a password", self.user)
    }
}
