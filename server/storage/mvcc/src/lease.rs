//! Leases: their records, and the commands that grant them and record their remaining time.
//!
//! The state holds no deadlines. The leader keeps the time and proposes the end of a lease.
//! [`crate::attachment`] finds the keys of a lease.

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_proto::{command::LeaseCheckpoint, etcdserverpb::LeaseGrantRequest};
use prost::encoding::{decode_varint, encode_varint};

use crate::{
    Corrupt, Reader, StateError, Write,
    error::{Fail, Refusal},
    key,
};

/// The minimum time to live of a lease. A shorter one is raised to it, as etcd does with its default timings.
pub const LEASE_TTL_SECONDS_MIN: u64 = 2;
/// The maximum time to live of a lease. A longer one is refused, as in etcd.
pub const LEASE_TTL_SECONDS_MAX: u64 = 9_000_000_000;

/// The replicated state of a lease.
///
/// - `remaining_seconds <= ttl_seconds <= LEASE_TTL_SECONDS_MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The granted time to live.
    pub ttl_seconds: u64,
    /// Log index of the grant. It tells apart leases that had the same id at different times.
    pub granted_at: u64,
    /// Remaining time at the last checkpoint; 0 if there is no checkpoint.
    pub remaining_seconds: u64,
}

impl Lease {
    /// The special grant index (`granted_at`) that marks a restored lease as not renewable. The failed keep-alive tells
    /// its holder that the keyspace was restored.
    pub const NOT_RENEWABLE: u64 = u64::MAX;

    pub(crate) fn write(self, id: i64) -> Write {
        let mut value = BytesMut::new();
        for number in [self.ttl_seconds, self.granted_at, self.remaining_seconds] {
            encode_varint(number, &mut value);
        }
        Write::put(record_key(id), value.freeze())
    }

    pub(crate) fn decode(key: &[u8], mut value: &[u8]) -> Result<Self, Corrupt> {
        let corrupt = || Corrupt::new(key, "bad record of a lease");
        let mut number = || decode_varint(&mut value).map_err(|_| corrupt());
        let lease = Lease {
            ttl_seconds: number()?,
            granted_at: number()?,
            remaining_seconds: number()?,
        };
        let possible = lease.remaining_seconds..=LEASE_TTL_SECONDS_MAX;
        if !value.is_empty() || !possible.contains(&lease.ttl_seconds) {
            return Err(corrupt());
        }
        Ok(lease)
    }
}

pub(crate) fn record_key(id: i64) -> Bytes {
    let mut out = BytesMut::with_capacity(9);
    out.put_u8(key::LEASES);
    out.put_i64(id);
    out.freeze()
}

fn id_of(key: &[u8]) -> Option<i64> {
    let id = key.strip_prefix(&[key::LEASES])?;
    Some(i64::from_be_bytes(id.try_into().ok()?))
}

/// Returns the range of record keys that holds all leases, with an exclusive end.
pub fn leases_span() -> (&'static [u8], &'static [u8]) {
    key::family(key::LEASES)
}

/// Reads the lease with this id, if it exists.
pub fn lease<R: Reader>(reader: &R, id: i64) -> Result<Option<Lease>, StateError<R::Error>> {
    let key = record_key(id);
    let value = reader.get(&key).map_err(StateError::Read)?;
    Ok(value.map(|value| Lease::decode(&key, &value)).transpose()?)
}

/// Returns all leases, ordered by their ids as unsigned numbers. During a concurrent `apply`, the result is not a
/// consistent snapshot.
pub fn leases<R: Reader>(
    reader: &R,
) -> impl Iterator<Item = Result<(i64, Lease), StateError<R::Error>>> + '_ {
    let (start, end) = leases_span();
    reader.scan(start, end).map(|record| {
        let (key, value) = record.map_err(StateError::Read)?;
        let id = id_of(&key).ok_or_else(|| Corrupt::new(&key, "not the key of a lease"))?;
        Ok((id, Lease::decode(&key, &value)?))
    })
}

/// If a write changes a lease, returns the lease's id and new state. The state is `None` if the lease has ended.
pub fn lease_written(write: &Write) -> Option<(i64, Option<Lease>)> {
    let id = id_of(&write.key)?;
    match &write.value {
        Some(value) => Some((id, Some(Lease::decode(&write.key, value).ok()?))),
        None => Some((id, None)),
    }
}

/// Creates a lease at the log index `index`. The checks run in the same order as in etcd.
pub(crate) fn grant<R: Reader>(
    reader: &R,
    index: u64,
    request: &LeaseGrantRequest,
) -> Result<(Lease, Write), Fail<R::Error>> {
    let id = request.id;
    let ttl_seconds = u64::try_from(request.ttl).unwrap_or(0);
    if id == 0 {
        return Err(Refusal::LeaseNotFound { lease: id }.into());
    }
    if ttl_seconds > LEASE_TTL_SECONDS_MAX {
        return Err(Refusal::LeaseTtlTooLarge.into());
    }
    if lease(reader, id)?.is_some() {
        return Err(Refusal::LeaseExists { lease: id }.into());
    }
    let granted = Lease {
        ttl_seconds: ttl_seconds.max(LEASE_TTL_SECONDS_MIN),
        granted_at: index,
        remaining_seconds: 0,
    };
    Ok((granted, granted.write(id)))
}

/// Records the remaining time of leases. Leases that have ended meanwhile are skipped.
pub(crate) fn checkpoint<R: Reader>(
    reader: &R,
    request: &LeaseCheckpoint,
) -> Result<Vec<Write>, StateError<R::Error>> {
    let mut writes = Vec::new();
    for asked in &request.leases {
        if let Some(mut lease) = lease(reader, asked.id)?
            && lease.granted_at == asked.granted_at
        {
            lease.remaining_seconds = asked.remaining_seconds.min(lease.ttl_seconds);
            writes.push(lease.write(asked.id));
        }
    }
    Ok(writes)
}
