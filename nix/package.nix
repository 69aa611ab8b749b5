# The package: `blixardd`, `blixard`, `blixard-dev` and `blixard-lease`, with shell completions and man pages.
{
  lib,
  pkgs,
  installShellFiles,
  runCommandLocal,
  source,
  # Enabled by `nix flake check`. Off by default, so that an installation does not wait for the tests or fail with them.
  withTests ? false,
  # Builds only `blixard`, for machines that reach a cluster through a context.
  clientOnly ? false,
}:
let
  manifest = (builtins.fromTOML (builtins.readFile (source + "/Cargo.toml"))).workspace.package;

  crates = lib.fileset.fileFilter (file: !file.hasExt "snap") ../crates;
  # Only the inputs of the build: any change to them recompiles Blixard and restarts the daemon.
  buildSource = lib.fileset.toSource {
    root = ../.;
    fileset = lib.fileset.unions [
      ../.cargo
      ../Cargo.lock
      ../Cargo.toml
      (lib.fileset.difference crates ../crates/blixardd/testdata)
      ../docs/reference/blixardd.toml
      ../docs/reference/spec-v1.schema.json
      ../modules/guest/from-microvm.nix
      ../modules/monitoring/alerts.yml
      ../modules/monitoring/grafana-dashboard.json
      ../patches
      ../proto
      # Cargo reads the manifest of every workspace member. Those of the tools name their targets'
      # paths, so that the sources can be absent.
      (lib.fileset.fileFilter (file: file.name == "Cargo.toml") ../tools)
    ];
  };

  rust = import ./rust.nix pkgs;
  # Fails before any compiler is downloaded. It does not fail at evaluation, so that the flake's other outputs stay usable.
  refuse =
    arguments:
    runCommandLocal "${arguments.pname}-${arguments.version}" { inherit (arguments) pname version src meta; } ''
      echo 'error: Blixard needs Rust ${rust.required}, which nixpkgs ${lib.trivial.release} does not have' >&2
      echo 'hint: remove blixard.inputs.nixpkgs.follows and blixard.overlays.default from your flake, so that Blixard uses its own nixpkgs' >&2
      exit 1
    '';
  build = if rust.isNewEnough then rust.packages.rustPlatform.buildRustPackage else refuse;
in
build {
  pname = if clientOnly then "blixard-client" else "blixard";
  inherit (manifest) version;

  src = if withTests then source else buildSource;
  cargoLock.lockFile = ../Cargo.lock;

  doCheck = withTests;
  # The release profile would run link-time optimization for each test program.
  checkType = "debug";

  # Build only the programs that ship.
  cargoBuildFlags = map (program: "--package=${program}") (
    if clientOnly then
      [ "blixard-cli" ]
    else
      [
        "blixardd"
        "blixard-cli"
        "blixard-dev"
        "blixard-lease"
      ]
  );
  # Tests that need root, systemd or Nix are marked as ignored.
  cargoTestFlags = [
    "--workspace"
    "--exclude=xtask"
    "--exclude=blixard-e2e"
    "--exclude=blixard-benchmarks"
  ];

  nativeBuildInputs = [ installShellFiles ];
  postInstall = ''
    $out/bin/blixard man man
    installManPage man/*
    installShellCompletion --cmd blixard \
      --bash <($out/bin/blixard completions bash) \
      --fish <($out/bin/blixard completions fish) \
      --zsh <($out/bin/blixard completions zsh)
    install -Dm644 docs/reference/blixardd.toml docs/reference/spec-v1.schema.json -t $out/share/doc/blixard
    install -Dm644 modules/monitoring/{alerts.yml,grafana-dashboard.json} -t $out/share/blixard
  '';

  meta = {
    description = "Deploys NixOS microVMs from a Nix flake to one machine or a cluster";
    license = lib.licenses.asl20;
    mainProgram = "blixard";
    platforms = lib.platforms.linux ++ lib.optionals clientOnly lib.platforms.darwin;
  };
}
