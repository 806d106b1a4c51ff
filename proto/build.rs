//! Compiles the .proto files with protox, so that a build needs nothing but a Rust toolchain.

use std::{env, error::Error, fs, path::PathBuf};

use prost::Message;

const ETCD_FILES: &[&str] = &[
    "etcd/auth.proto",
    "etcd/authpb.proto",
    "etcd/election.proto",
    "etcd/kv.proto",
    "etcd/lease.proto",
    "etcd/lock.proto",
    "etcd/rpc.proto",
    "etcd/watch.proto",
];

const HOLDFAST_FILES: &[&str] = &[
    "holdfast/activity.proto",
    "holdfast/admin.proto",
    "holdfast/backup.proto",
    "holdfast/command.proto",
    "holdfast/drills.proto",
    "holdfast/integrity.proto",
    "holdfast/keyspaces.proto",
    "holdfast/membership.proto",
    "holdfast/monitor.proto",
    "holdfast/observations.proto",
    "holdfast/peer.proto",
    "holdfast/placement.proto",
    "holdfast/policy.proto",
    "holdfast/registry.proto",
    "holdfast/reports.proto",
    "holdfast/roster.proto",
    "holdfast/sessions.proto",
    "holdfast/snapshot.proto",
    "holdfast/tokens.proto",
    "holdfast/users.proto",
];

const SERDE: &str = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";

/// Implements each service trait for `Arc<dyn Trait>`. `async_trait` must be expanded first.
const FOR_ARC: &str = "#[async_trait] #[auto_impl::auto_impl(Arc)]";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile([ETCD_FILES, HOLDFAST_FILES].concat(), ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let services = env::var_os("CARGO_FEATURE_GRPC").is_some();
    let generator = tonic_prost_build::configure()
        .build_client(services)
        .build_server(services)
        .bytes(".")
        .btree_map(".holdfast.registry.v1.PolicyRecord")
        // A node keeps its roster in a JSON file.
        .message_attribute(".holdfast.v1.Roster", SERDE)
        .message_attribute(".holdfast.v1.Member", SERDE)
        .trait_attribute(".", FOR_ARC)
        .codec_path("crate::codec::MessageCodec");
    generator.clone().compile_fds(descriptors)?;
    // etcd's services are generated again with default methods, so that a new RPC breaks no mock of them.
    generator
        .generate_default_stubs(true)
        .compile_fds(protox::compile(ETCD_FILES, ["proto"])?)?;
    Ok(())
}
