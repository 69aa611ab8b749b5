{
  blixard,
  lib,
  pkgs,
  self,
  ...
}:
{
  imports = [ blixard.vmProfiles.lean ];

  blixard.vm = {
    # On a cluster, port 8080 opens on every address of every host, including public ones.
    ports.http = {
      port = 8000;
      publish = 8080;
    };
    # The password that db.nix has generated.
    secrets = [ "db-app" ];
    update.after = [ "db" ];
  };

  systemd.services.app = {
    wantedBy = [ "multi-user.target" ];
    environment = {
      # Requests come from outside the guest, so 127.0.0.1 would not work.
      ADDRESS = "0.0.0.0";
      PORT = "8000";
      PGHOST = "db";
      PGUSER = "app";
      PGDATABASE = "app";
    };
    serviceConfig = {
      ExecStart = lib.getExe self.packages.${pkgs.stdenv.hostPlatform.system}.default;
      ImportCredential = "db-app";
      DynamicUser = true;
      Restart = "on-failure";
    };
  };
}
