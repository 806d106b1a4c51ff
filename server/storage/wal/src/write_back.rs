//! Ends a log where a copy of it ends, after that copy was written back over it.

use std::{collections::BTreeMap, fs, io, path::Path};

use crate::{
    files::DiskFiles,
    segment::{Name, parse_name},
    segment_scan::{Found, walk},
};

/// See [`crate::Log::end_with_copy`].
pub(super) fn end_with_copy(dir: &Path, last: u64, aside: &Path) -> io::Result<()> {
    let mut segments = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if let Some(Name::Segment(sequence)) = name.to_str().and_then(parse_name) {
            segments.insert(sequence, name);
        }
    }
    let later = segments.split_off(&(last + 1));
    let Some(name) = segments.get(&last) else {
        return Ok(());
    };
    // If the segment cannot be read, opening the log reports why.
    let Ok(found) = Found::open(&DiskFiles, dir.join(name), last) else {
        return Ok(());
    };
    let bytes = found.read().map_err(io::Error::other)?;
    fs::create_dir_all(aside)?;
    for name in later.values() {
        fs::rename(dir.join(name), aside.join(name))?;
    }
    fs::copy(&found.path, aside.join(name))?;
    for path in [aside.join(name).as_path(), aside, dir] {
        fs::File::open(path)?.sync_all()?;
    }
    // The writer can overtake a slow copy. That leaves a gap with later batches behind it, which looks like damage.
    let end = walk(&bytes, found.place).stop;
    found
        .file
        .write_all_at(&vec![0; bytes.len() - end], end as u64)?;
    found.file.sync()
}
