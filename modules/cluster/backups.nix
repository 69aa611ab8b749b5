# The options of `blixard.cluster` for backups.
{ lib, ... }:
let
  inherit (lib) mkOption types;
  schema = import ../guest/schema.nix { inherit lib; };

  optional =
    example: description:
    mkOption {
      type = types.nullOr types.str;
      default = null;
      inherit example description;
    };

  repository = {
    url = mkOption {
      type = types.str;
      example = "s3:https://s3.example.org/backups";
      description = "An absolute directory, `sftp:USER@HOST:/PATH` or `s3:https://HOST/BUCKET`.";
    };
    secret = mkOption {
      type = types.str;
      example = "restic";
      description = "The name of the secret with the repository's password.";
    };
    loginSecret = optional "s3" "The name of the secret with `ACCESS_KEY_ID:SECRET_ACCESS_KEY` for S3, or with the private key for SFTP.";
    hostKey = optional "ssh-ed25519 AAAA…" "The public key of the SFTP server.";
    region = optional "eu-central-1" "The region of the S3 bucket, if its server needs one.";
    uploadKibPerSecond = mkOption {
      type = types.nullOr types.ints.positive;
      default = null;
      example = 2000;
      description = "The highest rate of each upload, in KiB per second. A host runs up to two scheduled backups at once.";
    };
    check.schedule = mkOption {
      type = types.nullOr (types.submodule { options = schedule; });
      default.cron = "0 12 * * 0";
      description = "When `restic check` runs. If null, only `blixard backup check` runs it.";
    };
    check.parts = mkOption {
      type = types.ints.between 1 256;
      default = 12;
      description = "Each check downloads one of this many parts of the data, in turn.";
    };
  };

  schedule = schema.sectionOptions "Schedule";
in
{
  options.blixard.cluster = {
    backupRepositories = mkOption {
      type = types.attrsOf (types.attrsOf (types.submodule { options = repository; }));
      default = { };
      description = ''
        The restic repositories for the volumes of VMs, by tenant and name. Their secrets belong to that tenant. A policy
        that has only this option and `backup` does not turn access control on.
      '';
    };
    backup = mkOption {
      type = types.nullOr (
        types.submodule {
          options = {
            inherit repository;
            schedule = schedule // {
              cron = schedule.cron // {
                default = "0 3 * * *";
              };
            };
            keep = schema.sectionOptions "Keep";
          };
        }
      );
      default = null;
      description = ''
        The scheduled backup of the cluster's state and keys. Its secrets belong to the tenant `cluster`, which only admins
        can use.
      '';
    };
  };
}
