# The guests of the scenario `real_apps`: the manual's recipes for Gitea and ntfy, and the changes of each version.
#
# The forge has no storage setting.
#
#   1  ntfy's data is still on a volume of its own.
#   2  A migration changes the forge's database, and then fails.
#   3  Both guests get a system user. ntfy has only `state`, with a fixed size above the automatic one.
#   4  A setting of ntfy is invalid.
{
  nixpkgs,
  blixard,
  agenix,
  ...
}:
{ version, encrypted }:
let
  inherit (nixpkgs) lib;
  recipe = import ../recipe.nix lib;

  common = {
    imports = [ ../../patient.nix ];
    blixard.vm = {
      backup.to = "local";
      backup.schedule = null;
      health.deadlineMs = lib.mkForce 1200000;
      network.egress = "none";
      stopTimeoutMs = 180000;
    };
    # NixOS assigns IDs in the order of the names, so this user would take the ID of another.
    users = lib.mkIf (version > 2) {
      users.aardvark = {
        isSystemUser = true;
        group = "aardvark";
      };
      groups.aardvark = { };
    };
  };

  forge =
    { config, pkgs, ... }:
    {
      imports = [
        (recipe "gitea.nix")
        (agenix + "/modules/age.nix")
      ];
      age.identityPaths = [ "/etc/ssh/ssh_host_ed25519_key" ];
      age.secrets.metrics-token = {
        file = encrypted;
        owner = "gitea";
      };
      blixard.vm.secretFiles.password = {
        owner = "gitea";
        path = "/var/lib/gitea/password";
      };
      services.gitea = {
        repositoryRoot = "/srv/repositories";
        metricsTokenFile = config.age.secrets.metrics-token.path;
        settings.metrics.ENABLED = true;
        settings.repository.ENABLE_PUSH_CREATE_USER = true;
        settings.server.OFFLINE_MODE = true;
      };
      systemd.services.migrate = lib.mkIf (version == 2) {
        requiredBy = [ "gitea.service" ];
        before = [ "gitea.service" ];
        requires = [ "postgresql.target" ];
        after = [ "postgresql.target" ];
        path = [ config.services.postgresql.package ];
        serviceConfig = {
          Type = "oneshot";
          User = "postgres";
        };
        # It fails only after it has changed the database.
        script = ''
          if psql --dbname gitea --command 'ALTER TABLE "user" RENAME TO half_migrated'; then exit 1; fi
        '';
      };
      # For the Git hooks. nixpkgs' package has a wrapper that adds it.
      systemd.services.gitea.path = [ pkgs.bash ];
      # An emulated guest misses the module's limits.
      systemd.services.gitea.serviceConfig = {
        TimeoutStartSec = lib.mkForce 600;
        WatchdogSec = lib.mkForce 600;
      };
    };

  ntfy = {
    imports = [ (recipe "ntfy.nix") ];
    blixard.vm.volumes = lib.optional (version <= 2) {
      name = "data";
      sizeMib = 32;
      mountPoint = "/var/lib/private/ntfy-sh";
    };
    blixard.vm.state = lib.mkIf (version > 2) "5GiB";
    services.ntfy-sh.settings.cache-duration = if version == 4 then "a while" else "12h";
  };
in
blixard.lib.mkMicrovms {
  inherit nixpkgs;
  modules = [ common ];
} { inherit forge ntfy; }
