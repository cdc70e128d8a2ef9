//! Checks that a member keeps its addresses, ports and log disk. No I/O.
//!
//! Peers and clients know a member by its URLs, and a restart moves no log. So only a new member gets other values.

use std::net::SocketAddr;
use std::path::Path;

use super::error::Error;
use super::files::DROP_IN_PATH;
use super::inventory::Host;
use super::report::{Report, unit_settings};

/// Rejects other URLs than the installed member has. At those, a running member would seem to be down.
pub(super) fn check_unit(host: &Host, report: &Report) -> Result<(), Error> {
    let settings = unit_settings(&report.text(DROP_IN_PATH));
    let (Some(client), Some(peer)) = (
        settings.get("listen-client-urls"),
        settings.get("listen-peer-urls"),
    ) else {
        return Ok(());
    };
    // The DNS name of a retired host may have moved to its replacement.
    let socket = client.trim_start_matches("https://").parse::<SocketAddr>();
    if !socket.is_ok_and(|socket| socket.ip() == host.address) {
        return Err(Error::OtherMember(host.name.clone(), client.clone()));
    }
    for (old, new) in [(client, host.client_url()), (peer, host.peer_url())] {
        if report.has_member() && *old != new {
            return Err(Error::MovedUrl(host.name.clone(), old.clone(), new));
        }
    }
    Ok(())
}

/// Rejects values with which the host's data cannot start.
pub(super) fn check_data(host: &Host, report: &Report) -> Result<(), Error> {
    // The log is DISK/kontiki/NAME.
    let disk = report
        .value("log")
        .and_then(|log| Path::new(log).ancestors().nth(2));
    if disk != host.log_disk.as_deref().map(Path::new) {
        let place = disk.map_or("the data disk".into(), |disk| disk.display().to_string());
        return Err(Error::MovedLog(host.name.clone(), place));
    }
    // After `--remove`, only the variables of the first start have the peer URL.
    let mut members = report
        .values("first-members")
        .flat_map(|list| list.split(','));
    match members.find_map(|member| member.strip_prefix(&host.name)?.strip_prefix('=')) {
        Some(old) if old != host.peer_url() && report.value(DROP_IN_PATH).is_none() => Err(
            Error::MovedUrl(host.name.clone(), old.into(), host.peer_url()),
        ),
        _ => Ok(()),
    }
}
