# The outputs of a flake with everything that `nix run .#dev` must leave alone. Scripts stand in for its guests.
{
  self,
  nixpkgs,
  blixard,
}:
let
  pkgs = nixpkgs.legacyPackages.x86_64-linux;
  vm =
    text: spec:
    pkgs.writeShellScriptBin "microvm-run" ''
      PATH=${pkgs.coreutils}/bin
      ${text}
      exec sleep infinity
    ''
    // {
      blixard = {
        schema = 1;
        kvm = "preferred";
        resources = {
          vcpus = 1;
          memoryMib = 32;
        };
        health.activeForMs = 500;
      }
      // spec;
    };
  share = tag: readOnly: {
    inherit tag readOnly;
    source = "/srv/${tag}";
    protocol = "9p";
  };
in
{
  apps = blixard.lib.deployApps self;
  microvms = {
    shop =
      vm
        ''
          echo boot >>/srv/data/boots
          echo "version one: $(ls /srv/data | tr '\n' ' ')$(wc -l </srv/data/boots) $(cat /srv/media/song)"
          echo "key $(cat "$CREDENTIALS_DIRECTORY/key")"
          tr -d '\t' </proc/self/status
          if : <>/dev/kvm; then echo "has KVM"; fi
          echo changed >/srv/media/song
          printf dev | dd of=/srv/images/shop.img conv=notrunc status=none
        ''
        {
          shares = [
            (share "data" false)
            (share "media" true)
            (share "missing" true)
            {
              tag = "cache";
              source = "/srv/cache";
              protocol = "virtiofs";
              socket = "cache.sock";
            }
          ];
          volumes = [
            {
              name = "disk";
              image = "/srv/images/shop.img";
              sizeMib = 8;
            }
            # It starts empty, although nothing has checked the flake's repository.
            {
              name = "state";
              image = "state.img";
              sizeMib = 8;
            }
          ];
          secrets = [ "key" ];
          generatedSecrets.key = { };
          backup.to = "offsite";
          placement.constraints = nixpkgs.lib.singleton {
            label = "zone";
            operator = "in";
            values = [ "production" ];
          };
        };
    mailer = vm "echo sent the invoices; exit" {
      kind = "task";
      schedule.cron = "* * * * *";
    };
    # more
  };
  blixard.cluster = blixard.lib.mkCluster {
    backupRepositories.default.offsite = {
      url = "/srv/backups";
      secret = "restic";
    };
    ingress.acme = {
      email = "ops@example.org";
      acceptTerms = true;
      server = "https://localhost:9/directory";
    };
    gitops.infra.url = "https://localhost:9/infra.git";
    notifications.ops = {
      urlSecret = "default/hook";
    };
  };
}
