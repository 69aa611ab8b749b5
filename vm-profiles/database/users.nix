# Databases whose owners log in from other VMs, with generated passwords.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (config.blixard.profiles.database) databases;
  inherit (config.services) postgresql;
  names = lib.attrNames databases;
  secrets = lib.catAttrs "secret" (lib.attrValues databases);

  database =
    { name, ... }:
    {
      options.secret = lib.mkOption {
        type = lib.types.strMatching "[A-Za-z0-9][A-Za-z0-9._-]*";
        default = "db-${name}";
        defaultText = lib.literalMD "`db-NAME`";
        description = "The secret with the user's password. Add it to `blixard.vm.secrets` of the VMs that log in.";
      };
    };

  # psql reads each password itself, so that it is in no command line, and the server logs no statement.
  script = pkgs.writeText "passwords.sql" (
    ''
      set log_statement = 'none';
      set log_min_duration_statement = -1;
      set log_min_error_statement = 'panic';
    ''
    + lib.concatMapStrings (name: ''
      \set password `cat "$CREDENTIALS_DIRECTORY/${databases.${name}.secret}"`
      alter role "${name}" password :'password';
    '') names
  );
in
{
  options.blixard.profiles.database.databases = lib.mkOption {
    type = lib.types.attrsOf (lib.types.submodule database);
    default = { };
    example.shop = { };
    description = "Databases to create, each with an owner of the same name. The first deployment generates the owner's password, and every start sets it. Removing an entry ends the logins from other VMs, and deletes no data.";
  };

  config = lib.mkIf (databases != { }) {
    assertions = map (name: {
      assertion = builtins.match "[a-z][a-z0-9_-]{0,62}" name != null && builtins.match "postgres|public|none|pg_.*|template[01]" name == null;
      message = "blixard.profiles.database.databases: ${builtins.toJSON name} is reserved or invalid; use up to 63 lower-case letters, digits, `-` and `_`, and begin with a letter.";
    }) names;

    blixard.vm = {
      generatedSecrets = lib.genAttrs secrets (_: { replaceable = true; });
      # The VMs that wait for this one can then log in.
      health.units = lib.mkIf (config.blixard.vm.agent.enable && config.blixard.vm.kind == "service") [
        "postgresql.service"
        "postgresql-passwords.service"
      ];
    };

    services.postgresql = {
      ensureDatabases = names;
      ensureUsers = map (name: {
        inherit name;
        ensureDBOwnership = true;
      }) names;
      authentication = lib.concatMapStrings (name: ''
        host "${name}" "${name}" all scram-sha-256
      '') names;
    };

    systemd.services.postgresql-passwords = {
      description = "Set the passwords of the databases' owners";
      # Also after a first start of the server has failed.
      wantedBy = [ "postgresql.service" ];
      requires = [ "postgresql.service" ];
      after = [
        "postgresql.service"
        "postgresql-setup.service"
      ];
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
        User = "postgres";
        ImportCredential = secrets;
        ExecStart = "${postgresql.package}/bin/psql --quiet --set=ON_ERROR_STOP=1 --port=${toString postgresql.settings.port} --file=${script}";
      };
    };
  };
}
