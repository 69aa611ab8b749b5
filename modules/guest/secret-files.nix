# Copies of secrets that a service's own user can read, for modules that take the path of a file.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  directory = "/run/blixard-secrets";

  file =
    { name, ... }:
    {
      options = {
        owner = lib.mkOption {
          type = lib.types.str;
          default = "root";
          description = "The user who owns the file.";
        };
        group = lib.mkOption {
          type = lib.types.str;
          default = "root";
          description = "The group of the file.";
        };
        mode = lib.mkOption {
          type = lib.types.strMatching "0?[0-7]{3}";
          default = "0400";
          description = "The permissions of the file.";
        };
        generate = lib.mkOption {
          type = lib.types.bool;
          default = false;
          description = "Whether the first deployment creates the secret. Short for an entry in `generatedSecrets`.";
        };
        path = lib.mkOption {
          type = lib.types.strMatching "/.*[^/]";
          default = "${directory}/${name}";
          defaultText = lib.literalMD "`${directory}/NAME`";
          description = "Where services read the file. Any other path is a symlink to the default, so that the value reaches no volume or backup.";
        };
      };
    };

  install =
    name: file:
    let
      copy = lib.escapeShellArg "${directory}/${name}";
      path = lib.escapeShellArg file.path;
    in
    ''
      install -D -m ${file.mode} -o ${lib.escapeShellArg file.owner} -g ${lib.escapeShellArg file.group} \
        /run/credentials/@system/${lib.escapeShellArg name} ${copy}
    ''
    + lib.optionalString (file.path != "${directory}/${name}") ''
      if [ -e ${path} ] && [ ! -L ${path} ]; then
        echo ${path} "exists already; remove it, or choose another path in blixard.vm.secretFiles" >&2
        exit 1
      fi
      mkdir -p ${lib.escapeShellArg (dirOf file.path)}
      ln -sfT ${copy} ${path}
    '';

  exists = accounts: name: lib.elem name (lib.catAttrs "name" (lib.attrValues accounts));
  checks = name: file: [
    {
      assertion = exists config.users.users file.owner;
      message = "blixard.vm.secretFiles.${name}.owner: users.users has no user ${file.owner}; correct the name, or give a DynamicUser service the secret with ImportCredential.";
    }
    {
      assertion = exists config.users.groups file.group;
      message = "blixard.vm.secretFiles.${name}.group: users.groups has no group ${file.group}; correct the name.";
    }
    {
      assertion = lib.count (other: other.path == file.path) (lib.attrValues cfg.secretFiles) == 1;
      message = "blixard.vm.secretFiles.${name}.path: another secret has the path ${file.path} too; give each its own.";
    }
  ];
in
{
  options.blixard.vm = {
    secretFiles = lib.mkOption {
      type = lib.types.attrsOf (lib.types.submodule file);
      default = { };
      example.grafana-key.owner = "grafana";
      description = "Secrets that the guest gets as files with an owner and a path. Each name is added to `secrets`, unless `credentials` has it.";
    };
    # A secret may be in both options.
    secrets = lib.mkOption { apply = lib.unique; };
  };

  config = lib.mkIf (cfg.secretFiles != { }) {
    blixard.vm.generatedSecrets = lib.mapAttrs (_: _: { }) (lib.filterAttrs (_: file: file.generate) cfg.secretFiles);
    blixard.vm.secrets = lib.subtractLists (lib.attrNames cfg.credentials) (lib.attrNames cfg.secretFiles);
    assertions = lib.concatLists (lib.mapAttrsToList checks cfg.secretFiles);

    systemd.services.blixard-secret-files = {
      description = "Install Blixard's secrets as files";
      wantedBy = [ "sysinit.target" ];
      # In a switch, services wait only for this target.
      requiredBy = [ "sysinit-reactivation.target" ];
      before = [
        "sysinit.target"
        "sysinit-reactivation.target"
      ];
      # By then, the users, the mounts and the services' directories exist.
      after = [ "systemd-tmpfiles-setup.service" ];
      unitConfig.DefaultDependencies = false;
      path = [ pkgs.coreutils ];
      script = lib.concatStrings (lib.mapAttrsToList install cfg.secretFiles);
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
      };
    };
  };
}
