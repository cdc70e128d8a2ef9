//! The inventory as JSON, for `kontiki-load benchmark` of the same version. Touches no host, and prints no secret.

use kontiki_client::shell::quote;
use kontiki_host::tls::ClientFiles;
use serde_json::{Value, json};

use super::files::DROP_IN_PATH;
use super::inventory::{Host, Inventory};

const DATA_DISK: &str = "/var/lib/kontiki";

pub(super) fn json(inventory: &Inventory, operator: &ClientFiles) -> Value {
    let member = |host: &Host| {
        let flag = quote(&format!("\"--listen-client-urls={}\"", host.client_url()));
        json!({
            "name": host.name,
            "destination": host.destination(),
            "client_address": host.client_socket(),
            "client_url": host.advertised_url(),
            "peer_address": host.peer_socket(),
            "disks": Vec::from_iter([DATA_DISK].into_iter().chain(host.log_disk.as_deref())),
            "check": format!("grep -qsF -e {flag} {DROP_IN_PATH}"),
        })
    };
    let clients = inventory.clients.iter().filter(|host| !host.retired);
    let client = |host: &Host| json!({"name": host.name, "destination": host.destination()});
    json!({
        "members": Value::from_iter(inventory.members().map(member)),
        "clients": Value::from_iter(clients.map(client)),
        "rack_risk": super::racks::risk(inventory),
        "ssh_options": inventory.ssh_options,
        "ca_file": operator.ca_file.as_ref().map(|path| path.to_string_lossy()),
        "certificate_file": operator.own.as_ref().map(|(path, _)| path.to_string_lossy()),
    })
}
