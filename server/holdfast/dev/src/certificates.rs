//! The certificates of `holdfast dev --tls`. The CA is kept between runs, and all others are made anew.

use std::{ffi::OsString, path::Path, time::SystemTime};

use holdfast_tls::{
    FileError, Files,
    authority::{self, Authority, Holder},
};

const CLIENT: &str = "client";

fn node_name(id: u64) -> String {
    format!("node-{id}")
}

/// Makes the certificates of these nodes and of one client.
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

/// The files of the client.
pub fn of_client(dir: &Path) -> Files {
    authority::files(dir, CLIENT)
}

/// The flags of a node.
pub fn node_flags(dir: &Path, id: u64) -> Vec<OsString> {
    authority::node_flags(&authority::files(dir, &node_name(id)))
}

/// Tells people how to connect.
pub fn hint(dir: &Path) -> String {
    let Files { cert, key, ca } = of_client(dir);
    let [ca, cert, key] = [ca, cert, key].map(Option::unwrap_or_default);
    let [ca, cert, key] = [&ca, &cert, &key].map(|path| path.display());
    format!("for holdfastctl, etcdctl and curl: --cacert {ca} --cert {cert} --key {key}")
}
