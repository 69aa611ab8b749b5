{
  imports = [ ./guest.nix ];
  environment.etc.edited.text = "edited";
  # The test creates this file after the switch, so only a boot fails.
  systemd.services.nginx.preStart = "test ! -e /var/lib/broken";
}
