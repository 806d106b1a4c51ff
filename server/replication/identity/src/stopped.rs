//! Verifies the identity files of a stopped node. Only a recovery changes them.

use std::{
    collections::BTreeMap,
    fs::{File, TryLockError},
    io,
    path::Path,
};

use holdfast_proto::v1::Roster;

use super::{
    FORMAT, IDENTITY, Identity, IdentityError, LOCK, LOG, LogOwner, PEERS, log_owner, peers,
    read_json, write_json,
};

/// Locks the directory and reads its identity. A copy of a directory may lack the lock file.
pub fn open(path: &Path) -> Result<(Option<File>, Identity), IdentityError> {
    let lock = File::open(path.join(LOCK)).ok();
    if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
        return Err(IdentityError::Running { path: path.into() });
    }
    peers::read(&path.join(PEERS))?;
    Ok((lock, identity(path)?))
}

/// Fails unless the log matches the node's identity. `stored` is the id in the log's segments, or `None` without a log.
pub fn check_log(path: &Path, stored: Option<u64>) -> Result<(), IdentityError> {
    let dir = path.join(LOG);
    let mismatch = log_owner::mismatch(&identity(path)?, &dir, stored, LogOwner::read(&dir)?);
    mismatch.map_or(Ok(()), |why| Err(IdentityError::Damaged { path: dir, why }))
}

fn identity(path: &Path) -> Result<Identity, IdentityError> {
    let path = path.join(IDENTITY);
    let why = "the file is missing, so this is not the data directory of a node";
    let source = io::Error::new(io::ErrorKind::NotFound, why);
    read_json(&path, FORMAT)?.ok_or(IdentityError::Io { path, source })
}

/// Makes the node a member of a recovered cluster, in which no peer has acknowledged anything yet.
pub fn refound(
    path: &Path,
    founding_id: u64,
    former_founding_ids: &[u64],
    roster: &Roster,
) -> Result<(), IdentityError> {
    write_json(path, PEERS, &BTreeMap::<u64, u64>::new())?;
    let old = identity(path)?;
    let mut identity = Identity {
        founding_id,
        former_founding_ids: former_founding_ids.to_vec(),
        first_id: roster
            .member(old.node_id)
            .map_or(old.node_id, |member| member.first_id),
        roster: Some(roster.clone()),
        inherited_boots: BTreeMap::new(),
        ..old
    };
    identity.write(path)
}
