//! The flags that `restore` and `snapshot restore` share.

use std::path::PathBuf;

use clap::Args as ClapArgs;
use holdfast_backup::encryption::Identities;
use holdfast_restore::{Request, Users};

use crate::exit::Failure;

#[derive(Debug, ClapArgs)]
pub struct Keys {
    /// File with the private key of an encrypted backup
    #[arg(long, env = "HOLDFAST_IDENTITY", value_name = "FILE")]
    identity: Option<PathBuf>,
}

impl Keys {
    pub fn read(&self) -> Result<Identities, Failure> {
        let read = self.identity.as_deref().map(Identities::read).transpose();
        Ok(read
            .map_err(|error| Failure::usage(error.to_string()))?
            .unwrap_or_default())
    }
}

#[derive(Debug, ClapArgs)]
pub struct Options {
    /// Only print the plan
    #[arg(long)]
    pub dry_run: bool,
    /// Restore under this name, and keep the existing keyspace
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Replace the existing data of the keyspace, once the backup is loaded. That data is kept for a day
    #[arg(long)]
    replace: bool,
    /// Delete the replaced data at once
    #[arg(long)]
    no_undo: bool,
    /// Let clients renew the restored leases [default: keep-alives fail, and the leases expire]. With --undelete: also write
    /// keys under leases that still live
    #[arg(long)]
    keep_leases: bool,
    /// Continue N revisions above the backup [default: above every revision that a client can have seen]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    revision_bump: Option<i64>,
    /// Reset those settings of a keyspace that the nodes cannot satisfy, such as a home zone that is gone. A limit on its
    /// zones stays
    #[arg(long)]
    default_settings: bool,
    /// Lift the limit on the zones of a keyspace, if it cannot be restored within them
    #[arg(long)]
    lift_zones: bool,
    #[command(flatten)]
    users: UserFlags,
    /// Let users that exist gain the roles and permissions that they have in the backup
    #[arg(long)]
    grant_existing: bool,
}

#[derive(Clone, Copy, Debug, ClapArgs)]
#[group(multiple = false)]
struct UserFlags {
    /// Also add the users and roles of the backup, and enable authentication if it was enabled [default when a
    /// snapshot or all keyspaces of an archive are restored into a new cluster]
    #[arg(long)]
    users: bool,
    /// Like --users, but restore no keyspace
    #[arg(long)]
    users_only: bool,
    /// Do not restore the users and roles of the backup, even if that leaves protected keys open
    #[arg(long)]
    no_users: bool,
}

impl Options {
    pub fn request(&self) -> Request {
        let users = match self.users {
            UserFlags { users: true, .. } => Users::Also,
            UserFlags {
                users_only: true, ..
            } => Users::Only,
            UserFlags { no_users: true, .. } => Users::No,
            _ => Users::IfNew,
        };
        Request {
            name: self.name.clone(),
            replace: self.replace,
            no_undo: self.no_undo,
            keep_leases: self.keep_leases,
            revision_bump: self.revision_bump.unwrap_or(0),
            default_settings: self.default_settings,
            lift_zones: self.lift_zones,
            users,
            grant_existing: self.grant_existing,
            ..Request::default()
        }
    }
}
