//! Hashes all versions of a keyspace, so that replicas can be compared.

use crate::{ReadError, Reader, Revisions, range, retained};

/// Returns the CRC32C of all versions that are readable from the compact revision up to `at_revision`, and the hashed
/// revision. An `at_revision` of 0 means the current one.
///
/// Replicas with equal contents and compact revisions get the same hash, regardless of their garbage collection. The
/// call reads the whole keyspace.
pub fn hash<R: Reader>(
    reader: &R,
    revisions: Revisions,
    at_revision: i64,
) -> Result<(u32, i64), ReadError<R::Error>> {
    let at = range::resolve(at_revision, revisions.current, revisions)?;
    let mut crc = 0;
    for item in retained::versions(reader, at, revisions.compact) {
        let (key, value) = item?;
        // Record keys are self-delimiting, so only the value needs a length prefix.
        crc = crc32c::crc32c_append(crc, &key);
        crc = crc32c::crc32c_append(crc, &(value.len() as u64).to_be_bytes());
        crc = crc32c::crc32c_append(crc, &value);
    }
    Ok((crc, at))
}
