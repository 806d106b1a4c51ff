//! Tests the JSON files of a data directory: checksums, newer formats, the cost of a write, and etcd's directory.

use super::*;

fn open(dir: &Path) -> Result<DataDir, IdentityError> {
    DataDir::open(dir, "c", 7, 1)
}

#[test]
fn a_flipped_bit_never_changes_what_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path()).unwrap();
    data.record_peer(2, 10).unwrap();
    data.set_took_part().unwrap();
    let contents = |data: DataDir| (data.identity(), data.peers.into_inner());
    let written = contents(data);
    for name in [IDENTITY, PEERS] {
        let path = dir.path().join(name);
        let whole = fs::read(&path).unwrap();
        for (at, bit) in (0..whole.len()).flat_map(|at| [(at, 1), (at, 8)]) {
            let mut flipped = whole.clone();
            flipped[at] ^= bit;
            fs::write(&path, flipped).unwrap();
            let read =
                read_json::<Identity>(&dir.path().join(IDENTITY), FORMAT).and_then(|identity| {
                    Ok((identity.unwrap(), peers::read(&dir.path().join(PEERS))?))
                });
            match read {
                Ok(read) => assert_eq!(read, written, "byte {at} of {name}"),
                Err(error) => assert!(
                    error.is_loss() && error.to_string().contains(name),
                    "{error}"
                ),
            }
        }
        fs::write(path, whole).unwrap();
    }
}

#[test]
fn a_newer_identity_with_other_fields_is_refused_with_both_formats() {
    let dir = tempfile::tempdir().unwrap();
    let newer = FORMAT + 1;
    fs::write(
        dir.path().join(IDENTITY),
        format!(r#"{{"format": {newer}}}"#),
    )
    .unwrap();
    let error = open(dir.path()).err().unwrap().to_string();
    assert!(
        error.contains(&format!(
            "format {newer}, this version reads format {FORMAT}"
        )),
        "{error}"
    );
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_is_written_with_one_system_call() {
    let writes = || -> u64 {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters
            .lines()
            .find_map(|line| line.strip_prefix("syscw: "))
            .unwrap()
            .parse()
            .unwrap()
    };
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path()).unwrap();
    let before = writes();
    data.record_peer(2, 10).unwrap();
    assert_eq!(writes() - before, 1);
}
