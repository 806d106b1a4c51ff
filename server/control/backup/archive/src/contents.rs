//! Counts and checks the records of one keyspace in a backup.

use holdfast_proto::{
    mvccpb::KeyValue,
    v1::{BackupHeader, BackupRecords},
};
use prost::Message;

use crate::Error;

/// A summary of one keyspace in a backup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    /// The keyspace's name, settings, revision and backup time.
    pub header: BackupHeader,
    /// The number of keys in the backup.
    pub keys: u64,
    /// The number of leases in the backup.
    pub leases: u64,
    /// The size of all keys and values.
    pub bytes: u64,
    /// The size of the largest key with its value.
    pub record_bytes_max: u64,
    /// The size of the values after compression. A replica takes at least this much space.
    pub stored_bytes_min: u64,
}

impl Contents {
    /// Counts records. Refuses any record that the state machine would refuse in the middle of a restore.
    pub(crate) fn add(
        &mut self,
        records: BackupRecords,
        previous: &mut KeyValue,
    ) -> Result<(), Error> {
        if records.leases.iter().any(|lease| lease.id == 0) {
            return Err(Error::damaged("a lease has the id 0"));
        }
        self.leases += records.leases.len() as u64;
        let values = Vec::from_iter(records.keys.iter().map(|kv| &kv.value[..])).concat();
        self.stored_bytes_min += lz4_flex::block::compress(&values).len() as u64;
        for kv in records.keys {
            let is_possible = kv.key > previous.key
                && (2..=kv.mod_revision).contains(&kv.create_revision)
                && kv.mod_revision <= self.header.revision
                && (1..=self.header.revision).contains(&kv.version);
            if !is_possible {
                let key = kv.key[..kv.key.len().min(100)].escape_ascii();
                return Err(Error::damaged(format!(
                    "the key \"{key}\" is out of order or has impossible revisions"
                )));
            }
            self.keys += 1;
            self.bytes += (kv.key.len() + kv.value.len()) as u64;
            self.record_bytes_max = self.record_bytes_max.max(kv.encoded_len() as u64);
            *previous = kv;
        }
        Ok(())
    }
}
