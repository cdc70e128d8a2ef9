//! `role`.

use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use clap::Subcommand;
use kontiki_client::Client;
use kontiki_etcd::api::pb::authpb::{Permission, permission::Type};
use kontiki_etcd::api::pb::etcdserverpb as pb;

use crate::connect::keys::{Keys, ZERO, prefix_range};
use crate::ctl::output::Printer;
use crate::ctl::quoting::{visible, visible_bytes};
use crate::terminal::failure::Outcome;

/// Name of the user and of the role with all permissions.
pub(super) const ROOT: &str = "root";

#[derive(Subcommand)]
pub(crate) enum Role {
    /// Create a role
    Add { name: String },
    /// Delete a role
    Delete { role: String },
    /// Print the permissions of a role
    Get { role: String },
    /// Print all roles
    List,
    /// Let a role read or write keys
    GrantPermission {
        name: String,
        /// read, write or readwrite
        #[arg(value_parser = access)]
        access: Type,
        #[command(flatten)]
        keys: Keys,
    },
    /// Take a permission from a role
    RevokePermission {
        role: String,
        #[command(flatten)]
        keys: Keys,
    },
}

impl Role {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        match self {
            Role::Add { name } => {
                let text = format!("Role {name} created\n");
                out.show(&client.call(&pb::AuthRoleAddRequest { name })?, text)
            }
            Role::Delete { role } => {
                let text = format!("Role {role} deleted\n");
                out.show(&client.call(&pb::AuthRoleDeleteRequest { role })?, text)
            }
            Role::Get { role } => show_role(&mut client, &role, out),
            Role::List => {
                let response = client.call(&pb::AuthRoleListRequest {})?;
                out.show(&response, name_lines(&response.roles))
            }
            Role::GrantPermission { name, access, keys } => {
                let (key, range_end) = permitted_range(&keys);
                let perm = Some(Permission {
                    perm_type: access.into(),
                    key,
                    range_end,
                });
                let text = format!("Role {name} updated\n");
                out.show(
                    &client.call(&pb::AuthRoleGrantPermissionRequest { name, perm })?,
                    text,
                )
            }
            Role::RevokePermission { role, keys } => {
                let (key, range_end) = permitted_range(&keys);
                let noun = if range_end.is_empty() { "key" } else { "range" };
                let text = [
                    format!("Permission of {noun} ").into(),
                    range_text(keys.key.as_bytes(), &range_end),
                    format!(" is revoked from role {role}\n").into(),
                ];
                out.show(
                    &client.call(&pb::AuthRoleRevokePermissionRequest {
                        role,
                        key,
                        range_end,
                    })?,
                    text.concat(),
                )
            }
        }
    }
}

pub(super) fn show_role(client: &mut Client, role: &str, out: Printer) -> Outcome {
    let response = client.call(&pb::AuthRoleGetRequest { role: role.into() })?;
    let mut permissions = response.perm.clone();
    if role == ROOT && permissions.is_empty() {
        permissions.push(Permission {
            perm_type: Type::Readwrite.into(),
            key: Bytes::new(),
            range_end: ZERO,
        });
    }
    let mut text = format!("Role {}\n", visible(role)).into_bytes();
    for (title, excluded) in [("KV Read:\n", Type::Write), ("KV Write:\n", Type::Read)] {
        text.extend(title.bytes());
        for Permission { key, range_end, .. } in permissions
            .iter()
            .filter(|permission| permission.perm_type() != excluded)
        {
            text.push(b'\t');
            text.extend(visible_bytes(&range_text(key, range_end)));
            if !key.is_empty() && prefix_range(key).1 == range_end {
                text.extend([b" (prefix ", &visible_bytes(key)[..], b")"].concat());
            }
            text.push(b'\n');
        }
    }
    out.show(&response, text)
}

pub(super) fn name_lines(names: &[String]) -> String {
    names.iter().map(|name| visible(name) + "\n").collect()
}

fn access(text: &str) -> Result<Type, &'static str> {
    Type::from_str_name(&text.to_uppercase()).ok_or("expected read, write or readwrite")
}

/// Returns the range of a permission. As in etcdctl, an empty key without a flag means the lowest key alone.
fn permitted_range(keys: &Keys) -> (Bytes, Bytes) {
    Some(keys.range())
        .filter(|(key, _)| !key.is_empty())
        .unwrap_or((ZERO, Bytes::new()))
}

fn range_text(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    match range_end {
        b"" => key.to_vec(),
        b"\0" => [b"[", key, b", <open ended>"].concat(),
        _ => [b"[", key, b", ", range_end, b")"].concat(),
    }
}
