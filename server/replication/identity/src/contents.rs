//! Finds out which cluster owns the data in a directory, even if the directory is too damaged to open.
//!
//! Existing data is set aside only for the cluster that owns it. The cluster checks this evidence first.

use std::{fs, path::Path};

use super::{
    FORMAT, IDENTITY, Identity, LOG, LogOwner, holds_files, read_json, set_aside::is_in_use,
};

/// The owner of the data in a data directory, as far as its files show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// The directory has no log and no state.
    Nothing,
    /// The directory has data of the cluster with this id.
    OfCluster(u64),
    /// The identity file is missing, damaged, or does not match the log. The log was written by this incarnation.
    OfIncarnation(u64),
    /// The directory has data, but no file identifies its owner.
    Unknown,
}

impl Contents {
    /// Determines the owner from `identity.json` and the log's `owner.json`. Changes nothing.
    pub fn read(dir: &Path) -> Self {
        let mut state = fs::read_dir(dir.join("state"))
            .into_iter()
            .flatten()
            .flatten();
        let has_state = state.any(|entry| is_in_use(&entry.file_name().to_string_lossy()));
        if !has_state && !holds_files(&dir.join(LOG)) {
            return Self::Nothing;
        }
        let identity = read_json::<Identity>(&dir.join(IDENTITY), FORMAT);
        let identity = identity.ok().flatten();
        let owner = LogOwner::read(&dir.join(LOG)).ok().flatten();
        let owner = owner.map(|owner| owner.incarnation);
        match (identity, owner) {
            (Some(identity), owner) if owner.is_none_or(|it| it == identity.incarnation) => {
                match identity.cluster_id() {
                    0 => Self::Unknown,
                    id => Self::OfCluster(id),
                }
            }
            (_, Some(owner)) => Self::OfIncarnation(owner),
            (_, None) => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DataDir;

    #[test]
    fn data_is_traced_to_its_cluster_or_to_the_owner_of_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, read) = (dir.path(), || Contents::read(dir.path()));
        let data = DataDir::open(dir, "c", 7, 1).unwrap();
        fs::create_dir_all(dir.join("state/lost+found")).unwrap();
        fs::create_dir_all(dir.join("log/set-aside")).unwrap();
        assert_eq!(read(), Contents::Nothing);

        data.begin_boot(100).unwrap();
        data.set_took_part().unwrap();
        assert_eq!(read(), Contents::OfCluster(7));

        let of_log = Contents::OfIncarnation(data.identity().incarnation);
        Identity::new("c", 7, 1).write(dir).unwrap();
        assert_eq!(read(), of_log, "the log was mounted under a new identity");
        fs::write(dir.join(IDENTITY), "{").unwrap();
        assert_eq!(read(), of_log);
        fs::write(dir.join("log/owner.json"), "{").unwrap();
        assert_eq!(read(), Contents::Unknown);
    }
}
