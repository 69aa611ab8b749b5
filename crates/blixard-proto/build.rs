//! Generates the messages and services from the descriptors of release 0.3.0.

#[path = "../blixard-api/build/stubs.rs"]
mod stubs;

use std::path::PathBuf;

use prost::Message as _;
use tonic_prost_build::FileDescriptorSet;

const RELEASED: &[u8] = include_bytes!("../../checks/api/f21e1859.binpb");

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let descriptors = FileDescriptorSet::decode(RELEASED)?;
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    // Encoding them again drops buf's extensions.
    std::fs::write(out_dir.join("descriptors.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure().bytes(".").btree_map(".").compile_fds(descriptors)?;
    let generated = out_dir.join("blixard.v1.rs");
    std::fs::write(&generated, stubs::with_default_stubs(&std::fs::read_to_string(&generated)?))?;
    Ok(())
}
