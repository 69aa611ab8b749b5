# The Blixard configuration of the node.
{
  services.blixard.enable = true;
  # Required by `nix run .#deploy`.
  nix.settings.experimental-features = [
    "nix-command"
    "flakes"
  ];
}
