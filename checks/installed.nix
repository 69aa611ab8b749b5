# The least that the NixOS installer generates. It replaces the user's own machine in templates and test cases.
{
  fileSystems."/" = {
    device = "/dev/disk/by-label/nixos";
    fsType = "ext4";
  };
  boot.loader.systemd-boot.enable = true;
  system.stateVersion = "26.05";
}
