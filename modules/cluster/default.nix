# Evaluates the value of `blixard.cluster` with its options, and checks the rules that involve several of them.
{ lib }:
settings:
let
  evaluated = lib.evalModules {
    modules = [
      ./options.nix
      {
        _file = "the argument of mkCluster";
        blixard.cluster = settings;
      }
    ];
  };
  inherit (evaluated.config.blixard) cluster;

  problemsOf =
    name: user:
    lib.optional (name == "admin") "blixard.cluster.users.admin: the user admin is built in; choose another name"
    ++ map (
      tenant:
      "blixard.cluster.users.${name}.roles.${tenant}: tenant ${tenant} is not declared; add `tenants.${tenant} = { };`"
    ) (lib.filter (tenant: !cluster.tenants ? ${tenant}) (lib.attrNames user.roles));
  problems = lib.concatLists (lib.mapAttrsToList problemsOf cluster.users);

  # Older servers refuse these keys.
  withoutUnused = unused: lib.filterAttrs (key: value: !unused ? ${key} || unused.${key} != value);
  tenantOf =
    tenant:
    tenant
    // {
      allow = withoutUnused {
        domains = [ ];
        egress = "internet";
        networks = [ ];
        lans = [ ];
        imageDirectories = [ ];
      } tenant.allow;
    };
  repositoryOf = withoutUnused {
    uploadKibPerSecond = null;
    check = {
      schedule.cron = "0 12 * * 0";
      schedule.timeZone = "UTC";
      parts = 12;
    };
  };
  policy =
    withoutUnused
      {
        nodes = { };
        backupRepositories = { };
        backup = null;
        ingress = null;
        gitops = { };
        notifications = { };
        tokenRenewalLimitMs = null;
      }
      (
        cluster
        // {
          tenants = lib.mapAttrs (_: tenantOf) cluster.tenants;
          backupRepositories = lib.mapAttrs (_: lib.mapAttrs (_: repositoryOf)) cluster.backupRepositories;
          backup = lib.mapNullable (backup: backup // { repository = repositoryOf backup.repository; }) cluster.backup;
          ingress = lib.mapNullable (withoutUnused { plainHttp = [ ]; }) cluster.ingress;
          gitops = lib.mapAttrs (_: withoutUnused { credentialForInputs = false; }) cluster.gitops;
          users = lib.mapAttrs (_: withoutUnused { tokenRenewalLimitMs = null; }) cluster.users;
        }
      );
in
if problems == [ ] then policy else throw (lib.concatLines problems)
