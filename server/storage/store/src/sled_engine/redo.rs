//! The redo file of older programs, which have no journal. They sync each batch to it before they change sled.
//!
//! Each batch overwrites the file. The header is written last, so a crash can leave it with the body of the next batch.
//!
//! ```text
//!   0   magic "HFREDO01"
//!   8   number of the batch        u64 le
//!   16  bytes of the body          u64 le
//!   24  crc32c of the body         u32 le
//!   28  crc32c of bytes 0..28      u32 le
//!   32  body: the changes
//! ```
//!
//! sled stores the numbers of the last batch that was begun, and of the last that was done.

#[cfg(test)]
mod fuzz;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::changes;
use crate::engine::{Batch, Change};

const MAGIC: &[u8; 8] = b"HFREDO01";
const HEADER_BYTES: usize = 32;

/// The contents of a redo file. The default stands for a file without a valid header.
#[derive(Debug, Default)]
pub(super) struct Redo {
    pub(super) number: u64,
    /// `None` if the body is incomplete or damaged.
    batch: Option<Batch>,
}

impl Redo {
    pub(super) fn encode(number: u64, batch: &[Change]) -> Vec<u8> {
        let mut body = Vec::new();
        for change in batch {
            changes::encode(change, &mut body);
        }
        let mut out = MAGIC.to_vec();
        out.put_u64_le(number);
        out.put_u64_le(body.len() as u64);
        out.put_u32_le(crc32c::crc32c(&body));
        out.put_u32_le(crc32c::crc32c(&out));
        out.put_slice(&body);
        out
    }

    pub(super) fn decode(contents: &Bytes) -> Option<Self> {
        let (header, rest) = contents.split_at_checked(HEADER_BYTES)?;
        let mut fields = header.strip_prefix(MAGIC)?;
        let number = fields.get_u64_le();
        let body_bytes = usize::try_from(fields.get_u64_le()).ok()?;
        let body_crc = fields.get_u32_le();
        if fields.get_u32_le() != crc32c::crc32c(&header[..HEADER_BYTES - 4]) {
            return None;
        }
        let body = rest.get(..body_bytes);
        let body = body.filter(|body| crc32c::crc32c(body) == body_crc);
        let batch = body.and_then(|body| changes::decode(contents.slice_ref(body)));
        Some(Redo { number, batch })
    }

    /// Returns the changes that a sled database with these counters may lack, or the reason why it is damaged.
    pub(super) fn unfinished(self, begun: u64, done: u64) -> Result<Batch, String> {
        let due = done + 1;
        if begun != done && begun != due {
            return Err(format!(
                "batch {begun} was started, but the last completed batch is {done}"
            ));
        }
        // A batch enters the redo file only after the previous one is durable. sled truncates its log where it cannot
        // read, and would present an old state as the latest.
        if self.number > due {
            let durable = self.number - 1;
            return Err(format!("ends at batch {done}, but {durable} was durable"));
        }
        match self.batch {
            Some(batch) if self.number == due => Ok(batch),
            // The next batch was never written to the redo file, or the crash interrupted that write.
            _ if begun == done => Ok(Batch::new()),
            _ => Err(format!(
                "batch {due} was started, but the redo file does not hold all of it"
            )),
        }
    }
}
