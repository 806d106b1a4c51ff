//! Reads the buckets of a bbolt database, the storage of etcd. [`Builder`] writes one.
//!
//! ```text
//!   page:    id (8) │ flags (2) │ count (2) │ further pages (4) │ elements of 16 bytes │ keys and values
//!   branch:  offset (4) │ key length (4) │ child page (8)
//!   leaf:    flags (4) │ offset (4) │ key length (4) │ value length (4)
//!   meta:    magic (4) │ version (4) │ page size (4) │ flags (4) │ root bucket (16) │ free list (8) │ pages (8)
//!            │ transaction (8) │ FNV-1a of these (8)
//!   bucket:  root page (8) │ sequence (8) │ if the root page is 0: a leaf page
//! ```
//!
//! Numbers are little-endian. An offset is relative to its element. Pages 0 and 1 are meta pages, and the newer one is
//! used. The file is not trusted. A walk reads no more bytes than the file has, so it ends even if pages form a cycle.

mod builder;

use std::{fs::File, io, os::unix::fs::FileExt};

use bytes::Bytes;

pub(crate) use self::builder::Builder;
use crate::{Error, limits};

const MAGIC: u64 = 0xED0C_DAED;
const VERSION: u64 = 2;
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BRANCH: u64 = 0x01;
const LEAF: u64 = 0x02;
const META_BYTES: usize = 64;

/// A source of bytes with random access, such as a file.
pub(crate) trait ReadAt {
    fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes>;
}

impl ReadAt for File {
    fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; length];
        self.read_exact_at(&mut bytes, position)?;
        Ok(bytes.into())
    }
}

/// A key and its value.
pub(super) struct Entry {
    pub key: Bytes,
    pub value: Bytes,
    /// Where the value begins in the file.
    pub position: u64,
}

pub(super) struct Database<'a, R> {
    file: &'a R,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

/// Returns whether a file that begins with these bytes is a bbolt database.
pub(crate) fn is_database(start: &[u8]) -> bool {
    number(start, HEADER_BYTES, 4).is_ok_and(|magic| magic == MAGIC)
}

fn number(bytes: &[u8], at: usize, length: usize) -> Result<u64, Error> {
    let field = bytes.get(at..at + length).ok_or_else(outside)?;
    Ok(field
        .iter()
        .rfold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn outside() -> Error {
    Error::damaged("an entry lies outside of its page")
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

impl<'a, R: ReadAt> Database<'a, R> {
    /// Opens the database in the first `length` bytes of a file.
    pub fn open(file: &'a R, length: u64) -> Result<Self, Error> {
        let first = Self::of_meta(file, 0)?;
        let second = Self::of_meta(file, first.1.page_bytes);
        let database = match second {
            Ok(second) if second.0 > first.0 => second.1,
            _ => first.1,
        };
        if database.pages > length / database.page_bytes {
            return Err(Error::CutShort);
        }
        Ok(database)
    }

    /// Reads a meta page. Returns its transaction id, and the database as of that transaction.
    fn of_meta(file: &'a R, position: u64) -> Result<(u64, Self), Error> {
        let meta = file.read_at(position + HEADER_BYTES as u64, META_BYTES);
        let meta = meta.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => Error::CutShort,
            _ => error.into(),
        })?;
        let page_bytes = number(&meta, 8, 4)?;
        let is_valid = number(&meta, 0, 4)? == MAGIC
            && number(&meta, 4, 4)? == VERSION
            && number(&meta, 56, 8)? == fnv1a(&meta[..56])
            && (512..=limits::ETCD_PAGE_BYTES_MAX).contains(&page_bytes);
        if !is_valid {
            return Err(Error::damaged("its meta page is invalid"));
        }
        let database = Self {
            file,
            page_bytes,
            pages: number(&meta, 40, 8)?,
            root: number(&meta, 16, 8)?,
        };
        Ok((number(&meta, 48, 8)?, database))
    }

    /// Calls `each` for the entries of a bucket, in the order of their keys. Returns whether the bucket exists.
    pub fn walk_bucket(
        &self,
        name: &str,
        mut each: impl FnMut(Entry) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let mut bucket = None;
        self.walk(self.root, &mut |entry| {
            if entry.key == name {
                bucket = Some(entry);
            }
            Ok(())
        })?;
        let Some(Entry {
            value, position, ..
        }) = bucket
        else {
            return Ok(false);
        };
        match number(&value, 0, 8)? {
            0 if value.len() < 16 => return Err(outside()),
            0 => walk_leaf(&value.slice(16..), position + 16, &mut each)?,
            root => self.walk(root, &mut each)?,
        }
        Ok(true)
    }

    fn walk(
        &self,
        root: u64,
        each: &mut impl FnMut(Entry) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut pending, mut unread) = (vec![root], self.pages);
        while let Some(id) = pending.pop() {
            let page = self.page(id)?;
            unread = unread
                .checked_sub(page.len() as u64 / self.page_bytes)
                .ok_or_else(|| Error::damaged("its pages do not form a tree"))?;
            if number(&page, 8, 2)? != BRANCH {
                walk_leaf(&page, id * self.page_bytes, each)?;
                continue;
            }
            for element in elements(&page)?.rev() {
                pending.push(number(&page, element + 8, 8)?);
            }
        }
        Ok(())
    }

    fn page(&self, id: u64) -> Result<Bytes, Error> {
        let invalid = || Error::damaged(format!("page {id} is invalid"));
        if !(2..self.pages).contains(&id) {
            return Err(invalid());
        }
        let position = id * self.page_bytes;
        let first = self.file.read_at(position, self.page_bytes as usize)?;
        let pages = 1 + number(&first, 12, 4)?;
        let length = pages * self.page_bytes;
        if number(&first, 0, 8)? != id
            || pages > self.pages - id
            || length > limits::ETCD_PAGE_BYTES_MAX
        {
            return Err(invalid());
        }
        if pages == 1 {
            return Ok(first);
        }
        Ok(self.file.read_at(position, length as usize)?)
    }
}

/// Returns the offsets of a page's elements.
fn elements(page: &[u8]) -> Result<impl DoubleEndedIterator<Item = usize>, Error> {
    let count = number(page, 10, 2)? as usize;
    Ok((0..count).map(|index| HEADER_BYTES + index * ELEMENT_BYTES))
}

fn walk_leaf(
    page: &Bytes,
    position: u64,
    each: &mut impl FnMut(Entry) -> Result<(), Error>,
) -> Result<(), Error> {
    if number(page, 8, 2)? != LEAF {
        return Err(Error::damaged("a page is neither a branch nor a leaf"));
    }
    let mut previous_end = 0;
    for element in elements(page)? {
        let key = element as u64 + number(page, element + 4, 4)?;
        let value = key + number(page, element + 8, 4)?;
        let end = value + number(page, element + 12, 4)?;
        // Overlapping entries would let a small file hold any amount of data.
        if key < previous_end || end > page.len() as u64 {
            return Err(outside());
        }
        previous_end = end;
        each(Entry {
            key: page.slice(key as usize..value as usize),
            value: page.slice(value as usize..end as usize),
            position: position + value,
        })?;
    }
    Ok(())
}
