# The guest of the scenario `real_podman`: the manual's recipe with the templates' profile and a local image.
{ nixpkgs, blixard, ... }:
version:
let
  inherit (nixpkgs) lib;
  name = "localhost/app:${toString version}";

  local =
    { pkgs, ... }:
    {
      system.stateVersion = "26.05";
      blixard.vm = {
        state = "256MiB";
        health.deadlineMs = lib.mkForce "20min";
        stopTimeoutMs = "3min";
      };
      virtualisation.oci-containers.containers.app = {
        image = lib.mkForce name;
        imageFile = pkgs.callPackage ./image.nix { inherit name; };
      };
    };

  # nixpkgs compiles these paths into Podman, and takes the policy from skopeo's source.
  debian =
    { config, pkgs, ... }:
    let
      helpers = "${config.virtualisation.podman.package}/libexec/podman";
    in
    {
      virtualisation.containers = {
        containersConf.settings.engine = {
          helper_binaries_dir = [ helpers ];
          conmon_path = [ "${helpers}/conmon" ];
          runtimes.crun = [ "${helpers}/crun" ];
        };
        policy.default = [ { type = "insecureAcceptAnything"; } ];
      };
      systemd.services.podman-app.path = [ pkgs.nftables ];
    };
in
blixard.lib.mkMicrovms { inherit nixpkgs; } {
  app.imports = [
    blixard.vmProfiles.lean
    ../../patient.nix
    (import ../recipe.nix lib "podman.nix")
    local
    debian
  ];
}
