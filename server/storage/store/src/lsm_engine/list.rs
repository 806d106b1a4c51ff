//! The list of tables on disk, in the format of lsm-tree's version files.
//!
//! ```text
//!   current     number N u64, xxh3-128 of the file vN, 0        replaced atomically
//!   vN          an sfa archive. Its section "tables", little-endian:
//!                 levels u8, each: runs u8, each: tables u32, each: id u64, 0, checksum u128, sequence u64
//!               In format 4, also its section "values", for each table of values:
//!                 id u64, checksum u128, first and last origin u64, bytes of its records u64
//!   tables/ID   a table, also an sfa archive
//! ```
//!
//! Reading verifies the list and changes nothing. Writing refuses a list that the format cannot hold.

use std::{
    fs::{self, File},
    io::{self, Cursor, Write as _},
    ops::RangeInclusive,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::{Buf as _, BufMut as _};
use xxhash_rust::xxh3::xxh3_128;

use crate::engine::{EngineError, damaged};

pub(super) const CURRENT: &str = "current";
pub(super) const TABLES: &str = "tables";
/// The number of LSM levels, including level 0.
pub(super) const LEVELS: usize = 7;
const FORMAT: u8 = 4;
/// The format number of a list without tables of large values. lsm-tree and older Holdfast versions can read it.
const FORMAT_WITHOUT_VALUES: u8 = 3;
const POINTER_BYTES: usize = 25;
const VALUES: &str = "values";
/// The release of lsm-tree that defines the file layout of the list of tables.
const LAYOUT_OF: &str = "3.1.10";
/// The size of an sfa archive's trailer, in bytes: 4 for the magic, 2 for the versions, and 16, 8 and 8 for the
/// checksum, offset and length of the table of contents.
const TRAILER_BYTES: usize = 38;

/// One table's entry in the list of tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) id: u64,
    pub(super) checksum: u128,
    /// Added to the sequence number of each record of the table.
    pub(super) sequence: u64,
}

/// The entry for a table of large values in the list of tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ValueEntry {
    pub(super) table: Entry,
    /// The range of ids of the tables that first held this table's values.
    pub(super) origins: RangeInclusive<u64>,
    /// The bytes of the table's keys and values before compression.
    pub(super) record_bytes: u64,
}

/// The tables of keys: by level, then by sorted run from newest to oldest.
pub(super) type Runs = Vec<Vec<Vec<Entry>>>;

/// The list of all tables of an LSM tree.
pub(super) struct List {
    pub(super) levels: Runs,
    pub(super) values: Vec<ValueEntry>,
}

pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("v{number}"))
}

pub(super) fn table_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(TABLES).join(id.to_string())
}

/// Returns the numbers of the files in `dir` whose name is `prefix` followed by a number.
pub(super) fn numbered(dir: &Path, prefix: &str) -> Result<Vec<u64>, EngineError> {
    let files = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        files => files.map_err(|error| EngineError::io(dir, error))?,
    };
    let mut numbers = Vec::new();
    for file in files {
        let name = file
            .map_err(|error| EngineError::io(dir, error))?
            .file_name();
        let digits = name.to_str().and_then(|name| name.strip_prefix(prefix));
        numbers.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
    }
    Ok(numbers)
}

/// Reads the current list and its number. Returns `None` if `dir` never held a table.
pub(super) fn read(dir: &Path) -> Result<Option<(u64, List)>, EngineError> {
    let current = dir.join(CURRENT);
    let Some(pointer) = read_file(&current)? else {
        let is_new = numbered(&dir.join(TABLES), "")?.is_empty()
            && numbered(dir, "v")?.iter().all(|&number| number == 0);
        return if is_new {
            Ok(None)
        } else {
            Err(damaged(&current, "the file is missing"))
        };
    };
    if pointer.len() != POINTER_BYTES || pointer.last() != Some(&0) {
        return Err(damaged(&current, "it does not name a list of tables"));
    }
    let mut pointer = &pointer[..];
    let (number, checksum) = (pointer.get_u64_le(), pointer.get_u128_le());
    let path = path(dir, number);
    let current = current.display();
    let bytes = read_file(&path)?.ok_or_else(|| {
        damaged(
            &path,
            format!("the file is missing, but {current} names it"),
        )
    })?;
    check_archive(&path)?;
    let archive = sfa::Reader::from_reader(&mut Cursor::new(&bytes))
        .map_err(|error| damaged(&path, format!("{error:?}")))?;
    let section = |name: &str| {
        let section = archive.toc().section(name.as_bytes())?;
        bytes
            .get(section.pos() as usize..)?
            .get(..section.len() as usize)
    };
    // The checksum comes first, because a flipped bit can look like a newer format.
    if xxh3_128(&bytes) != checksum {
        return Err(damaged(
            &path,
            format!("it does not match the checksum in {current}"),
        ));
    }
    if let Some(&[found]) = section("format_version")
        && found > FORMAT
    {
        return Err(EngineError::NewerFormat {
            path,
            what: "list of tables",
            found: found.into(),
            supported: FORMAT.into(),
        });
    }
    let values = decode_values(section(VALUES).unwrap_or_default());
    let list = section(TABLES).and_then(decode).zip(values);
    let list = list.map(|(levels, values)| List { levels, values });
    let list = list.ok_or_else(|| damaged(&path, "the list of tables does not decode"))?;
    Ok(Some((number, list)))
}

/// Verifies the table of contents of an archive.
///
/// The `sfa` crate allocates memory from a count in the table of contents before it verifies the checksum. Without this
/// check, a flipped bit could abort the process.
pub(super) fn check_archive(path: &Path) -> Result<(), EngineError> {
    let is_valid = || -> io::Result<bool> {
        let file = File::open(path)?;
        let Some(end) = file.metadata()?.len().checked_sub(TRAILER_BYTES as u64) else {
            return Ok(false);
        };
        let mut trailer = [0; TRAILER_BYTES];
        file.read_exact_at(&mut trailer, end)?;
        let mut fields = &trailer[6..];
        let (checksum, start, len) = (
            fields.get_u128_le(),
            fields.get_u64_le(),
            fields.get_u64_le(),
        );
        if start.checked_add(len) != Some(end) {
            return Ok(false);
        }
        let mut contents = vec![0; len as usize];
        file.read_exact_at(&mut contents, start)?;
        Ok(xxh3_128(&contents) == checksum)
    };
    match is_valid() {
        Ok(true) => Ok(()),
        Ok(false) => Err(damaged(path, "the end of the file is missing or changed")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(damaged(path, "the file is missing"))
        }
        Err(error) => Err(EngineError::io(path, error)),
    }
}

/// Makes `list` the current list, durably. After an error, either the old or the new list is current.
pub(super) fn write(dir: &Path, number: u64, list: &List) -> Result<(), EngineError> {
    let path = path(dir, number);
    let write = || {
        let bytes = encode(list)?;
        write_file(&path, &bytes)?;
        let directory = File::open(dir)?;
        directory.sync_all()?;
        let temporary = dir.join("current.new");
        write_file(&temporary, &pointer_to(number, &bytes))?;
        fs::rename(temporary, dir.join(CURRENT))?;
        directory.sync_all()
    };
    write().map_err(|error| EngineError::io(&path, error))
}

pub(super) fn pointer_to(number: u64, list: &[u8]) -> Vec<u8> {
    let checksum = xxh3_128(list).to_le_bytes();
    [&number.to_le_bytes()[..], &checksum, &[0]].concat()
}

/// Returns false if the file `current`, which names the current list of tables, is missing, truncated or all zeros.
pub(super) fn has_pointer(dir: &Path) -> Result<bool, EngineError> {
    let pointer = read_file(&dir.join(CURRENT))?.unwrap_or_default();
    Ok(pointer.len() == POINTER_BYTES && pointer.iter().any(|&byte| byte != 0))
}

/// Creates a tree in the empty directory `view`, from the newest list of tables in `dir` and a link to its tables.
pub(super) fn point_to_newest(dir: &Path, view: &Path) -> Result<(), EngineError> {
    let newest = numbered(dir, "v")?.into_iter().max().unwrap_or(0);
    let list = read_file(&path(dir, newest))?;
    let list = list.ok_or_else(|| damaged(dir, "there is no list of tables"))?;
    let write = || {
        fs::write(path(view, newest), &list)?;
        fs::write(view.join(CURRENT), pointer_to(newest, &list))?;
        std::os::unix::fs::symlink(fs::canonicalize(dir)?.join(TABLES), view.join(TABLES))
    };
    write().map_err(|error| EngineError::io(view, error))
}

fn encode(list: &List) -> io::Result<Vec<u8>> {
    let mut tables = vec![LEVELS as u8];
    for level in &list.levels {
        let runs = u8::try_from(level.len());
        tables.put_u8(runs.map_err(|_| io::Error::other("a level has more than 255 runs"))?);
        for run in level {
            tables.put_u32_le(u32::try_from(run.len()).map_err(io::Error::other)?);
            for table in run {
                tables.put_u64_le(table.id);
                tables.put_u8(0);
                tables.put_u128_le(table.checksum);
                tables.put_u64_le(table.sequence);
            }
        }
    }
    let mut values = Vec::new();
    for entry in &list.values {
        values.put_u64_le(entry.table.id);
        values.put_u128_le(entry.table.checksum);
        values.put_u64_le(*entry.origins.start());
        values.put_u64_le(*entry.origins.end());
        values.put_u64_le(entry.record_bytes);
    }
    let values = Some((VALUES, &values[..])).filter(|(_, bytes)| !bytes.is_empty());
    let format = values.map_or(FORMAT_WITHOUT_VALUES, |_| FORMAT);
    let sections: [(&str, &[u8]); 8] = [
        ("format_version", &[format]),
        ("crate_version", LAYOUT_OF.as_bytes()),
        ("tree_type", &[0]),
        ("level_count", &[LEVELS as u8]),
        ("filter_hash_type", &[0]),
        (TABLES, &tables),
        ("blob_files", &[0; 4]),
        ("blob_gc_stats", &[0; 4]),
    ];
    let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
    for (name, bytes) in sections.into_iter().chain(values) {
        archive.start(name)?;
        archive.write_all(bytes)?;
    }
    Ok(archive.into_inner().map_err(io::Error::other)?.into_inner())
}

/// Decodes the list of tables. lsm-tree stores the number of runs modulo 256, so this tries each candidate until one
/// consumes the whole section.
fn decode(bytes: &[u8]) -> Option<Runs> {
    (0..bytes.len())
        .step_by(256)
        .find_map(|uncounted| decode_with(bytes, uncounted))
}

fn decode_with(mut bytes: &[u8], mut uncounted_runs: usize) -> Option<Runs> {
    let mut list = vec![Vec::new(); bytes.try_get_u8().ok()?.into()];
    for level in &mut list {
        let runs = usize::from(bytes.try_get_u8().ok()?) + std::mem::take(&mut uncounted_runs);
        for _ in 0..runs {
            let tables = bytes.try_get_u32_le().ok().filter(|&tables| tables > 0)?;
            let run = (0..tables).map(|_| {
                let id = bytes.try_get_u64_le().ok()?;
                bytes.try_get_u8().ok().filter(|&kind| kind == 0)?;
                Some(Entry {
                    id,
                    checksum: bytes.try_get_u128_le().ok()?,
                    sequence: bytes.try_get_u64_le().ok()?,
                })
            });
            level.push(run.collect::<Option<_>>()?);
        }
    }
    (bytes.is_empty() && list.len() == LEVELS).then_some(list)
}

fn decode_values(mut bytes: &[u8]) -> Option<Vec<ValueEntry>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        entries.push(ValueEntry {
            table: Entry {
                id: bytes.try_get_u64_le().ok()?,
                checksum: bytes.try_get_u128_le().ok()?,
                sequence: 0,
            },
            origins: bytes.try_get_u64_le().ok()?..=bytes.try_get_u64_le().ok()?,
            record_bytes: bytes.try_get_u64_le().ok()?,
        });
    }
    Some(entries)
}

fn read_file(path: &Path) -> Result<Option<Vec<u8>>, EngineError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(EngineError::io(path, error)),
    }
}

fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
