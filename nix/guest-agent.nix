# The guest agent. It is built from its own directory and lock file, because a changed package restarts every guest.
{ lib, rustPlatform }:
let
  root = ../crates/blixard-guest;
in
rustPlatform.buildRustPackage {
  pname = "blixard-guest";
  inherit ((lib.importTOML (root + "/Cargo.toml")).package) version;

  src = lib.fileset.toSource {
    inherit root;
    fileset = lib.fileset.unions [
      (root + "/Cargo.lock")
      (root + "/Cargo.toml")
      (root + "/src")
    ];
  };
  cargoLock.lockFile = root + "/Cargo.lock";

  # The workspace runs the tests.
  doCheck = false;

  meta = {
    description = "Blixard's agent for microVM guests";
    license = lib.licenses.asl20;
    mainProgram = "blixard-guest";
    platforms = lib.platforms.linux;
  };
}
