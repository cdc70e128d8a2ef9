//! Users and roles as the buckets of etcd: `auth`, `authRoles` and `authUsers`.

use std::collections::BTreeMap;

use kontiki_engine::base::limits::AUTH_HASH_BYTES_MAX;
use kontiki_engine::keyspace::auth::{
    Access, AuthError, AuthTable, Change, Permission, Role, User,
};

use super::ReadAt;
use super::bbolt::File;
use super::buckets::{Sink, put};
use super::import::{ImportError, damaged};
use super::quotas;
use super::records::{Field, next_field, put_number, put_text};

/// Buckets that [`import`] reads.
pub const BUCKETS: [&str; 4] = ["auth", "authRoles", "authUsers", quotas::BUCKET];

/// Turns a name and its record into changes.
type Parse = fn(String, &[u8]) -> Option<Vec<Change>>;

/// See [`AuthTable::version`].
#[must_use]
pub fn version(table: &AuthTable) -> u64 {
    table.version()
}

/// Users, roles and quotas outside a snapshot, as the rows of [`BUCKETS`]. The protobuf form is stored in backups.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Rows {
    #[prost(message, repeated, tag = "1")]
    pub buckets: Vec<Bucket>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Bucket {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(btree_map = "string, bytes", tag = "2")]
    pub rows: BTreeMap<String, Vec<u8>>,
}

impl Rows {
    #[must_use]
    pub fn of(table: &AuthTable) -> Rows {
        let mut rows = Rows::default();
        export(table, &mut rows);
        quotas::export(table.quotas(), &mut rows);
        rows
    }
}

impl Sink for Rows {
    fn bucket(&mut self, name: &str) {
        let (name, rows) = (name.to_owned(), BTreeMap::new());
        self.buckets.push(Bucket { name, rows });
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        let bucket = self.buckets.last_mut().expect("a bucket comes first");
        let key = text(key).expect("names are texts");
        bucket.rows.insert(key, value.to_vec());
    }
}

pub(super) fn export(table: &AuthTable, sink: &mut impl Sink) {
    sink.bucket("auth");
    if *table != AuthTable::default() {
        put(sink, "authEnabled", &[table.is_enabled().into()]);
        put(sink, "authRevision", &table.revision().to_be_bytes());
    }
    sink.bucket("authRoles");
    for (name, role) in table.roles() {
        put(sink, name, &role_record(name, role));
    }
    sink.bucket("authUsers");
    for (name, user) in table.users() {
        put(sink, name, &user_record(name, user));
    }
}

fn role_record(name: &str, role: &Role) -> Vec<u8> {
    let mut record = Vec::new();
    put_text(1, name.as_bytes(), &mut record);
    for permission in role.permissions() {
        let mut inner = Vec::new();
        put_number(1, permission.access as i64, &mut inner);
        put_text(2, &permission.key, &mut inner);
        put_text(3, &permission.range_end, &mut inner);
        put_text(2, &inner, &mut record);
    }
    record
}

fn user_record(name: &str, user: &User) -> Vec<u8> {
    let mut record = Vec::new();
    put_text(1, name.as_bytes(), &mut record);
    put_text(2, user.password.as_deref().unwrap_or_default(), &mut record);
    for role in &user.roles {
        put_text(3, role.as_bytes(), &mut record);
    }
    let mut options = Vec::new();
    put_number(1, user.password.is_none().into(), &mut options);
    put_text(4, &options, &mut record);
    record
}

pub fn import<R: ReadAt + ?Sized>(file: &File<'_, R>) -> Result<AuthTable, ImportError> {
    let (mut is_enabled, mut revision) = (false, 1);
    file.bucket("auth", &mut |key, value| {
        match (key, value) {
            (b"authEnabled", [flag @ (0 | 1)]) => is_enabled = *flag == 1,
            (b"authEnabled", _) => return Err(damaged("auth", key)),
            (b"authRevision", _) => {
                revision =
                    u64::from_be_bytes(value.try_into().map_err(|_| damaged("auth", key))?).max(1)
            }
            _ => {}
        }
        Ok(())
    })?;
    let mut table = AuthTable::default();
    let parsers: [(_, Parse); 2] = [("authRoles", parse_role), ("authUsers", parse_user)];
    for (bucket, parse) in parsers {
        file.bucket(bucket, &mut |key, record| {
            let changes = text(key).and_then(|name| parse(name, record));
            // etcd does not store when a password was set, so all count as set by the last change.
            table.apply(&Change::Revision(revision - 1));
            for change in changes.ok_or_else(|| damaged(bucket, key))? {
                // Older versions of etcd accepted changes that are refused today. Only the limits count here.
                if table.check(&change) == Err(AuthError::TooMany) {
                    return Err(ImportError::TooManyUsers);
                }
                table.apply(&change);
            }
            Ok(())
        })?;
    }
    quotas::import(file, &mut table)?;
    table.apply(&Change::Revision(revision));
    if is_enabled {
        table.apply(&Change::Enable);
    }
    Ok(table)
}

fn parse_role(role: String, record: &[u8]) -> Option<Vec<Change>> {
    let mut changes = vec![Change::AddRole { role: role.clone() }];
    for field in fields(record)? {
        if let (2, Field::Text(inner)) = field {
            changes.push(Change::Grant {
                role: role.clone(),
                permission: parse_permission(inner)?,
            });
        }
    }
    Some(changes)
}

fn parse_permission(record: &[u8]) -> Option<Permission> {
    let mut permission = Permission {
        access: Access::Read,
        key: Vec::new(),
        range_end: Vec::new(),
    };
    for field in fields(record)? {
        match field {
            (1, Field::Number(number)) => permission.access = Access::from_number(number)?,
            (2, Field::Text(key)) => permission.key = key.to_vec(),
            (3, Field::Text(end)) => permission.range_end = end.to_vec(),
            _ => {}
        }
    }
    Some(permission)
}

fn parse_user(user: String, record: &[u8]) -> Option<Vec<Change>> {
    let (mut hash, mut has_password) = (Vec::new(), true);
    let mut changes = Vec::new();
    for field in fields(record)? {
        match field {
            (2, Field::Text(given)) if given.len() > AUTH_HASH_BYTES_MAX => return None,
            (2, Field::Text(given)) => hash = given.to_vec(),
            (3, Field::Text(role)) => changes.push(Change::GrantRole {
                user: user.clone(),
                role: text(role)?,
            }),
            (4, Field::Text(options)) => {
                has_password = !fields(options)?
                    .iter()
                    .any(|field| matches!(field, (1, Field::Number(1))))
            }
            _ => {}
        }
    }
    changes.insert(
        0,
        Change::AddUser {
            user,
            password: has_password.then_some(hash),
        },
    );
    Some(changes)
}

fn fields(mut record: &[u8]) -> Option<Vec<(u64, Field<'_>)>> {
    std::iter::from_fn(|| (!record.is_empty()).then(|| next_field(&mut record))).collect()
}

fn text(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok()
}
