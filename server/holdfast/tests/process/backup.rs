//! Backups and restores of real nodes, through `holdfastctl`.

mod archive;
mod encrypted;
mod files;
mod health;
mod needs_etcd;
mod needs_s3;
mod old_formats;
mod restores;
mod speed;
mod tool;
mod users;
