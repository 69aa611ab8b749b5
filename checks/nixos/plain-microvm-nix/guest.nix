# The guest. default.nix also puts this text into the flake.
{
  networking.hostName = "web";
  microvm = {
    mem = 768;
    interfaces = [ { type = "tap"; id = "vm-web"; mac = "02:00:00:00:00:02"; } ];
    volumes = [
      { image = "./data.img"; mountPoint = "/srv"; size = 64; }
      { image = "/nix/persist/media.img"; mountPoint = "/media"; size = 64; }
    ];
    shares = [
      { tag = "ro-store"; source = "/nix/store"; mountPoint = "/nix/.ro-store"; }
      { tag = "pages"; source = "pages"; mountPoint = "/srv/pages"; }
    ];
  };
  systemd.network.enable = true;
  systemd.network.networks."20-wired" = { matchConfig.Type = "ether"; address = [ "10.79.0.2/24" ]; };
  services.nginx.enable = true;
  services.nginx.virtualHosts.default.root = "/srv";
  networking.firewall.allowedTCPPorts = [ 80 ];
  system.stateVersion = "26.05";
}
