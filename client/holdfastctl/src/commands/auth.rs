//! The commands `auth`, `user` and `role`, with the arguments and the output of etcdctl.

mod default_keyspace;
mod role;

use std::io::{self, IsTerminal};

use clap::{Args as ClapArgs, Subcommand};
use holdfast_client::{Client, Password};
use serde_json::json;

use super::revocations;
use crate::{
    exit::{Code, Failure},
    output::{Format, Screen},
    password,
};

const ROOT: &str = "root";

const AUTH_EXAMPLES: &str = "Examples:
  holdfastctl user add root:secret
  holdfastctl auth enable
  holdfastctl --user root:secret auth status
  holdfastctl --user root:secret auth rotate-secret
  holdfastctl --user root:secret auth disable
  holdfastctl user delete root";

const USER_EXAMPLES: &str = "Examples:
  echo secret | holdfastctl user add ann
  holdfastctl user add orders --no-password
  holdfastctl user set-default-keyspace orders --clear
  holdfastctl user list
  holdfastctl user delete ann
  holdfastctl user delete orders";

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Enable or disable authentication, or invalidate all tokens
    #[command(subcommand, after_help = AUTH_EXAMPLES)]
    Auth(AuthCommand),
    /// Add users and give them roles
    #[command(subcommand, after_help = USER_EXAMPLES)]
    User(UserCommand),
    /// Add roles and give them permissions and rights
    #[command(subcommand, after_help = role::EXAMPLES)]
    Role(role::RoleCommand),
}

#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Require a user for every request. The user root must exist, and gets the role root
    Enable,
    /// Allow every request again
    Disable,
    /// Show whether authentication is on
    Status,
    /// Replace the secret that signs tokens. All tokens become invalid, and clients sign in again
    RotateSecret,
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user. If no password is given, prompt for it or read it from standard input
    Add {
        #[arg(value_name = "NAME[:PASSWORD]")]
        name: String,
        /// Set no password; the user signs in with a client certificate issued to this name
        #[arg(long, conflicts_with = "new_user_password")]
        no_password: bool,
        /// The password. With this option, the name may contain a colon
        #[arg(long, value_name = "PASSWORD")]
        new_user_password: Option<String>,
        /// The keyspace of this user's requests that name none
        #[arg(long, value_name = "KEYSPACE")]
        default_keyspace: Option<String>,
        #[command(flatten)]
        input: Input,
    },
    /// Delete a user
    Delete { name: String },
    /// Show the roles and the default keyspace of a user
    Get {
        name: String,
        /// Also show the permissions and rights of each role
        #[arg(long)]
        detail: bool,
    },
    /// List the users
    List,
    /// Change the password of a user. Prompts for it, or reads it from standard input
    Passwd {
        name: String,
        #[command(flatten)]
        input: Input,
    },
    /// Set the keyspace of a user's requests that name none. Restart the user's clients afterwards
    SetDefaultKeyspace {
        name: String,
        #[arg(value_name = "KEYSPACE", required_unless_present = "clear")]
        default_keyspace: Option<String>,
        /// Use the keyspace `default` again
        #[arg(long, conflicts_with = "default_keyspace")]
        clear: bool,
    },
    /// Give a role to a user
    GrantRole { name: String, role: String },
    /// Revoke a role from a user
    RevokeRole { name: String, role: String },
}

#[derive(Debug, ClapArgs)]
pub struct Input {
    /// With false, read the password from standard input even if that is a terminal
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    interactive: Option<bool>,
}

impl Input {
    fn new_password(&self, name: &str) -> Result<String, Failure> {
        if self.interactive.unwrap_or(io::stdin().is_terminal()) {
            let password = password::ask(&format!("Password of {name}: "))?;
            if password != password::ask("Type it again: ")? {
                return Err(Failure::usage("the passwords differ"));
            }
            return Ok(password);
        }
        let mut bytes = Vec::new();
        io::BufRead::read_until(&mut io::stdin().lock(), b'\n', &mut bytes)?;
        let text = holdfast_text::decode(&bytes);
        let text = text
            .exact()
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(text.lines().next().unwrap_or_default().to_owned())
    }
}

fn not_empty(password: &str) -> Result<&str, Failure> {
    let refusal = || {
        Failure::usage(
            "the password is empty; for a user with only a certificate, pass --no-password",
        )
    };
    Some(password)
        .filter(|it| !it.is_empty())
        .ok_or_else(refusal)
}

/// Escapes the control characters in a user or role name, for printing.
fn shown(name: &str) -> String {
    let escaped = |c: char| {
        if c.is_control() {
            c.escape_default().collect()
        } else {
            String::from(c)
        }
    };
    name.chars().map(escaped).collect()
}

fn done(screen: &mut Screen, text: String) -> Result<(), Failure> {
    match screen.format {
        Format::Json => screen.json(&json!({})),
        _ => screen.line(shown(&text)),
    }
}

fn list(screen: &mut Screen, field: &str, names: &[String]) -> Result<(), Failure> {
    match screen.format {
        Format::Json => screen.json(&json!({ field: names })),
        _ => names.iter().try_for_each(|name| screen.line(shown(name))),
    }
}

impl AccessCommand {
    pub async fn run(self, client: &Client, screen: &mut Screen) -> Result<Code, Failure> {
        let may_revoke = self.may_revoke();
        match self {
            Self::Auth(command) => auth(client, command, screen).await?,
            Self::User(command) => user(client, command, screen).await?,
            Self::Role(command) => role::run(client, command, screen).await?,
        }
        if may_revoke {
            revocations::report(client).await;
        }
        Ok(Code::Ok)
    }

    /// `auth enable` is left out, because its caller has no user with which to ask afterwards.
    fn may_revoke(&self) -> bool {
        use role::{Access, RoleCommand as Role};
        match self {
            Self::Auth(command) => matches!(command, AuthCommand::RotateSecret),
            Self::User(command) => matches!(
                command,
                UserCommand::Delete { .. }
                    | UserCommand::Passwd { .. }
                    | UserCommand::RevokeRole { .. }
            ),
            // A grant can take access away, because it replaces a wider permission for the same keys.
            Self::Role(Role::GrantPermission { access, .. }) => {
                !matches!(access, Access::Readwrite)
            }
            Self::Role(command) => matches!(
                command,
                Role::Delete { .. } | Role::RevokePermission { .. } | Role::RevokeRight(_)
            ),
        }
    }
}

async fn auth(client: &Client, command: AuthCommand, screen: &mut Screen) -> Result<(), Failure> {
    match command {
        AuthCommand::Enable => {
            if !client
                .admin()
                .user_list()
                .await?
                .iter()
                .any(|name| name == ROOT)
            {
                let why = "the user root does not exist; add it with `holdfastctl user add root`";
                return Err(Failure::Stopped(Code::Failed, why.to_owned()));
            }
            let roles = client.admin().user_get(ROOT).await?;
            let had_role = roles.iter().any(|role| role == ROOT);
            client.admin().user_grant_role(ROOT, ROOT).await?;
            match client.admin().auth_enable().await.map_err(Failure::from) {
                Err(failure) if !had_role => {
                    return Err(failure.after("the user root has got the role root"));
                }
                enabled => enabled?,
            }
            done(screen, "Authentication Enabled".to_owned())
        }
        AuthCommand::Disable => {
            client.admin().auth_disable().await?;
            done(screen, "Authentication Disabled".to_owned())
        }
        AuthCommand::RotateSecret => {
            client.admin().auth_rotate_secret().await?;
            done(
                screen,
                "Secret rotated. All tokens are now invalid".to_owned(),
            )
        }
        AuthCommand::Status => {
            let status = client.admin().auth_status().await?;
            if screen.format == Format::Json {
                return screen.json(
                    &json!({ "enabled": status.enabled, "authRevision": status.auth_revision }),
                );
            }
            screen.line(format!("Authentication Status: {}", status.enabled))?;
            screen.line(format!("AuthRevision: {}", status.auth_revision))
        }
    }
}

async fn user(client: &Client, command: UserCommand, screen: &mut Screen) -> Result<(), Failure> {
    match command {
        UserCommand::Add {
            name,
            no_password,
            new_user_password,
            default_keyspace,
            input,
        } => {
            let (name, password) = match (new_user_password, name.split_once(':')) {
                _ if no_password => (&*name, None),
                (Some(password), _) => (&*name, Some(password)),
                (None, Some((name, password))) => (name, Some(password.to_owned())),
                (None, None) => (&*name, Some(input.new_password(&name)?)),
            };
            let password = password.as_deref().map(not_empty).transpose()?;
            let password = password.map_or(Password::None, Password::Text);
            client.admin().user_add(name, password).await?;
            if let Some(keyspace) = &default_keyspace {
                default_keyspace::give_to_new(client, name, keyspace).await?;
            }
            done(screen, format!("User {name} created"))
        }
        UserCommand::SetDefaultKeyspace {
            name,
            default_keyspace,
            ..
        } => {
            let keyspace = default_keyspace.as_deref();
            client
                .admin()
                .user_set_default_keyspace(&name, keyspace)
                .await?;
            default_keyspace::warn_if_unusable(client, &name).await;
            done(screen, format!("User {name} updated"))
        }
        UserCommand::Delete { name } => {
            client.admin().user_delete(&name).await?;
            done(screen, format!("User {name} deleted"))
        }
        UserCommand::Get { name, detail } => {
            let roles = client.admin().user_get(&name).await?;
            let keyspace = client.admin().user_default_keyspace(&name).await?;
            if screen.format == Format::Json {
                return screen.json(&match keyspace {
                    Some(keyspace) => json!({ "roles": roles, "default_keyspace": keyspace }),
                    None => json!({ "roles": roles }),
                });
            }
            screen.line(shown(&format!("User: {name}")))?;
            if let Some(keyspace) = keyspace {
                screen.line(shown(&format!("Default keyspace: {keyspace}")))?;
            }
            if !detail {
                return screen.line(shown(format!("Roles: {}", roles.join(" ")).trim_end()));
            }
            for name in roles {
                screen.line("")?;
                role::show(client, &name, screen).await?;
            }
            Ok(())
        }
        UserCommand::List => list(screen, "users", &client.admin().user_list().await?),
        UserCommand::Passwd { name, input } => {
            let password = input.new_password(&name)?;
            client
                .admin()
                .user_change_password(&name, not_empty(&password)?)
                .await?;
            done(screen, "Password updated".to_owned())
        }
        UserCommand::GrantRole { name, role } => {
            client.admin().user_grant_role(&name, &role).await?;
            default_keyspace::warn_if_unusable(client, &name).await;
            done(screen, format!("Role {role} is granted to user {name}"))
        }
        UserCommand::RevokeRole { name, role } => {
            client.admin().user_revoke_role(&name, &role).await?;
            done(screen, format!("Role {role} is revoked from user {name}"))
        }
    }
}
