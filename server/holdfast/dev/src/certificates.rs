//! The certificates of `holdfast dev --tls`. The CA is kept between runs, and the other certificates are issued again.

use std::{ffi::OsString, path::Path, time::SystemTime};

use holdfast_tls::{
    FileError, Files,
    authority::{self, Authority, Holder},
};

const CLIENT: &str = "client";

fn node_name(id: u64) -> String {
    format!("node-{id}")
}

/// Issues certificates for these nodes and for one client.
pub fn make(dir: &Path, nodes: impl IntoIterator<Item = u64>) -> Result<(), FileError> {
    let (ca, until) = (
        Authority::open(dir)?,
        SystemTime::now() + authority::VALIDITY,
    );
    for id in nodes {
        ca.issue(&node_name(id), Holder::Node(&[]), until)?;
    }
    ca.issue(CLIENT, Holder::Client, until).map(drop)
}

/// Returns the paths of the client's TLS files.
pub fn of_client(dir: &Path) -> Files {
    authority::files(dir, CLIENT)
}

/// Returns the TLS flags for a node's command line.
pub fn node_flags(dir: &Path, id: u64) -> Vec<OsString> {
    authority::node_flags(&authority::files(dir, &node_name(id)))
}

/// Returns a line that shows users the TLS flags for their clients.
pub fn hint(dir: &Path) -> String {
    let Files { cert, key, ca } = of_client(dir);
    let [ca, cert, key] = [ca, cert, key].map(Option::unwrap_or_default);
    let [ca, cert, key] = [&ca, &cert, &key].map(|path| path.display());
    format!("for holdfastctl, etcdctl and curl: --cacert {ca} --cert {cert} --key {key}")
}
