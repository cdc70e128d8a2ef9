//! Names of the pods of a StatefulSet, derived from the peer URL of one pod.

use std::path::PathBuf;

use super::Url;

/// Most pods of a StatefulSet. An ordinal has one digit.
pub const REPLICAS_MAX: usize = 9;

/// StatefulSet whose pods are the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatefulSet {
    /// File with the wanted number of members.
    pub replicas_file: PathBuf,
    /// Ordinal of this pod.
    pub ordinal: usize,
    /// Host of each pod, by ordinal.
    pub hosts: Vec<String>,
    port: u16,
}

impl StatefulSet {
    /// Returns the set of the pod at `own`, if that has the form `https://NAME-ORDINAL.DOMAIN:PORT`.
    pub(super) fn new(replicas_file: PathBuf, own: &Url) -> Option<StatefulSet> {
        let (pod, domain) = own.host().split_once('.')?;
        let (name, ordinal) = pod.rsplit_once('-')?;
        let host = |ordinal| format!("{name}-{ordinal}.{domain}");
        let set = StatefulSet {
            replicas_file,
            ordinal: ordinal.parse().ok().filter(|own| *own < REPLICAS_MAX)?,
            hosts: (0..REPLICAS_MAX).map(host).collect(),
            port: own.port(),
        };
        // Members are recognised by the letters of their URLs.
        (set.peer_url(set.ordinal) == own.as_str()).then_some(set)
    }

    /// Returns the peer URL of a pod. `ordinal` must be below [`REPLICAS_MAX`].
    #[must_use]
    pub fn peer_url(&self, ordinal: usize) -> String {
        format!("https://{}:{}", self.hosts[ordinal], self.port)
    }

    /// Returns the ordinal of the member with these peer URLs, or `None` if it is no pod of the set.
    #[must_use]
    pub fn ordinal_of(&self, peer_urls: &[String]) -> Option<usize> {
        (0..REPLICAS_MAX).find(|&ordinal| peer_urls == [self.peer_url(ordinal)])
    }
}
