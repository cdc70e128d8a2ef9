//! `--write-out fields`: a line `"Label" : value` for each field, from a table of the messages.

use std::fmt::Display;

use prost_reflect::{DynamicMessage, FieldDescriptor, ReflectMessage as _, Value};

use crate::ctl::quoting::{quote, visible};

/// Returns the lines of a response from an endpoint, or `None` if it has no such form.
pub(crate) fn response(response: &DynamicMessage, is_hex: bool, endpoint: &str) -> Option<String> {
    let mut writer = Writer {
        text: String::new(),
        is_hex,
        endpoint,
    };
    writer.message("", response.get_field_by_name("header")?.as_message()?)?;
    writer.message("", response)?;
    Some(writer.text)
}

pub(crate) fn line(label: &str, value: impl Display) -> String {
    format!("\"{label}\" : {value}\n")
}

enum Row {
    /// Label and name of a field. The label of a message is a prefix for the labels in it.
    Field(&'static str, &'static str),
    /// Name of a field with a response, which has a header of its own.
    Response(&'static str),
    Endpoint,
    Blank,
}

/// Returns the rows of a message, without its header.
#[rustfmt::skip]
fn rows(message: &str) -> Option<&'static [Row]> {
    use Row::{Blank, Endpoint, Field, Response};
    Some(match message {
        "ResponseHeader" => &[
            Field("ClusterID", "cluster_id"), Field("MemberID", "member_id"), Field("Revision", "revision"), Field("RaftTerm", "raft_term"),
        ],
        "KeyValue" => &[
            Field("Key", "key"), Field("CreateRevision", "create_revision"), Field("ModRevision", "mod_revision"),
            Field("Version", "version"), Field("Value", "value"), Field("Lease", "lease"),
        ],
        "RangeResponse" => &[Field("", "kvs"), Field("More", "more"), Field("Count", "count")],
        "PutResponse" => &[Field("Prev", "prev_kv")],
        "DeleteRangeResponse" => &[Field("Deleted", "deleted"), Field("Prev", "prev_kvs")],
        "TxnResponse" => &[Field("Succeeded", "succeeded"), Field("", "responses")],
        "ResponseOp" => &[Response("response_range"), Response("response_put"), Response("response_delete_range")],
        "WatchResponse" => &[Field("", "events")],
        "Event" => &[Field("Type", "type"), Field("Prev", "prev_kv"), Field("", "kv")],
        "LeaseGrantResponse" | "LeaseKeepAliveResponse" => &[Field("ID", "ID"), Field("TTL", "TTL")],
        "LeaseTimeToLiveResponse" => &[Field("ID", "ID"), Field("TTL", "TTL"), Field("GrantedTTL", "grantedTTL"), Field("Key", "keys")],
        "LeaseLeasesResponse" => &[Field("", "leases")],
        "LeaseStatus" => &[Field("ID", "ID")],
        "MemberListResponse" => &[Field("", "members")],
        "Member" => &[
            Field("ID", "ID"), Field("Name", "name"), Field("PeerURL", "peerURLs"), Field("ClientURL", "clientURLs"),
            Field("IsLearner", "isLearner"), Blank,
        ],
        "StatusResponse" => &[
            Field("Version", "version"), Field("StorageVersion", "storageVersion"), Field("DBSize", "dbSize"),
            Field("DBSizeInUse", "dbSizeInUse"), Field("DBSizeQuota", "dbSizeQuota"), Field("Leader", "leader"),
            Field("IsLearner", "isLearner"), Field("RaftIndex", "raftIndex"), Field("RaftAppliedIndex", "raftAppliedIndex"),
            Field("Errors", "errors"), Endpoint, Field("Downgrade", "downgradeInfo"), Blank,
        ],
        "DowngradeInfo" => &[Field("TargetVersion", "targetVersion"), Field("Enabled", "enabled")],
        "HashKVResponse" => &[Endpoint, Field("Hash", "hash"), Field("HashRevision", "hash_revision"), Blank],
        "AlarmResponse" => &[Field("", "alarms")],
        "AlarmMember" => &[Field("MemberID", "memberID"), Field("AlarmType", "alarm"), Blank],
        "AuthRoleGetResponse" => &[Field("", "perm")],
        "Permission" => &[Field("PermType", "permType"), Field("Key", "key"), Field("RangeEnd", "range_end")],
        "AuthRoleListResponse" => &[Field("Roles", "roles")],
        "LeaseRevokeResponse" | "AuthRoleAddResponse" | "AuthRoleDeleteResponse" | "AuthRoleGrantPermissionResponse"
        | "AuthRoleRevokePermissionResponse" | "AuthUserAddResponse" | "AuthUserDeleteResponse"
        | "AuthUserChangePasswordResponse" | "AuthUserGrantRoleResponse" | "AuthUserRevokeRoleResponse" => &[],
        _ => return None,
    })
}

struct Writer<'a> {
    text: String,
    is_hex: bool,
    endpoint: &'a str,
}

impl Writer<'_> {
    fn message(&mut self, prefix: &str, message: &DynamicMessage) -> Option<()> {
        let descriptor = message.descriptor();
        for row in rows(descriptor.name())? {
            match *row {
                Row::Field(_, name @ ("revision" | "prev_kv")) | Row::Response(name)
                    if !message.has_field_by_name(name) => {}
                Row::Field(label, name) => {
                    let field = descriptor.get_field_by_name(name)?;
                    self.value(
                        &format!("{prefix}{label}"),
                        &field,
                        &message.get_field(&field),
                    )?;
                }
                Row::Response(name) => {
                    let inner = message.get_field_by_name(name)?;
                    self.text += &response(inner.as_message()?, self.is_hex, self.endpoint)?;
                }
                Row::Endpoint => self.text += &line("Endpoint", quote(self.endpoint)),
                Row::Blank => self.text.push('\n'),
            }
        }
        Some(())
    }

    fn value(&mut self, label: &str, field: &FieldDescriptor, value: &Value) -> Option<()> {
        let is_hex_id = self.is_hex && (label.ends_with("ID") || label.ends_with("Lease"));
        let texts = || {
            value
                .as_list()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
        };
        let line = match value {
            Value::List(_) if label == "Errors" => line(
                label,
                format!("[{}]", texts().map(visible).collect::<Vec<_>>().join(" ")),
            ),
            Value::List(_) if label == "Roles" => {
                texts().fold("\"Roles\" :".to_owned(), |all, role| {
                    all + " " + &quote(role)
                }) + "\n"
            }
            Value::List(items) => {
                return items
                    .iter()
                    .try_for_each(|item| self.value(label, field, item));
            }
            Value::Message(message) => return self.message(label, message),
            Value::U64(id) if is_hex_id => line(label, format!("{id:x}")),
            Value::I64(id) if is_hex_id => line(label, format!("{id:016x}")),
            Value::String(text) => line(label, quote(text)),
            Value::Bytes(bytes) => line(label, quote(bytes)),
            Value::EnumNumber(number) => {
                let blank = if label == "PermType" { " " } else { "" };
                line(
                    label,
                    blank.to_owned() + field.kind().as_enum()?.get_value(*number)?.name(),
                )
            }
            scalar => line(label, scalar),
        };
        self.text += &line;
        Some(())
    }
}
