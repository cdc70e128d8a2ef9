//! The inventory's `clients`: hosts of applications, which run `kontiki gateway start` as a service.
//!
//! Each gateway gets the cluster's id, so it never follows lost hosts that return. Client hosts come after all members,
//! except after a restore or recovery, which changes that id. Only [`confirm_loss`] lets them prevent a repair.

use clap::Parser as _;
use kontiki_client::at_all;
use kontiki_client::shell::{join, quote};

use super::certificates::LOOPBACK_HOSTS;
use super::error::Error;
use super::inventory::{Fault, Host, Inventory, check_line, check_name};
use super::report::{Report, unit_settings};
use super::steps::Deployment;
use super::survey::State;
use super::{Arguments, differences, files};
use crate::gateway::{LISTEN_ADDRESS_DEFAULT, Start};
use crate::terminal::failure::error_text;
use crate::terminal::output::say;
use crate::terminal::progress;

const FUNCTIONS: &str = include_str!("gateway.sh");
const UNIT: &str = include_str!("../../../tools/deploy/kontiki-gateway.service");
/// The command of [`UNIT`].
const COMMAND: &str = "/usr/bin/kontiki gateway start $GATEWAY_FLAGS";
const UNIT_PATH: &str = "/etc/systemd/system/kontiki-gateway.service";
const CA_PATH: &str = "/etc/kontiki-gateway/ca.crt";
const SERVER_CA_PATH: &str = "/etc/kontiki-gateway/server-ca.crt";
const CERTIFICATE_PATH: &str = "/etc/kontiki-gateway/client.pem";
const CLUSTER_ID: &str = "cluster-id";
const RESERVED: [&str; 6] = [
    "cacert",
    "cert",
    "discovery-srv",
    "endpoints",
    "key",
    "trusted-ca-file",
];

/// Checks the settings of a client host. Returns the host and port that its applications dial.
pub(super) fn listen_address(inventory: &Inventory, host: &Host) -> Result<String, Fault> {
    let invalid = |reason: &str| Fault::Gateway(host.name.clone(), reason.into());
    for (name, value) in &host.settings {
        check_name(name)?;
        check_line(value)?;
        if RESERVED.contains(&name.as_str()) {
            return Err(Fault::Reserved(name.clone()));
        }
    }
    let flags = Start::try_parse_from(&arguments_of(inventory, host, None)[1..])
        .map_err(|error| invalid(error_text(&error).lines().next().unwrap_or_default()))?;
    let url = flags.listen_addr;
    if !LOOPBACK_HOSTS.contains(&url.host()) || url.port() == 0 {
        let hosts = LOOPBACK_HOSTS.join(", ");
        return Err(invalid(&format!(
            "listen-addr needs a port, and one of {hosts}, which the members' certificates name"
        )));
    }
    Ok(without_scheme(url.as_str()).into())
}

fn without_scheme(url: &str) -> &str {
    url.rsplit('/').next().unwrap_or_default()
}

/// Fails if a gateway still reaches a majority, or cannot be asked. Perhaps only this machine is cut off from the cluster.
pub(super) fn confirm_loss(deployment: &Deployment) -> Result<(), Error> {
    let confirm = |host: &Host| {
        let outcome = Client::survey(deployment, host).and_then(|client| client.reaches_majority());
        match outcome {
            Ok(true) => Err(Error::StillServes(host.name.clone())),
            Ok(false) | Err(Error::NoClient(_)) => Ok(()),
            Err(_) if host.retired => Ok(()),
            Err(error) => Err(Error::LossUnconfirmed(host.name.clone(), error.into())),
        }
    };
    progress::show("asking the gateways", || {
        at_all(&deployment.inventory.clients, confirm).collect()
    })
}

/// Prints the step of each client host, and performs it with `--apply`. A failed step stops the run, so that a bad package
/// reaches one host only.
pub(super) fn converge(deployment: &Deployment, arguments: &Arguments) -> Result<(), Error> {
    let (clients, failed) = survey(deployment);
    let cluster = if arguments.remove || clients.is_empty() {
        None
    } else if arguments.apply {
        Some(deployment.cluster.await_id()?)
    } else {
        deployment.cluster.id().ok()
    };
    let mut has_steps = false;
    for client in &clients {
        has_steps |= if arguments.remove || client.host.retired {
            client.remove(arguments.apply)?
        } else {
            client.update(cluster, arguments.apply)?
        };
    }
    if has_steps && !arguments.apply {
        say!("No client host was changed. Add --apply to run these steps.");
    } else if !has_steps && !clients.is_empty() && failed.is_empty() {
        say!("Nothing to do for the client hosts.");
    }
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Error::Gateways(failed.join(", "))),
    }
}

/// Updates the gateways of an earlier cluster once a restored member serves. Until then they reject all clients, and
/// the joins of the other members may take long or fail. A failure here is left to [`converge`].
pub(super) fn follow_restore(deployment: &Deployment, states: &[State]) {
    let cluster = states
        .iter()
        .filter(|state| {
            !state.host.retired && state.facts.serves && state.report.value("restored").is_some()
        })
        .find_map(|state| Some(state.status.as_ref()?.header.as_ref()?.cluster_id));
    let Some(cluster) = cluster else {
        return;
    };
    let (clients, _) = survey(deployment);
    for client in clients.iter().filter(|client| !client.host.retired) {
        // An interrupted run may have written the unit, but not restarted the gateway.
        let is_outdated = |set| set != cluster || client.report.has("changed");
        if client.cluster().is_some_and(is_outdated)
            && let Err(error) = client.update(Some(cluster), true)
        {
            say!("Warning: {error}");
        }
    }
}

/// Gives new certificates to the gateways that have a lost CA. The run may fail before [`converge`], such as for a lost
/// majority, and the run that repairs the cluster would take them for foreign. A failure here is left to [`converge`].
pub(super) fn replace_ca(deployment: &Deployment) {
    for client in survey(deployment).0 {
        let found = client.report.digests().remove(CA_PATH);
        if found.is_some_and(|digest| !deployment.certificates.is_own(digest))
            && let Err(error) = client.certify()
        {
            say!("Warning: {error}");
        }
    }
}

/// A client host in `--status`.
#[derive(serde::Serialize)]
pub(super) struct Status<'a> {
    pub(super) name: &'a str,
    /// `None` unless the gateway serves.
    pub(super) url: Option<String>,
    pub(super) fault: Option<String>,
    /// Client URLs of the gateway's members that respond to its host. `None` unless the gateway serves.
    pub(super) reached: Option<Vec<String>>,
}

/// Makes a call through each gateway that is not retired, and checks that it is set to this cluster.
pub(super) fn statuses<'a>(deployment: &'a Deployment) -> Vec<Status<'a>> {
    let hosts = Vec::from_iter(
        deployment
            .inventory
            .clients
            .iter()
            .filter(|host| !host.retired),
    );
    let cluster = hosts.first().and_then(|_| deployment.cluster.id().ok());
    let status = |host: &'a Host| {
        let name = &host.name;
        let outcome = Client::survey(deployment, host).and_then(|client| {
            if let Some(unit) = client.report.value("disabled") {
                return Err(Error::Disabled(name.clone(), unit.into()));
            }
            match client.cluster().zip(cluster) {
                Some((set, serving)) if set != serving => {
                    Err(Error::GatewayCluster(name.clone(), set, serving))
                }
                _ if client.report.has("active") => {
                    let url = client.call("call_gateway").map_err(|error| match error {
                        Error::Script(name, _, output) => {
                            Error::GatewayCall(name, output.replace('\n', " "))
                        }
                        error => error,
                    })?;
                    Ok((url, client.reached_members()?))
                }
                _ => Err(Error::Gateway(name.clone())),
            }
        });
        let fault = outcome.as_ref().err().map(Error::to_string);
        let (url, reached) = outcome.ok().unzip();
        Status {
            name,
            url,
            fault,
            reached,
        }
    };
    at_all(&hosts, |host| status(host)).collect()
}

/// Returns the hosts that may be changed, and the names of those that have failed.
fn survey<'a>(deployment: &'a Deployment) -> (Vec<Client<'a>>, Vec<&'a str>) {
    let (mut clients, mut failed) = (Vec::new(), Vec::new());
    let survey = |host| (host, Client::survey(deployment, host));
    for (host, outcome) in at_all(&deployment.inventory.clients, survey) {
        match outcome {
            Ok(client) => clients.push(client),
            Err(Error::Unreachable(name, reason)) if host.retired => {
                say!("{name} is retired and cannot be reached, so its files stay: {reason}");
            }
            Err(error) => {
                say!("{error}");
                failed.push(host.name.as_str());
            }
        }
    }
    (clients, failed)
}

fn arguments_of(inventory: &Inventory, host: &Host, cluster: Option<u64>) -> Vec<String> {
    // The host's own setting wins.
    let cluster = cluster.filter(|_| !host.settings.contains_key(CLUSTER_ID));
    let urls = Vec::from_iter(inventory.members().map(Host::advertised_url)).join(",");
    let fixed = [
        ("endpoints", &*urls),
        (
            "trusted-ca-file",
            inventory
                .server_ca
                .as_ref()
                .map_or(CA_PATH, |_| SERVER_CA_PATH),
        ),
        ("cert", CERTIFICATE_PATH),
        ("key", CERTIFICATE_PATH),
    ];
    let own = host
        .settings
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let flags = own
        .chain(fixed)
        .map(|(name, value)| format!("--{name}={value}"));
    ["gateway", "start"]
        .map(String::from)
        .into_iter()
        .chain(flags)
        .chain(cluster.map(|id| format!("--{CLUSTER_ID}={id:x}")))
        .collect()
}

struct Client<'a> {
    deployment: &'a Deployment<'a>,
    host: &'a Host,
    report: Report,
}

impl<'a> Client<'a> {
    fn survey(deployment: &'a Deployment, host: &'a Host) -> Result<Client<'a>, Error> {
        let report = Report(
            deployment
                .ssh(host)
                .run(&format!("{FUNCTIONS}survey_gateway"))?,
        );
        let is_own = match report.digests().get(CA_PATH) {
            Some(digest) => deployment.replaces_ca || deployment.certificates.is_own(digest),
            None => !report.has("active"),
        };
        // A member would share the package, and lose it with the gateway.
        let has_member = report.has("member") || report.has("running") || report.has("data");
        if !is_own || has_member {
            return Err(Error::NoClient(host.name.clone()));
        }
        Ok(Client {
            deployment,
            host,
            report,
        })
    }

    /// Returns whether the host needs a step.
    fn remove(&self, applies: bool) -> Result<bool, Error> {
        let is_deployed = self.report.has("deployed");
        if is_deployed {
            say!("{}: stop and uninstall the gateway", self.host.name);
            if applies {
                self.run("remove_gateway")?;
            }
        }
        Ok(is_deployed)
    }

    /// Returns the cluster id in the gateway's unit. An older deployment has set none.
    fn cluster(&self) -> Option<u64> {
        let settings = unit_settings(&self.report.text(UNIT_PATH));
        u64::from_str_radix(settings.get(CLUSTER_ID)?, 16).ok()
    }

    /// Calls the gateway at the address in its unit, since the inventory may have changed.
    fn reaches_majority(&self) -> Result<bool, Error> {
        if !self.report.has("active") {
            return Ok(false);
        }
        let settings = unit_settings(&self.report.text(UNIT_PATH));
        let address = settings
            .get("listen-addr")
            .map_or(LISTEN_ADDRESS_DEFAULT, |url| without_scheme(url));
        let call = format!("{FUNCTIONS}find_majority {}", quote(address));
        Ok(Report(self.deployment.ssh(self.host).run(&call)?).has("majority"))
    }

    /// Calls each member in the gateway's unit from its host, and returns the URLs that respond.
    fn reached_members(&self) -> Result<Vec<String>, Error> {
        let settings = unit_settings(&self.report.text(UNIT_PATH));
        let urls = settings
            .get("endpoints")
            .into_iter()
            .flat_map(|list| list.split(','));
        let call = format!("{FUNCTIONS}find_members {}", join(urls));
        let report = Report(self.deployment.ssh(self.host).run(&call)?);
        Ok(report.values("reached").map(String::from).collect())
    }

    /// Returns whether the host needs a step. A plan has no `cluster` while no member serves.
    fn update(&self, cluster: Option<u64>, applies: bool) -> Result<bool, Error> {
        let (deployment, name, report) = (self.deployment, &self.host.name, &self.report);
        let arguments = arguments_of(
            deployment.inventory,
            self.host,
            cluster.or_else(|| self.cluster()),
        );
        let unit = UNIT.replace(COMMAND, &files::command_line(&arguments));
        let mut files = vec![
            (CA_PATH, deployment.certificates.clients.pem.clone()),
            (
                CERTIFICATE_PATH,
                deployment.certificates.gateway(self.host)?,
            ),
            (
                UNIT_PATH,
                format!(
                    "# kontiki deploy overwrites this file. Change the inventory instead.\n{unit}"
                ),
            ),
        ];
        files.splice(1..1, self.server_ca());
        let differences = differences::between(report, &deployment.package_digest, &files);
        let is_current = differences.is_empty()
            && report.has("active")
            && !report.has("changed")
            && !report.has("previous");
        if !is_current && report.has("active") {
            differences.iter().for_each(|line| say!("{name}: {line}"));
            say!("{name}: update and restart the gateway, which closes its connections");
        } else if !is_current {
            say!("{name}: install and start the gateway");
        }
        if applies {
            let url = match is_current {
                true => self.check()?,
                false => self.replace(cluster, || self.install(&arguments, &files))?,
            };
            say!("{name}: the gateway serves at {url}");
        }
        Ok(!is_current)
    }

    fn server_ca(&self) -> Option<(&'static str, String)> {
        let text = self.deployment.credentials.server_ca.as_ref()?;
        Some((
            SERVER_CA_PATH,
            self.deployment.certificates.with_own_ca(text),
        ))
    }

    /// Starts the gateway with new files, and returns its URL. If it does not serve, puts its previous files back.
    fn replace(
        &self,
        cluster: Option<u64>,
        install: impl FnOnce() -> Result<(), Error>,
    ) -> Result<String, Error> {
        let start = || self.run("start_gateway").and_then(|()| self.check());
        let is_updating = self.report.has("previous");
        // A rollback must not lead clients to an earlier cluster.
        let is_earlier = self.cluster().is_some_and(|set| Some(set) != cluster);
        if is_earlier || !(is_updating || self.report.has("active")) {
            self.run("drop_previous")?;
            return install().and_then(|()| start());
        }
        self.run("keep_previous")?;
        install().map_err(|cause| self.roll_back(cause, is_updating))?;
        let url = start().map_err(|cause| self.roll_back(cause, true))?;
        self.run("drop_previous").map(|()| url)
    }

    fn roll_back(&self, cause: Error, restarts: bool) -> Error {
        let start = if restarts { "start_gateway" } else { "" };
        match self.run(&format!("restore_previous\n{start}\ndrop_previous")) {
            Ok(()) => Error::RolledBack(self.host.name.clone(), cause.into()),
            Err(error) => Error::Rollback(cause.into(), error.into()),
        }
    }

    /// `ca.crt` goes last, because it tells a repeated run that the host is done.
    fn certify(&self) -> Result<(), Error> {
        let certificates = &self.deployment.certificates;
        let mut calls = String::from("drop_previous\n");
        calls.extend(
            self.server_ca()
                .map(|(path, text)| files::put_call(path, text.as_bytes())),
        );
        // A retired host gets no valid key.
        if !self.host.retired {
            calls += &format!(
                "put {CERTIFICATE_PATH} {}\n",
                quote(&certificates.gateway(self.host)?)
            );
        }
        self.run(&format!(
            "{calls}put {CA_PATH} {}",
            quote(&certificates.clients.pem)
        ))
    }

    fn install(&self, arguments: &[String], files: &[(&str, String)]) -> Result<(), Error> {
        let Deployment {
            package,
            package_digest,
            ..
        } = self.deployment;
        if self.report.value("package") != Some(package_digest) {
            let call = FUNCTIONS.to_owned() + &files::install_call(package, package_digest);
            self.deployment
                .ssh(self.host)
                .feed(&call, package.as_slice())?;
        }
        let mut calls = vec![format!("check_program {}", join(arguments))];
        calls.extend(
            files
                .iter()
                .map(|(path, text)| format!("put {path} {}", quote(text))),
        );
        if self.server_ca().is_none() {
            calls.push(format!("rm -f {SERVER_CA_PATH}"));
        }
        self.run(&calls.join("\n"))
    }

    /// Makes a call through the gateway, and returns its URL. An error has the end of its log, which a rollback would bury.
    fn check(&self) -> Result<String, Error> {
        self.call("check_gateway")
    }

    /// Runs a function of `gateway.sh` with the gateway's address, and returns its URL.
    fn call(&self, function: &str) -> Result<String, Error> {
        let address = listen_address(self.deployment.inventory, self.host)
            .expect("the inventory was checked");
        self.run(&format!("{function} {}", quote(&address)))?;
        Ok(format!("https://{address}"))
    }

    fn run(&self, calls: &str) -> Result<(), Error> {
        self.deployment
            .ssh(self.host)
            .run(&format!("{FUNCTIONS}{calls}"))
            .map(drop)
    }
}
