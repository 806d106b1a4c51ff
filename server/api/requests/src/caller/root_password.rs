//! Resets a lost password of `root` from a file in the data directory of any member.
//!
//! This grants no new access: the data directory already holds the cluster's secret, which can sign requests as `root`.

use std::{fs, path::Path, time::Instant};

use holdfast_access::{Change, Identity, ROOT, audit::Entry};
use holdfast_config::{AuditKind, Config};
use holdfast_settings::password_file;

use super::Access;
use crate::limits;

const FILE: &str = "new-root-password";

/// Sets the password of `root` from the reset file, if that file exists when the node starts.
pub(super) async fn reset_if_asked(access: &Access, config: &Config) {
    let path = config.node.data_dir.join(FILE);
    if !path.exists() {
        return;
    }
    match reset(access, &path).await {
        Ok(()) => tracing::warn!("root has the password from {FILE}, and that file is deleted"),
        Err(why) => tracing::error!(why, "the password from {FILE} could not be set"),
    }
}

async fn reset(access: &Access, path: &Path) -> Result<(), String> {
    let password = password_file::read(path)?;
    let hashed = access.passwords.hash(password, "").await;
    let password_hash = hashed.map_err(|why| why.to_string())?;
    let change = [Change::ResetRootPassword { password_hash }];
    let deadline = || Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
    tracing::info!("root gets the password from {FILE} once this node reaches a quorum");
    while access.policies.catch_up(deadline()).await.is_err() {
        holdfast_host::ticks::next(limits::RIGHTS_SAVED_AGAIN_AFTER).await;
    }
    // Remove the file first. Otherwise the next start would apply it again, and overwrite a newer password.
    fs::remove_file(path).map_err(|error| error.to_string())?;
    let root = Identity::of_certificate(ROOT);
    let changed = access.policies.change(&root, &change, deadline()).await;
    changed.map_err(|status| status.message().to_owned())?;
    if let Some(audit) = &access.audit {
        let mut entry = Entry::new(AuditKind::Auth, "Auth/UserChangePassword", FILE.to_owned());
        entry.about = Some(change[0].to_string());
        audit.record(&entry, "OK");
    }
    Ok(())
}
