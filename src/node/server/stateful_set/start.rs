//! Start of a pod: gives its data directory a member, and waits for that without a time limit.
//!
//! Runs before the cores start, and blocks. While it waits, only the peer port is open.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use kontiki_datadir::directory::DataDirectory;
use kontiki_datadir::identity;
use kontiki_datadir::marks::Mark;
use kontiki_engine::base::{ClusterId, ShardId};
use kontiki_replica::transport::join::{self, ClusterView};
use kontiki_runtime::io::executor::{self, sleep};
use kontiki_runtime::io::random::random_u128;
use kontiki_runtime::tls::Tls;
use signal_hook::consts::signal::{SIGINT, SIGTERM};

use super::plan::{self, Newcomer, Start};
use super::survey::Survey;
use super::volume;
use crate::config::{self, ClusterState, Config, REPLICAS_MAX, StatefulSet};
use crate::offline::origin::Origin;
use crate::server::join::Place;
use crate::server::upkeep::{PAUSE_WAITING, Warning};
use crate::server::{
    JoinFailure, ServerError, bootstrap, open_socket, root_password, setting_file, start_peer_tls,
    system,
};

/// Makes SIGTERM and SIGINT end the process at once, until it is dropped. The first process of a container would
/// otherwise ignore them.
pub(in crate::server) struct ExitOnSignal(Arc<AtomicBool>);

impl ExitOnSignal {
    fn new() -> io::Result<ExitOnSignal> {
        let is_armed = Arc::new(AtomicBool::new(true));
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&is_armed))?;
        }
        Ok(ExitOnSignal(is_armed))
    }
}

impl Drop for ExitOnSignal {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

/// Returns whether `--force-new-cluster` may take effect. All pods get the same flags, so with `--replicas-file` it
/// does only if all other pods respond that they have no member.
pub(in crate::server) fn may_force(config: &Config) -> Result<bool, ServerError> {
    let Some(set) = &config.initial.stateful_set else {
        return Ok(true);
    };
    let tls = start_peer_tls(config)?.expect("--replicas-file requires peer TLS");
    let replicas = setting_file::replicas(&set.replicas_file).unwrap_or(REPLICAS_MAX);
    let survey = executor::run(Survey::take(set, &tls, REPLICAS_MAX)).map_err(JoinFailure::from)?;
    let obstacle = plan::obstacle_to_force(set.ordinal, replicas, &survey.pods);
    if let Some(obstacle) = obstacle {
        tracing::warn!(
            "--force-new-cluster is ignored, because {}. It takes effect only at a start while all other pods wait",
            survey.explain(obstacle)
        );
    }
    Ok(obstacle.is_none())
}

/// With `--replicas-file`, returns once the directory has a member that is not known to be removed.
pub(in crate::server) fn prepare(
    config: &Config,
    directory: &DataDirectory,
    tls: Option<&Arc<Tls>>,
) -> Result<Option<ExitOnSignal>, ServerError> {
    let Some((set, tls)) = config.initial.stateful_set.as_ref().zip(tls) else {
        return Ok(None);
    };
    let exit_on_signal = ExitOnSignal::new().map_err(system("watch signals"))?;
    volume::complete(directory)?;
    let pod = Pod {
        config,
        set,
        tls,
        directory,
    };
    if let Some(former) = pod.vacancy()? {
        let place = executor::run(pod.wait(former)).map_err(JoinFailure::from)??;
        if former != ClusterId(0) {
            volume::set_aside(directory)?;
        }
        pod.create_member(place)?;
    }
    Ok(Some(exit_on_signal))
}

struct Pod<'a> {
    config: &'a Config,
    set: &'a StatefulSet,
    tls: &'a Arc<Tls>,
    directory: &'a DataDirectory,
}

impl Pod<'_> {
    /// Returns the cluster that has removed the member in the directory, or zero for an empty directory. Returns `None`
    /// if there is a member. A damaged directory counts as a member, whose start repairs or reports it.
    fn vacancy(&self) -> Result<Option<ClusterId>, ServerError> {
        let log = self.directory.log_path(ShardId::ROOT);
        let Ok(Some(identity)) = identity::load(self.directory) else {
            let has_data = identity::exists(self.directory.path())
                || bootstrap::has_log(&log)?
                || bootstrap::has_checkpoint(self.directory)?;
            return Ok((!has_data).then_some(ClusterId(0)));
        };
        if !Mark::REMOVED.is_set(&log)? {
            // A member with data must start even if the file is invalid.
            let count = setting_file::replicas(&self.set.replicas_file).unwrap_or(REPLICAS_MAX);
            let survey = executor::run(Survey::take(self.set, self.tls, count));
            let pods = survey.map_err(JoinFailure::from)?.pods;
            if !plan::is_removed(volume::own(self.directory, &identity)?, &pods) {
                return Ok(None);
            }
        }
        tracing::warn!(
            member_id = %identity.member,
            "the member in the data directory was removed from its cluster; this pod will join as a new member"
        );
        Ok(Some(identity.cluster))
    }

    /// Responds as a waiting pod until this pod has a place, or may bootstrap a cluster.
    async fn wait(&self, former: ClusterId) -> Result<Option<Place>, ServerError> {
        let view = ClusterView::of_waiting(self.set.peer_url(self.set.ordinal), former);
        let mut servers = Vec::new();
        for url in &self.config.urls.listen_peer {
            let listener = open_socket(url, self.config.flags.is_on("socket-reuse-port"))?;
            let (tls, hosts) = (Arc::clone(self.tls), self.set.hosts.clone());
            servers.push(join::serve(listener, tls, hosts, view.clone()));
        }
        let serving = async {
            join_all(servers).await;
            std::future::pending().await
        };
        futures_lite::future::or(self.find_place(former), serving).await
    }

    async fn find_place(&self, former: ClusterId) -> Result<Option<Place>, ServerError> {
        let (mut earlier, mut warning) = (Vec::new(), Warning::default());
        loop {
            let mut survey = Survey::take(self.set, self.tls, REPLICAS_MAX).await;
            let newcomer = Newcomer {
                ordinal: self.set.ordinal,
                replicas: setting_file::replicas(&self.set.replicas_file)?,
                may_bootstrap: self.config.initial.state == ClusterState::New
                    && former == ClusterId(0),
            };
            match plan::next_start(newcomer, &earlier, &survey.pods) {
                Start::Bootstrap => return Ok(None),
                Start::Join { source, id } => {
                    let view = survey.responses.swap_remove(source);
                    let view = view.expect("the source has responded");
                    return Ok(Some(Place {
                        cluster: view.cluster(),
                        member: id,
                        view,
                    }));
                }
                Start::Wait(obstacle) => {
                    let reason = survey.explain(obstacle);
                    warning.log(format!(
                        "waiting to join or bootstrap the cluster: {reason}"
                    ));
                }
            }
            earlier = survey.pods;
            sleep(PAUSE_WAITING).await;
        }
    }

    fn create_member(&self, place: Option<Place>) -> Result<(), ServerError> {
        let Pod {
            config, directory, ..
        } = *self;
        root_password::mark_new_member(config, directory, place.is_none())?;
        let origin = if let Some(place) = place {
            volume::store_joined(directory, place.member, place.view.index)?;
            bootstrap::join(place)?.0
        } else {
            // New ids, because volumes of an earlier cluster with the same names may come back.
            let random = random_u128().map_err(system("read random bytes"))?;
            let token = format!("{}-{random:x}", config.initial.token);
            let own = &config.urls.advertise_peer;
            let founding =
                config::discovered("replicas-file", String::new(), &config.name, own, &token)?;
            Origin::bootstrap(founding, config.placement.prefixes.clone())
        };
        bootstrap::create_identity(origin, config, directory).map(drop)
    }
}
