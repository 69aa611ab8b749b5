# Settings shared by all test machines.
{ lib, ... }:
{
  services.blixard = {
    enable = true;
    bridge = {
      enable = true;
      addresses = [ "10.79.0.1/24" ];
    };
    # Evaluation is slow, because the machine reads nixpkgs from a shared file system.
    settings.evaluation.time_limit_s = "20min";
  };
  # The machines have static addresses, and dhcpcd would compete with the bridge's networkd.
  networking.useDHCP = false;
  # NixOS tests panic on OOM by default. A unit that reaches its memory limit must be killed without a panic.
  boot.kernel.sysctl."vm.panic_on_oom" = 0;
  nix.settings = {
    experimental-features = [
      "nix-command"
      "flakes"
    ];
    substituters = lib.mkForce [ ];
    flake-registry = "";
  };
  virtualisation = {
    cores = 2;
    memorySize = lib.mkDefault 4096;
    diskSize = 8192;
    writableStore = true;
  };
}
