# The Blixard configuration of the node.
{
  services.blixard = {
    enable = true;
    bridge = {
      enable = true;
      addresses = [ "10.0.0.1/24" ];
    };
  };
  # Required by `nix run .#deploy`.
  nix.settings.experimental-features = [
    "nix-command"
    "flakes"
  ];
}
