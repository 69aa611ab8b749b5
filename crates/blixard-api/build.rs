//! Compiles `proto/` with protox, so that protoc is not needed.

#[path = "build/stubs.rs"]
mod stubs;

use std::path::PathBuf;

use protox::prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Read the crate's directory at run time, because a target directory may be moved after this script is compiled.
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    let dir = root.join("blixard/v1");
    println!("cargo::rerun-if-changed={}", dir.display());
    let mut files: Vec<_> =
        std::fs::read_dir(&dir)?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
    files.sort();
    let descriptors = protox::compile(&files, [&root])?;
    // The copy for reflection has no comments, because the daemon keeps it decoded in memory.
    let mut reflected = descriptors.clone();
    for file in &mut reflected.file {
        file.source_code_info = None;
    }
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out_dir.join("descriptors.bin"), reflected.encode_to_vec())?;
    tonic_prost_build::configure().bytes(".").btree_map(".").compile_fds(descriptors)?;
    let generated = out_dir.join("blixard.v1.rs");
    std::fs::write(&generated, stubs::with_default_stubs(&std::fs::read_to_string(&generated)?))?;
    Ok(())
}
