//! The spool file of an incoming snapshot. It keeps the chunks on disk until all have arrived.
//!
//! A snapshot can be large, and the connection or the process can fail. The chunks that have arrived are kept, so the
//! sender continues where it stopped. A group has one spool. A snapshot with another id restarts it.
//!
//! ```text
//!   header   magic "HFSNAP01" · id length u32 le · crc32c of both and the id u32 le · id
//!   chunk    length u32 le · crc32c u32 le of number, length and bytes · number u64 le · bytes
//!   chunk    ...numbered 0, 1, 2 without a gap
//! ```
//!
//! On resuming, the file is truncated at the first damaged or incomplete chunk. Nothing is lost, because the rest is
//! sent again. On reading back, a chunk that does not match its checksum is an error that names the file and offset.

#[cfg(test)]
mod fuzz;

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufReader, Read, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::limits;

const MAGIC: &[u8; 8] = b"HFSNAP01";
const FILE_HEADER_LEN: usize = 16;
const CHUNK_HEADER_LEN: usize = 16;

/// An error of the file that buffers an incoming snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFileError {
    /// A call to the operating system failed. After a failed sync, the snapshot must be received again from the start.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The path of the snapshot file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file differs from what was written. Remove it and fetch the snapshot again.
    #[error("{path}: damaged at offset {offset}: {reason}", path = path.display())]
    Corrupt {
        /// The path of the snapshot file.
        path: PathBuf,
        /// The byte offset at which the damaged chunk starts.
        offset: u64,
        /// A description of the damage.
        reason: String,
    },
    /// A chunk arrived out of order. Nothing was written. Send the expected chunk.
    #[error("expected chunk {expected}, but got chunk {found}")]
    OutOfOrder {
        /// The number of the next chunk that the file needs.
        expected: u64,
        /// The number of the chunk that arrived.
        found: u64,
    },
    /// A chunk or a snapshot id exceeds its size limit. Nothing was written.
    #[error("{what} of {bytes} bytes, at most {max} are allowed")]
    TooLarge {
        /// The name of the oversized item: `chunk` or `id`.
        what: &'static str,
        /// The size of the oversized item.
        bytes: usize,
        /// The size limit in bytes.
        max: usize,
    },
}

/// The file that buffers the chunks of one incoming snapshot.
///
/// - The file holds the complete chunks `0..next_seq` in order. They end at the offset `len`.
#[derive(Debug)]
pub struct SnapshotFile {
    file: File,
    path: PathBuf,
    header_len: u64,
    len: u64,
    next_seq: u64,
}

impl SnapshotFile {
    /// Opens the file at `path` for the snapshot `id`. It resumes a file with that id, and otherwise starts an empty
    /// one. [`SnapshotFile::next_seq`] returns the next expected chunk.
    pub fn open_or_resume(path: &Path, id: &str) -> Result<Self, SnapshotFileError> {
        if id.len() > limits::SNAPSHOT_ID_BYTES_MAX {
            let (what, bytes, max) = ("id", id.len(), limits::SNAPSHOT_ID_BYTES_MAX);
            return Err(SnapshotFileError::TooLarge { what, bytes, max });
        }
        let io = |source| SnapshotFileError::Io {
            path: path.to_path_buf(),
            source,
        };
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(io)?;
        let header = file_header(id);
        let header_len = header.len() as u64;
        let mut spool = SnapshotFile {
            file,
            path: path.to_path_buf(),
            header_len,
            len: header_len,
            next_seq: 0,
        };

        let mut found = Vec::with_capacity(header.len());
        (&spool.file)
            .take(header_len)
            .read_to_end(&mut found)
            .map_err(io)?;
        if found == header {
            spool.resume()?;
        } else {
            spool.file.set_len(0).map_err(io)?;
            spool.file.seek(SeekFrom::Start(0)).map_err(io)?;
            spool.file.write_all(&header).map_err(io)?;
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
            File::open(dir.unwrap_or(Path::new(".")))
                .and_then(|dir| dir.sync_all())
                .map_err(io)?;
        }
        Ok(spool)
    }

    /// Counts the intact chunks, and truncates the file after them.
    fn resume(&mut self) -> Result<(), SnapshotFileError> {
        let mut chunks = self.chunks()?;
        let damage = loop {
            match chunks.next() {
                Some(Ok(_)) => {}
                Some(Err(SnapshotFileError::Corrupt { reason, .. })) => break Some(reason),
                Some(Err(error)) => return Err(error),
                None => break None,
            }
        };
        let (len, next_seq, file_len) = (chunks.offset, chunks.seq, chunks.len);
        drop(chunks);
        (self.len, self.next_seq) = (len, next_seq);
        if let Some(reason) = damage {
            tracing::warn!(
                path = %self.path.display(),
                offset = len,
                cut_bytes = file_len - len,
                %reason,
                "truncated the incomplete end of a snapshot file; that part will be fetched again"
            );
            self.file.set_len(len).map_err(|e| self.io(e))?;
        }
        Ok(())
    }

    /// Returns the size of the file, including its header.
    pub fn bytes(&self) -> u64 {
        self.len
    }

    /// Returns the number of the next expected chunk.
    pub fn next_seq(&self) -> u64 {
        self.next_seq
    }

    /// Appends chunk `seq`, which must be the expected one. It is not durable before [`SnapshotFile::sync`].
    pub fn append(&mut self, seq: u64, bytes: &[u8]) -> Result<(), SnapshotFileError> {
        if seq != self.next_seq {
            return Err(SnapshotFileError::OutOfOrder {
                expected: self.next_seq,
                found: seq,
            });
        }
        let Some(len) = u32::try_from(bytes.len())
            .ok()
            .filter(|_| bytes.len() <= limits::SNAPSHOT_CHUNK_BYTES_MAX)
        else {
            let (what, bytes, max) = ("chunk", bytes.len(), limits::SNAPSHOT_CHUNK_BYTES_MAX);
            return Err(SnapshotFileError::TooLarge { what, bytes, max });
        };
        let mut chunk = BytesMut::with_capacity(CHUNK_HEADER_LEN + bytes.len());
        chunk.put_u32_le(len);
        chunk.put_u32_le(chunk_crc(seq, len, bytes));
        chunk.put_u64_le(seq);
        chunk.put_slice(bytes);
        // Write at the end of the last complete chunk, to overwrite the remains of a failed write.
        self.file
            .seek(SeekFrom::Start(self.len))
            .map_err(|e| self.io(e))?;
        self.file.write_all(&chunk).map_err(|e| self.io(e))?;
        self.len += chunk.len() as u64;
        self.next_seq += 1;
        Ok(())
    }

    /// Makes all appended chunks durable.
    pub fn sync(&self) -> Result<(), SnapshotFileError> {
        self.file.sync_data().map_err(|e| self.io(e))
    }

    /// Returns an iterator over all chunks that verifies their checksums. It ends after the first error.
    pub fn chunks(&self) -> Result<Chunks, SnapshotFileError> {
        let io = |source| self.io(source);
        let mut file = File::open(&self.path).map_err(io)?;
        let len = file.metadata().map_err(io)?.len();
        file.seek(SeekFrom::Start(self.header_len)).map_err(io)?;
        Ok(Chunks {
            file: BufReader::with_capacity(256 * 1024, file),
            path: self.path.clone(),
            offset: self.header_len,
            len,
            seq: 0,
            failed: false,
        })
    }

    /// Removes the file, after the snapshot is installed or abandoned.
    pub fn remove(self) -> Result<(), SnapshotFileError> {
        fs::remove_file(&self.path).map_err(|e| self.io(e))
    }

    fn io(&self, source: io::Error) -> SnapshotFileError {
        SnapshotFileError::Io {
            path: self.path.clone(),
            source,
        }
    }
}

/// An iterator over the chunks of a [`SnapshotFile`].
pub struct Chunks {
    file: BufReader<File>,
    path: PathBuf,
    /// The file offset of the next chunk.
    offset: u64,
    /// The length of the file when the iterator was created.
    len: u64,
    seq: u64,
    failed: bool,
}

impl Chunks {
    fn read(&mut self) -> Result<Bytes, SnapshotFileError> {
        let left = self.len - self.offset;
        if left < CHUNK_HEADER_LEN as u64 {
            return Err(self.corrupt(format!("the file ends {left} bytes into a chunk")));
        }
        let mut header = [0; CHUNK_HEADER_LEN];
        self.read_exact(&mut header)?;
        let [a, b, c, d, e, f, g, h, number @ ..] = header;
        let len = u32::from_le_bytes([a, b, c, d]);
        let crc = u32::from_le_bytes([e, f, g, h]);
        let seq = u64::from_le_bytes(number);
        let len_bytes = len as usize;
        if len_bytes > limits::SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(self.corrupt(format!("a chunk of {len} bytes exceeds the size limit")));
        }
        if u64::from(len) > left - CHUNK_HEADER_LEN as u64 {
            return Err(self.corrupt(format!("the file ends within a chunk of {len} bytes")));
        }
        let mut bytes = vec![0; len_bytes];
        self.read_exact(&mut bytes)?;
        if chunk_crc(seq, len, &bytes) != crc {
            return Err(self.corrupt("the checksum does not match".into()));
        }
        if seq != self.seq {
            return Err(self.corrupt(format!(
                "expected chunk {}, but found chunk {seq}",
                self.seq
            )));
        }
        self.seq += 1;
        self.offset += (CHUNK_HEADER_LEN + len_bytes) as u64;
        Ok(bytes.into())
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), SnapshotFileError> {
        self.file
            .read_exact(buffer)
            .map_err(|source| SnapshotFileError::Io {
                path: self.path.clone(),
                source,
            })
    }

    fn corrupt(&self, reason: String) -> SnapshotFileError {
        SnapshotFileError::Corrupt {
            path: self.path.clone(),
            offset: self.offset,
            reason,
        }
    }
}

impl Iterator for Chunks {
    type Item = Result<Bytes, SnapshotFileError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed || self.offset == self.len {
            return None;
        }
        let chunk = self.read();
        self.failed = chunk.is_err();
        Some(chunk)
    }
}

fn file_header(id: &str) -> Vec<u8> {
    let mut header = Vec::with_capacity(FILE_HEADER_LEN + id.len());
    header.extend_from_slice(MAGIC);
    // The caller has checked that the id's length fits.
    header.extend_from_slice(&(id.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&header), id.as_bytes());
    header.extend_from_slice(&crc.to_le_bytes());
    header.extend_from_slice(id.as_bytes());
    header
}

fn chunk_crc(seq: u64, len: u32, bytes: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&seq.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &len.to_le_bytes());
    crc32c::crc32c_append(crc, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(seq: u64) -> Vec<u8> {
        vec![seq as u8; 10 + 7 * seq as usize]
    }

    fn filled(path: &Path, chunks: u64) -> SnapshotFile {
        let mut spool = SnapshotFile::open_or_resume(path, "one").unwrap();
        for seq in 0..chunks {
            spool.append(seq, &chunk(seq)).unwrap();
        }
        spool.sync().unwrap();
        spool
    }

    fn contents(spool: &SnapshotFile) -> Vec<Bytes> {
        spool.chunks().unwrap().map(Result::unwrap).collect()
    }

    fn expected(chunks: u64) -> Vec<Bytes> {
        (0..chunks).map(|seq| chunk(seq).into()).collect()
    }

    #[test]
    fn resumes_where_it_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("incoming");
        drop(filled(&path, 3));
        let mut spool = SnapshotFile::open_or_resume(&path, "one").unwrap();
        assert_eq!(spool.next_seq(), 3);
        spool.append(3, &chunk(3)).unwrap();
        assert_eq!(contents(&spool), expected(4));
        spool.remove().unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn another_id_starts_over() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("incoming");
        drop(filled(&path, 3));
        let spool = SnapshotFile::open_or_resume(&path, "another").unwrap();
        assert_eq!(spool.next_seq(), 0);
        assert_eq!(contents(&spool), expected(0));
    }

    #[test]
    fn refuses_chunks_that_are_out_of_order_or_too_large() {
        let dir = tempfile::tempdir().unwrap();
        let mut spool = filled(&dir.path().join("incoming"), 2);
        let len = spool.len;
        for seq in [0, 1, 3] {
            let error = spool.append(seq, b"x").unwrap_err();
            assert!(
                matches!(error, SnapshotFileError::OutOfOrder { expected: 2, found } if found == seq)
            );
        }
        let error = spool
            .append(2, &vec![0; limits::SNAPSHOT_CHUNK_BYTES_MAX + 1])
            .unwrap_err();
        assert!(matches!(
            error,
            SnapshotFileError::TooLarge { what: "chunk", .. }
        ));
        let error = SnapshotFile::open_or_resume(&dir.path().join("other"), &"x".repeat(1025));
        assert!(matches!(
            error.unwrap_err(),
            SnapshotFileError::TooLarge { what: "id", .. }
        ));
        assert_eq!(spool.len, len);
        spool
            .append(2, &vec![7; limits::SNAPSHOT_CHUNK_BYTES_MAX])
            .unwrap();
        assert_eq!(contents(&spool).len(), 3);
    }

    #[test]
    fn a_torn_end_is_cut_wherever_it_is_torn() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("incoming");
        let whole = filled(&path, 4).len;
        let bytes = fs::read(&path).unwrap();
        let ends: Vec<u64> = (0..=4).map(|n| filled_len(dir.path(), n)).collect();
        assert_eq!(ends[4], whole);
        for len in 0..bytes.len() {
            fs::write(&path, &bytes[..len]).unwrap();
            let mut spool = SnapshotFile::open_or_resume(&path, "one").unwrap();
            let kept = ends
                .iter()
                .filter(|&&end| end <= len as u64)
                .count()
                .saturating_sub(1);
            assert_eq!(spool.next_seq(), kept as u64, "torn at {len}");
            for seq in spool.next_seq()..4 {
                spool.append(seq, &chunk(seq)).unwrap();
            }
            assert_eq!(contents(&spool), expected(4), "torn at {len}");
            assert_eq!(spool.len, whole);
        }
    }

    fn filled_len(dir: &Path, chunks: u64) -> u64 {
        let path = dir.join(format!("filled-{chunks}"));
        filled(&path, chunks).len
    }

    #[test]
    fn every_damaged_byte_is_reported_with_file_and_offset() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("incoming");
        let spool = filled(&path, 3);
        let good = fs::read(&path).unwrap();
        for at in spool.header_len as usize..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            fs::write(&path, &bad).unwrap();
            let results: Vec<_> = spool.chunks().unwrap().collect();
            let error = results.last().unwrap().as_ref().unwrap_err();
            let SnapshotFileError::Corrupt {
                path: named,
                offset,
                ..
            } = error
            else {
                panic!("byte {at}: {error}");
            };
            assert_eq!(named, &path);
            assert!(*offset <= at as u64, "byte {at} reported at {offset}");
            let whole = results.iter().filter(|result| result.is_ok()).count();
            assert_eq!(whole, results.len() - 1, "byte {at}");

            // Resuming keeps the chunks before the damage.
            let resumed = SnapshotFile::open_or_resume(&path, "one").unwrap();
            assert_eq!(resumed.next_seq(), whole as u64);
            assert_eq!(resumed.len, *offset);
        }
    }
}
