//! The Auth service: decodes its messages, and encodes its responses.
//!
//! Calls with a password become recipes, because a background thread hashes it before the shard sees the request.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use kontiki_engine::base::limits::AUTH_HASH_BYTES_MAX;
use kontiki_engine::keyspace::auth::{Access, AuthError, Change, Permission};
use kontiki_engine::shard::event::{AuthQuery, AuthResponse};

use super::method::{Call, Context, Recipe};
use super::pb::{authpb, etcdserverpb as pb};
use super::status::{self, Status};
use super::{convert, form};

/// bcrypt ignores the rest of a longer password.
const PASSWORD_BYTES_MAX: usize = 72;

/// A user with a password in clear text.
pub struct Credentials {
    pub user: String,
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with a password", self.user)
    }
}

pub(super) fn enable(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthEnableRequest {} = form::decode(message)?;
    Ok(Change::Enable.into())
}

pub(super) fn disable(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthDisableRequest {} = form::decode(message)?;
    Ok(Change::Disable.into())
}

pub(super) fn status(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthStatusRequest {} = form::decode(message)?;
    Ok(AuthQuery::Status.into())
}

pub(super) fn user_get(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthUserGetRequest { name } = form::decode(message)?;
    Ok(AuthQuery::User(name).into())
}

pub(super) fn user_list(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthUserListRequest {} = form::decode(message)?;
    Ok(AuthQuery::Users.into())
}

pub(super) fn user_delete(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthUserDeleteRequest { name: user } = form::decode(message)?;
    Ok(Change::DeleteUser { user }.into())
}

pub(super) fn user_grant_role(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthUserGrantRoleRequest { user, role } = form::decode(message)?;
    Ok(Change::GrantRole { user, role }.into())
}

pub(super) fn user_revoke_role(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthUserRevokeRoleRequest { name: user, role } = form::decode(message)?;
    Ok(Change::RevokeRole { user, role }.into())
}

pub(super) fn role_add(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthRoleAddRequest { name: role } = form::decode(message)?;
    Ok(Change::AddRole { role }.into())
}

pub(super) fn role_get(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthRoleGetRequest { role } = form::decode(message)?;
    Ok(AuthQuery::Role(role).into())
}

pub(super) fn role_list(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthRoleListRequest {} = form::decode(message)?;
    Ok(AuthQuery::Roles.into())
}

pub(super) fn role_delete(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthRoleDeleteRequest { role } = form::decode(message)?;
    Ok(Change::DeleteRole { role }.into())
}

pub(super) fn role_revoke_permission(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthRoleRevokePermissionRequest {
        role,
        key,
        range_end,
    } = form::decode(message)?;
    Ok(Change::Revoke {
        role,
        key: key.into(),
        range_end: range_end.into(),
    }
    .into())
}

pub(super) fn role_grant_permission(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthRoleGrantPermissionRequest { name: role, perm } = form::decode(message)?;
    let given = perm.ok_or(status::PERMISSION_NOT_GIVEN)?;
    let permission = Permission {
        access: Access::from_number(given.perm_type.into()).ok_or(AuthError::InvalidChange)?,
        key: given.key.into(),
        range_end: given.range_end.into(),
    };
    Ok(Change::Grant { role, permission }.into())
}

pub(super) fn authenticate(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::AuthenticateRequest {
        name: user,
        password,
    } = form::decode(message)?;
    Ok(Call::Recipe(Recipe::Authenticate(Credentials {
        user,
        password,
    })))
}

pub(super) fn user_add(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::AuthUserAddRequest = form::decode(message)?;
    let user = request.name;
    if request.options.is_some_and(|options| options.no_password) {
        return Ok(Change::AddUser {
            user,
            password: None,
        }
        .into());
    }
    // etcd ignores the hash here, and so gives such a user the empty password.
    if request.password.is_empty() && !request.hashed_password.is_empty() {
        let password = Some(given_hash(&request.hashed_password)?);
        return Ok(Change::AddUser { user, password }.into());
    }
    Ok(Call::Recipe(Recipe::AddUser(new_password(
        user,
        request.password,
    )?)))
}

pub(super) fn user_change_password(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::AuthUserChangePasswordRequest = form::decode(message)?;
    let user = request.name;
    if request.password.is_empty() {
        let password = given_hash(&request.hashed_password)?;
        return Ok(Change::SetPassword { user, password }.into());
    }
    Ok(Call::Recipe(Recipe::SetPassword(new_password(
        user,
        request.password,
    )?)))
}

fn new_password(user: String, password: String) -> Result<Credentials, Status> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(status::PASSWORD_TOO_LONG);
    }
    Ok(Credentials { user, password })
}

/// Decodes a hash that the client has computed. The odd error is etcd's.
fn given_hash(text: &str) -> Result<Vec<u8>, AuthError> {
    let hash = BASE64_STANDARD.decode(text).ok();
    hash.filter(|hash| hash.len() <= AUTH_HASH_BYTES_MAX)
        .ok_or(AuthError::NoPassword)
}

/// Encodes a response. All messages with only a header have the same bytes, and so have all lists of names.
pub(super) fn response(
    header: Option<pb::ResponseHeader>,
    response: AuthResponse,
) -> Result<Bytes, Status> {
    match response {
        AuthResponse::Done => convert::frame(&pb::AuthEnableResponse { header }),
        AuthResponse::Status {
            is_enabled,
            revision,
        } => convert::frame(&pb::AuthStatusResponse {
            header,
            enabled: is_enabled,
            auth_revision: revision,
        }),
        AuthResponse::Names(roles) => convert::frame(&pb::AuthRoleListResponse { header, roles }),
        AuthResponse::Permissions(permissions) => {
            let message = |permission: Permission| authpb::Permission {
                perm_type: permission.access as i32,
                key: permission.key.into(),
                range_end: permission.range_end.into(),
            };
            let perm = permissions.into_iter().map(message).collect();
            convert::frame(&pb::AuthRoleGetResponse { header, perm })
        }
        AuthResponse::Password { .. } | AuthResponse::User(_) => Err(status::WRONG_ANSWER),
    }
}
