//! `--replicas-file`, and what it demands of the other flags.

use super::Checker;
use crate::config::{ListenUrl, REPLICAS_MAX, StatefulSet, Urls};

const FLAG: &str = "replicas-file";

impl Checker<'_> {
    pub(super) fn stateful_set(&mut self, urls: &Urls) -> Option<StatefulSet> {
        let file = self.path(FLAG)?;
        let settings = self.settings;
        // The data of a removed member is set aside by renaming, within the data directory.
        let others = [
            "initial-cluster",
            "discovery-srv",
            "discovery-endpoints",
            "wal-dir",
        ];
        let others = others
            .into_iter()
            .filter(|flag| !settings.text(flag).is_empty());
        let import = Some("import-etcd-data").filter(|flag| settings.bool(flag));
        for other in others.chain(import) {
            self.conflicts(FLAG, other);
        }
        // The leader adds and removes members by the responses of the pods, so these must be authentic.
        if self.path("peer-trusted-ca-file").is_none() {
            self.needs(FLAG, "peer-trusted-ca-file");
        }
        if !urls.listen_peer.iter().all(ListenUrl::is_secure) {
            self.out_of_range("listen-peer-urls", "https with --replicas-file");
        }
        let set = match urls.advertise_peer.as_slice() {
            [own] => StatefulSet::new(file, own),
            _ => None,
        };
        if set.is_none() {
            let form = format!(
                "one URL of the form https://NAME-ORDINAL.DOMAIN:PORT with --replicas-file, and the ordinal below \
                 {REPLICAS_MAX}"
            );
            self.out_of_range("initial-advertise-peer-urls", &form);
        }
        set
    }
}
