//! `cluster.json`: the running nodes, for scripts and tests.
//!
//! The file is replaced by a rename, so a reader never sees partial contents. It is rewritten when a node restarts, and
//! removed when the cluster stops.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The contents of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFile {
    /// The nodes, sorted by id.
    pub nodes: Vec<NodeEntry>,
}

/// One node in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// The node's number, from 1.
    pub id: u64,
    /// The name of the node's zone, such as `zone-a`.
    pub zone: String,
    /// The id of the node's process, or of its last process while it is down.
    pub pid: u32,
    /// The URL for clients, without simulated delay.
    pub client_url: String,
    /// For each zone with a simulated distance (`--rtt`): the client URL that adds that zone's delay.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub client_urls_from: BTreeMap<String, String>,
    /// The URL for other nodes, without simulated delay.
    pub peer_url: String,
    /// The absolute path of the node's data directory.
    pub data_dir: PathBuf,
}

/// Returns the path of `cluster.json` in a data directory.
pub fn path_in(data_dir: &Path) -> PathBuf {
    data_dir.join("cluster.json")
}

impl ClusterFile {
    /// Reads the `cluster.json` of a running cluster.
    pub fn read(data_dir: &Path) -> io::Result<ClusterFile> {
        let text = std::fs::read(path_in(data_dir))?;
        serde_json::from_slice(&text).map_err(io::Error::from)
    }

    /// Replaces `cluster.json` atomically.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let path = path_in(data_dir);
        let temporary = data_dir.join("cluster.json.new");
        let mut file = std::fs::File::create(&temporary)?;
        serde_json::to_writer_pretty(&mut file, self)?;
        file.write_all(b"\n")?;
        std::fs::rename(&temporary, &path)
    }

    /// Removes `cluster.json` if it exists. Call it when the listed processes have exited.
    pub fn remove(data_dir: &Path) -> io::Result<()> {
        match std::fs::remove_file(path_in(data_dir)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_documented_format_and_is_replaced_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = ClusterFile {
            nodes: vec![NodeEntry {
                id: 1,
                zone: "zone-a".to_owned(),
                pid: 4711,
                client_url: "http://127.0.0.1:2379".to_owned(),
                client_urls_from: BTreeMap::new(),
                peer_url: "http://127.0.0.1:2380".to_owned(),
                data_dir: "/data/node-1".into(),
            }],
        };
        file.write(dir.path()).unwrap();
        let text = std::fs::read_to_string(path_in(dir.path())).unwrap();
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&text).unwrap(),
            serde_json::json!({"nodes": [{
                "id": 1, "zone": "zone-a", "pid": 4711, "client_url": "http://127.0.0.1:2379",
                "peer_url": "http://127.0.0.1:2380", "data_dir": "/data/node-1"
            }]})
        );
        file.nodes[0].pid = 4712;
        let far = ("zone-b".to_owned(), "http://127.0.0.1:2381".to_owned());
        file.nodes[0].client_urls_from.extend([far]);
        file.write(dir.path()).unwrap();
        let text = std::fs::read_to_string(path_in(dir.path())).unwrap();
        assert_eq!(serde_json::from_str::<ClusterFile>(&text).unwrap(), file);
        let names: Vec<_> = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        assert_eq!(names, ["cluster.json"], "nothing is left beside it");
        ClusterFile::remove(dir.path()).unwrap();
        ClusterFile::remove(dir.path()).unwrap();
        assert!(!path_in(dir.path()).exists());
    }
}
