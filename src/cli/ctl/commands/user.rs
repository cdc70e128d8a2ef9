//! `auth` and `user`.

use clap::{Args, Subcommand};
use kontiki_client::{CallError, Client};
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::pb::authpb::UserAddOptions;
use kontiki_etcd::api::pb::etcdserverpb as pb;

use super::role::{ROOT, name_lines, show_role};
use crate::ctl::output::Printer;
use crate::ctl::quoting::visible;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::{ask_password, print_line, read_password_line};

#[derive(Subcommand)]
pub(crate) enum Auth {
    /// Require logins. The user root must exist, and gets the role root
    Enable,
    /// Allow every client everything
    Disable,
    /// Print whether logins are required
    Status,
}

#[derive(Subcommand)]
pub(crate) enum User {
    /// Create a user
    Add(Add),
    /// Delete a user
    Delete { name: String },
    /// Print the roles of a user
    Get {
        name: String,
        /// Print their permissions, too
        #[arg(long)]
        detail: bool,
    },
    /// Print all users
    List,
    /// Change the password of a user
    Passwd {
        name: String,
        #[command(flatten)]
        input: PasswordInput,
    },
    /// Give a user a role
    GrantRole { name: String, role: String },
    /// Take a role from a user
    RevokeRole { name: String, role: String },
}

#[derive(Args)]
pub(crate) struct Add {
    /// Name, or name:password
    name: String,
    /// Password of the new user
    #[arg(long)]
    new_user_password: Option<String>,
    /// Create a user that only a certificate can name
    #[arg(long)]
    no_password: bool,
    #[command(flatten)]
    input: PasswordInput,
}

#[derive(Args)]
pub(crate) struct PasswordInput {
    /// If false, the password is the first word of the standard input
    #[arg(long, default_value = "true")]
    interactive: bool,
}

impl Auth {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        match self {
            Auth::Enable => {
                enable(&mut client)?;
                print_line("Authentication Enabled")
            }
            Auth::Disable => {
                client.call(&pb::AuthDisableRequest {})?;
                print_line("Authentication Disabled")
            }
            Auth::Status => {
                let response = client.call(&pb::AuthStatusRequest {})?;
                out.show(
                    &response,
                    format!(
                        "Authentication Status: {}\nAuthRevision: {}\n",
                        response.enabled, response.auth_revision
                    ),
                )
            }
        }
    }
}

impl User {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        match self {
            User::Add(add) => {
                let request = add.request()?;
                out.show(
                    &client.call(&request)?,
                    format!("User {} created\n", request.name),
                )
            }
            User::Delete { name } => {
                let text = format!("User {name} deleted\n");
                out.show(&client.call(&pb::AuthUserDeleteRequest { name })?, text)
            }
            User::Get { name, detail } => show_user(&mut client, &name, detail, out),
            User::List => {
                let response = client.call(&pb::AuthUserListRequest {})?;
                out.show(&response, name_lines(&response.users))
            }
            User::Passwd { name, input } => {
                let request = pb::AuthUserChangePasswordRequest {
                    password: input.read(&name)?,
                    name,
                    ..Default::default()
                };
                out.show(&client.call(&request)?, "Password updated\n")
            }
            User::GrantRole { name, role } => {
                let text = format!("Role {role} is granted to user {name}\n");
                out.show(
                    &client.call(&pb::AuthUserGrantRoleRequest { user: name, role })?,
                    text,
                )
            }
            User::RevokeRole { name, role } => {
                let text = format!("Role {role} is revoked from user {name}\n");
                out.show(
                    &client.call(&pb::AuthUserRevokeRoleRequest { name, role })?,
                    text,
                )
            }
        }
    }
}

impl Add {
    fn request(self) -> Outcome<pb::AuthUserAddRequest> {
        let whole = self.name.as_str();
        let (name, password) = match (self.new_user_password, whole.split_once(':')) {
            _ if self.no_password => (whole, String::new()),
            (Some(password), _) if !password.is_empty() => (whole, password),
            (_, Some(("", _))) => return Err(Failure::arguments("the name of the user is empty")),
            (_, Some((name, password))) => (name, password.to_owned()),
            (_, None) => (whole, self.input.read(whole)?),
        };
        Ok(pb::AuthUserAddRequest {
            name: name.to_owned(),
            password,
            options: Some(UserAddOptions {
                no_password: self.no_password,
            }),
            ..Default::default()
        })
    }
}

impl PasswordInput {
    fn read(&self, user: &str) -> Outcome<String> {
        if !self.interactive {
            return Ok(read_password_line()?.split_whitespace().take(1).collect());
        }
        let password = ask_password(&format!("Password of {user}: "))?;
        if password.is_empty() {
            return Err(Failure::arguments("the password is empty"));
        }
        if password != ask_password(&format!("Type password of {user} again for confirmation: "))? {
            return Err(Failure::arguments("the two passwords differ"));
        }
        Ok(password)
    }
}

fn enable(client: &mut Client) -> Result<pb::AuthEnableResponse, CallError> {
    match client.call(&pb::AuthEnableRequest {}) {
        Err(failure) if failure.is(AuthError::NoRootRole) => {
            client.call(&pb::AuthRoleAddRequest { name: ROOT.into() })?;
            client.call(&pb::AuthUserGrantRoleRequest {
                user: ROOT.into(),
                role: ROOT.into(),
            })?;
            client.call(&pb::AuthEnableRequest {})
        }
        response => response,
    }
}

fn show_user(client: &mut Client, name: &str, has_detail: bool, out: Printer) -> Outcome {
    let response = client.call(&pb::AuthUserGetRequest { name: name.into() })?;
    if !has_detail {
        let roles: String = response
            .roles
            .iter()
            .map(|role| format!(" {}", visible(role)))
            .collect();
        return out.show(&response, format!("User: {name}\nRoles:{roles}\n"));
    }
    print_line(format!("User: {name}"))?;
    for role in &response.roles {
        print_line("")?;
        show_role(client, role, out)?;
    }
    Ok(())
}
