//! Backups and restores of real nodes, through `holdfastctl`.

mod archive;
mod cut_off;
mod encrypted;
mod files;
mod first_restore;
mod harm;
mod health;
mod interrupted;
mod locks;
mod manifests;
mod needs_etcd;
mod needs_s3;
mod old_formats;
mod old_operations;
mod other_store;
mod overrides;
mod plans;
mod restores;
mod saving;
mod speed;
mod store;
mod tokens;
pub mod tool;
mod users;
