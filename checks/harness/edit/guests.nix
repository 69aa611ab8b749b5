# The guests of default.nix, with the edits that steps.sh makes.
{ nixpkgs, blixard, ... }:
{
  page ? "one",
  hasJq ? false,
  isBroken ? false,
  activationFails ? false,
  refuses ? false,
  reboots ? false,
  compresses ? false,
}:
let
  inherit (nixpkgs) lib;
  mk = blixard.lib.mkMicrovms {
    inherit nixpkgs;
    sharePackages = true;
    modules = lib.singleton {
      imports = [ ../../patient.nix ];
      system.stateVersion = "26.05";
      blixard.vm.stopTimeoutMs = 180000;
      blixard.vm.update.strategy = lib.mkDefault "switch";
    };
  };
  web = publish: {
    services.nginx.enable = true;
    services.nginx.virtualHosts.default.locations."/".return = "200 ${page}";
    blixard.vm.ports.http = {
      inherit publish;
      port = 80;
    };
  };

  app =
    { pkgs, ... }:
    {
      imports = [
        (web 8080)
        (import ./changes.nix { inherit page reboots; })
      ];
      blixard.vm = {
        memory = 1024;
        state = "512MiB";
        splitStore = !reboots;
        ports.postgresql = {
          port = 5432;
          publish = 5432;
        };
      };
      services.postgresql = {
        enable = true;
        enableTCPIP = true;
        authentication = "host all all all trust";
      };
      environment.systemPackages = lib.optional (hasJq || reboots) pkgs.jq;
      boot.kernelParams = lib.optional reboots "edited=1";
      systemd.services.broken = lib.mkIf isBroken {
        wantedBy = [ "multi-user.target" ];
        serviceConfig.Type = "oneshot";
        script = "false";
      };
      system.activationScripts = lib.mkIf activationFails { broken = "false"; };
      system.preSwitchChecks = lib.mkIf refuses { veto = "false"; };
    };
  shared = {
    imports = [
      (web 8081)
      ../shared-store.nix
    ];
    blixard.vm.memory = 640;
    microvm.qemu.machine = "q35";
    # In an emulated guest, programs that run from virtiofs crash.
    microvm.shares = lib.singleton {
      tag = "store";
      source = "/nix/store";
      mountPoint = "/nix/.ro-store";
      proto = "9p";
    };
  };

  services = publish: {
    web = web publish;
    database.services.postgresql.enable = true;
    ssh.services.openssh.enable = true;
    proxy.services.haproxy = {
      enable = true;
      config = "";
    };
    files.services.rsyncd.enable = true;
  };
  keepCompression = lib.optional compresses "--quiet";
  side =
    prefix: publish: module:
    lib.mapAttrs' (
      name: service:
      lib.nameValuePair "${prefix}-${name}" {
        imports = [ service module ];
        # The priority of the guest module's flags.
        microvm.storeDiskErofsFlags = lib.mkOverride 1400 (lib.mkBefore keepCompression);
        environment.etc.page = lib.mkIf (name != "web") { text = page; };
      }
    ) (services publish);
  baseline =
    { options, ... }:
    {
      blixard.vm.splitStore = false;
      blixard.vm.update.strategy = "restart";
      microvm.storeDiskErofsFlags = keepCompression ++ options.microvm.storeDiskErofsFlags.default;
    };
in
{
  scenario = mk { inherit app shared; };
  # One guest of the baseline provides the inputs of all five.
  bench = mk (
    side "ours" 8080 { } // lib.filterAttrs (name: _: compresses || name == "base-web") (side "base" 8081 baseline)
  );
}
