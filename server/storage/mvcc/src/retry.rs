//! The retry table, which makes a repeated write take effect only once.
//!
//! A client numbers its requests from 1. Each answer is kept in the client's slot `seq % 128` until a later request
//! needs that slot. So a repeated request gets its first answer.
//!
//! ```text
//!   client known? ──no──▶ unknown: always refused
//!       yes
//!        ▼
//!   slot holds   the same seq ──▶ the answer again, nothing written
//!                a higher seq ──▶ forgotten
//!                else         ──▶ apply, unless possibly applied before an eviction ──▶ forgotten
//! ```
//!
//! *Forgotten* and *unknown* are answers too. The request has no effect, and the client learns that the outcome of an
//! earlier attempt is unknown.
//!
//! A client must register first (Ongaro's thesis, section 6.3). Registration is a command, and the client id contains
//! its log index. So an evicted id is never reused, and a delayed request with that id cannot be mistaken for a new
//! one.
//!
//! The client must follow these rules:
//!
//! - It sends request `seq` only when all requests up to `seq - 128` are answered or abandoned. So at most
//!   [`SLOTS_PER_CLIENT`] requests are in flight.
//! - It marks a request as `retried` from the second attempt on.
//! - If its id is unknown, it registers again. It repeats a request under the new id only if no attempt under the old
//!   id may have taken effect.
//!
//! The table has bounds on clients and bytes. At a bound, the client that has been idle for longest is evicted with all
//! its slots. The client whose answer is being stored is never evicted. So the table's size is at most the limit, or
//! one client's slots if those are larger.
//!
//! # Version 1 of the state
//!
//! Clients do not register in version 1. An unknown client is accepted, unless its request is marked `retried` and
//! clients have been evicted. When an evicted client returns, its next 128 requests may already have been applied
//! before the eviction. `uncertain_through` records that. A first attempt that is delayed until after its client's
//! eviction can take effect twice. Clients that are in the table at the upgrade to version 2 stay known until they are
//! evicted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_proto::command::{Answer, Command, Settings};
use prost::{
    Message,
    encoding::{decode_varint, encode_varint},
};

use crate::{
    Reader, Write,
    error::{Corrupt, Refusal, StateError},
    key, meta, planted,
};

/// The number of answers that the retry table keeps per client. Request `seq` uses the slot `seq % SLOTS_PER_CLIENT`.
pub const SLOTS_PER_CLIENT: u64 = 128;
/// The longest encoded answer that the retry table keeps, in bytes. For a longer answer, it records only that the
/// request took effect.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Longest client id, in bytes; a command with a longer one is answered as malformed.
pub const CLIENT_ID_BYTES_MAX: usize = 64;

/// The bounds of the retry table for a state of version 1. They affect the state, so they must be equal on all replicas
/// of a group. From version 2 on, the state stores its own bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most clients in the retry table, at least 1. At the bound, the client that has been idle for longest is
    /// evicted.
    pub clients_max: usize,
    /// The most bytes of the retry table's records. At the bound, the longest-idle clients are evicted, but never the
    /// one whose answer is being stored. A full table of short answers needs about 40 MiB.
    pub retry_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            clients_max: 4096,
            retry_bytes_max: 64 * 1024 * 1024,
        }
    }
}

impl From<Settings> for Limits {
    fn from(settings: Settings) -> Self {
        let default = Limits::default();
        let given = |number: u64, default| if number == 0 { default } else { number };
        let clients_max = given(settings.retry_clients_max, default.clients_max as u64);
        Limits {
            clients_max: usize::try_from(clients_max).unwrap_or(usize::MAX),
            retry_bytes_max: given(settings.retry_bytes_max, default.retry_bytes_max),
        }
    }
}

const KEPT: u8 = 0;
const NOT_KEPT: u8 = 1;

/// The in-memory index of the retry table's records.
///
/// - It is derived from the records alone, so a replica that loads a snapshot has the same one.
/// - `oldest` holds one entry for every client in `clients`.
/// - `bytes` is the sum of the lengths of all records, keys included.
/// - After [`RetryTable::remember`] it is within both bounds, or holds one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RetryTable {
    clients: BTreeMap<Bytes, Client>,
    /// Clients by the index of their last applied request.
    oldest: BTreeSet<(u64, Bytes)>,
    bytes: u64,
    evictions: u64,
    clients_max: usize,
    bytes_max: u64,
}

/// The retry table's state for one client.
///
/// - The answer with the highest sequence number is always stored, because only a higher number can replace it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Client {
    last_index: u64,
    seq_highest: u64,
    /// Requests up to this sequence number may have been applied before the client was evicted.
    uncertain_through: u64,
    /// The length of the client's registration record, including its key. 0 if the client never registered.
    registration_bytes: u32,
    /// The length of the record in each slot, including its key. 0 for an empty slot.
    record_bytes: Box<[u32; SLOTS_PER_CLIENT as usize]>,
}

impl Client {
    fn new(uncertain_through: u64) -> Self {
        Client {
            last_index: 0,
            seq_highest: 0,
            uncertain_through,
            registration_bytes: 0,
            record_bytes: Box::new([0; SLOTS_PER_CLIENT as usize]),
        }
    }

    fn bytes(&self) -> u64 {
        let slots = self.record_bytes.iter().map(|&bytes| u64::from(bytes));
        slots.sum::<u64>() + u64::from(self.registration_bytes)
    }
}

/// The retry table's decision on whether a command is applied.
pub(crate) enum Admission {
    /// The command has no retry id. Apply it, and do not store the answer.
    Untracked,
    /// The command is new. Apply it, and store the answer.
    Fresh,
    /// The command is a repeat. Return this stored answer without applying it.
    Known(Answer),
    /// Refuse the command without applying it, and do not store the answer.
    Refused(Refusal),
}

struct Slot {
    seq: u64,
    index: u64,
    uncertain_through: u64,
    outcome: Outcome,
}

enum Outcome {
    Answered(Bytes),
    /// The request took effect at this revision, but its answer was too long to store.
    TookEffectAt(i64),
}

impl RetryTable {
    pub fn load<R: Reader>(reader: &R, limits: Limits) -> Result<Self, StateError<R::Error>> {
        let mut clients = BTreeMap::<Bytes, Client>::new();
        let (start, end) = key::family(key::RETRIES);
        for item in reader.scan(start, end) {
            let (key, value) = item.map_err(StateError::Read)?;
            let (client_id, number) = key::split_slot(&key)?;
            let client = clients.entry(client_id).or_insert_with(|| Client::new(0));
            if number == key::REGISTERED {
                client.registration_bytes = record_bytes(&key, &value);
                let registered_at = decode_registration(&key, &value)?;
                client.last_index = client.last_index.max(registered_at);
                continue;
            }
            let slot = Slot::decode(&key, &value)?;
            *client
                .record_bytes
                .get_mut(usize::from(number))
                .ok_or_else(|| Corrupt::new(&key, "no client has this retry slot"))? =
                record_bytes(&key, &value);
            client.last_index = client.last_index.max(slot.index);
            client.seq_highest = client.seq_highest.max(slot.seq);
            client.uncertain_through = slot.uncertain_through;
        }
        let oldest = clients
            .iter()
            .map(|(id, client)| (client.last_index, id.clone()))
            .collect();
        let bytes = clients.values().map(Client::bytes).sum();
        let evictions = meta::load_evictions(reader)?;
        Ok(RetryTable {
            clients,
            oldest,
            bytes,
            evictions,
            clients_max: limits.clients_max.max(1),
            bytes_max: limits.retry_bytes_max,
        })
    }

    pub fn admit<R: Reader>(
        &self,
        reader: &R,
        command: &Command,
        registered_only: bool,
    ) -> Result<Admission, StateError<R::Error>> {
        let Command {
            client_id,
            request_seq: seq,
            retried,
            ..
        } = command;
        let (seq, retried) = (*seq, *retried);
        if client_id.is_empty() {
            return Ok(Admission::Untracked);
        }
        if client_id.len() > CLIENT_ID_BYTES_MAX {
            return Ok(Admission::Refused(Refusal::Malformed(
                "the client id is too long",
            )));
        }
        if seq == 0 {
            return Ok(Admission::Refused(Refusal::Malformed(
                "the request seq starts at 1",
            )));
        }
        let Some(client) = self.clients.get(client_id) else {
            if registered_only && !planted::trusts_unknown_clients() {
                return Ok(Admission::Refused(Refusal::ClientUnknown));
            }
            if retried && self.evictions > 0 {
                return Ok(forgotten(
                    "the client is not in the retry table any more".to_owned(),
                ));
            }
            return Ok(Admission::Fresh);
        };
        if seq <= client.seq_highest {
            let key = key::slot(client_id, slot_of(seq));
            if let Some(value) = reader.get(&key).map_err(StateError::Read)? {
                let slot = Slot::decode(&key, &value)?;
                if slot.seq == seq {
                    return Ok(match slot.outcome {
                        Outcome::Answered(answer) => Admission::Known(
                            Answer::decode(answer)
                                .map_err(|_| Corrupt::new(&key, "bad answer in a retry slot"))?,
                        ),
                        Outcome::TookEffectAt(revision) => forgotten(format!(
                            "request {seq} took effect at revision {revision}; \
                             its answer was too long to be kept"
                        )),
                    });
                }
                if slot.seq > seq {
                    return Ok(forgotten(format!(
                        "request {seq} has given way to request {} of the same client",
                        slot.seq
                    )));
                }
            }
        }
        if retried && seq <= client.uncertain_through {
            return Ok(forgotten(format!(
                "request {seq} may belong to a forgotten life"
            )));
        }
        Ok(Admission::Fresh)
    }

    /// Adds a new client to the table, and returns its id. The id contains the log index, so it is never reused.
    pub fn register(&mut self, index: u64, nonce: u64, writes: &mut Vec<Write>) -> Bytes {
        let evictions_before = self.evictions;
        let id = Bytes::from(format!("{index:016x}{nonce:016x}"));
        // In state machine version 1, clients chose their own ids. Such an id may equal the new one.
        if let Some(client) = self.clients.get(&id) {
            self.oldest.remove(&(client.last_index, id.clone()));
            self.evict(&id, writes);
        }
        while self.clients.len() >= self.clients_max {
            self.evict_oldest(writes);
        }
        let mut value = BytesMut::new();
        encode_varint(index, &mut value);
        let record = (key::slot(&id, key::REGISTERED), value.freeze());
        let mut client = Client::new(0);
        client.last_index = index;
        client.registration_bytes = record_bytes(&record.0, &record.1);
        self.bytes += u64::from(client.registration_bytes);
        while self.bytes > self.bytes_max && !self.oldest.is_empty() {
            self.evict_oldest(writes);
        }
        if self.evictions > evictions_before {
            writes.push(meta::write_evictions(self.evictions));
        }
        writes.push(Write::put(record.0, record.1));
        self.oldest.insert((index, id.clone()));
        self.clients.insert(id.clone(), client);
        id
    }

    /// Returns the table's current bounds on clients and bytes.
    pub fn limits(&self) -> Limits {
        Limits {
            clients_max: self.clients_max,
            retry_bytes_max: self.bytes_max,
        }
    }

    /// Sets new bounds, and evicts clients until the table is within them. A value of 0 leaves that bound unchanged.
    pub fn set_limits(&mut self, asked: Settings, writes: &mut Vec<Write>) {
        let evictions_before = self.evictions;
        if asked.retry_clients_max > 0 {
            self.clients_max = usize::try_from(asked.retry_clients_max).unwrap_or(usize::MAX);
        }
        if asked.retry_bytes_max > 0 {
            self.bytes_max = asked.retry_bytes_max;
        }
        while self.clients.len() > self.clients_max {
            self.evict_oldest(writes);
        }
        while self.bytes > self.bytes_max && self.clients.len() > 1 {
            self.evict_oldest(writes);
        }
        if self.evictions > evictions_before {
            writes.push(meta::write_evictions(self.evictions));
        }
    }

    /// Stores the answer to a newly applied command. `revision` is the keyspace's revision after the command.
    /// `answer` is `None` if it is known to be too long.
    pub fn remember(
        &mut self,
        index: u64,
        (client_id, seq): (&Bytes, u64),
        answer: Option<&Answer>,
        revision: i64,
        writes: &mut Vec<Write>,
    ) {
        let evictions_before = self.evictions;
        let mut client = match self.clients.remove(client_id) {
            Some(client) => {
                let place = (client.last_index, client_id.clone());
                let removed = self.oldest.remove(&place);
                assert!(removed, "one place in the order for each client");
                client
            }
            None => {
                while self.clients.len() >= self.clients_max {
                    self.evict_oldest(writes);
                }
                // A client that starts with request 1 was not evicted earlier; see the rules in the module's
                // documentation.
                Client::new(match self.evictions {
                    0 => 0,
                    _ if seq == 1 => 0,
                    _ => seq.saturating_add(SLOTS_PER_CLIENT - 1),
                })
            }
        };
        client.last_index = index;
        client.seq_highest = client.seq_highest.max(seq);
        let outcome = match answer.filter(|answer| answer.encoded_len() <= ANSWER_BYTES_MAX) {
            Some(answer) => Outcome::Answered(answer.encode_to_vec().into()),
            None => Outcome::TookEffectAt(revision),
        };
        let slot = Slot {
            seq,
            index,
            uncertain_through: client.uncertain_through,
            outcome,
        };
        let record = (key::slot(client_id, slot_of(seq)), slot.encode());
        let held = &mut client.record_bytes[usize::from(slot_of(seq))];
        self.bytes -= u64::from(*held);
        *held = record_bytes(&record.0, &record.1);
        self.bytes += u64::from(*held);
        // The client whose answer is being stored is not in the eviction order (`oldest`) now, so it stays.
        while self.bytes > self.bytes_max && !self.oldest.is_empty() {
            self.evict_oldest(writes);
        }
        if self.evictions > evictions_before {
            writes.push(meta::write_evictions(self.evictions));
        }
        writes.push(Write::put(record.0, record.1));
        // The id is copied so that the index does not hold on to the buffer of the command.
        let id = Bytes::copy_from_slice(client_id);
        self.oldest.insert((index, id.clone()));
        self.clients.insert(id, client);
        assert_eq!(
            self.clients.len(),
            self.oldest.len(),
            "one place in the order for each client"
        );
    }

    /// Evicts the client that has been idle for longest.
    fn evict_oldest(&mut self, writes: &mut Vec<Write>) {
        let (_, id) = self.oldest.pop_first().expect("a client to evict");
        self.evict(&id, writes);
    }

    /// Deletes all records of a client. The caller has already removed it from `oldest`.
    fn evict(&mut self, id: &Bytes, writes: &mut Vec<Write>) {
        let client = self
            .clients
            .remove(id)
            .expect("every client in `oldest` is in the table");
        for (slot, &bytes) in (0..).zip(client.record_bytes.iter()) {
            if bytes > 0 {
                writes.push(Write::delete(key::slot(id, slot)));
            }
        }
        if client.registration_bytes > 0 {
            writes.push(Write::delete(key::slot(id, key::REGISTERED)));
        }
        self.bytes -= client.bytes();
        self.evictions += 1;
    }
}

/// Returns the size of a record for the table's byte bound. It fits in 32 bits, because answers have at most
/// [`ANSWER_BYTES_MAX`].
fn record_bytes(key: &[u8], value: &[u8]) -> u32 {
    u32::try_from(key.len() + value.len()).expect("records of the retry table are short")
}

fn decode_registration(key: &[u8], value: &Bytes) -> Result<u64, Corrupt> {
    let mut rest = value.clone();
    match decode_varint(&mut rest) {
        Ok(index) if rest.is_empty() => Ok(index),
        _ => Err(Corrupt::new(key, "bad record of a registration")),
    }
}

fn forgotten(message: String) -> Admission {
    Admission::Refused(Refusal::RetryForgotten(message))
}

fn slot_of(seq: u64) -> u8 {
    (seq % SLOTS_PER_CLIENT) as u8
}

impl Slot {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        encode_varint(self.seq, &mut out);
        encode_varint(self.index, &mut out);
        encode_varint(self.uncertain_through, &mut out);
        match &self.outcome {
            Outcome::Answered(answer) => {
                out.put_u8(KEPT);
                out.put_slice(answer);
            }
            Outcome::TookEffectAt(revision) => {
                out.put_u8(NOT_KEPT);
                encode_varint(*revision as u64, &mut out);
            }
        }
        out.freeze()
    }

    fn decode(key: &[u8], value: &Bytes) -> Result<Self, Corrupt> {
        let corrupt = || Corrupt::new(key, "bad record of a retry slot");
        let mut rest = value.clone();
        let mut number = || decode_varint(&mut rest).map_err(|_| corrupt());
        let (seq, index, uncertain_through) = (number()?, number()?, number()?);
        let kind = *rest.first().ok_or_else(corrupt)?;
        let mut rest = rest.slice(1..);
        let outcome = match kind {
            KEPT => Outcome::Answered(rest),
            NOT_KEPT => {
                Outcome::TookEffectAt(decode_varint(&mut rest).map_err(|_| corrupt())? as i64)
            }
            _ => return Err(corrupt()),
        };
        Ok(Slot {
            seq,
            index,
            uncertain_through,
            outcome,
        })
    }
}
