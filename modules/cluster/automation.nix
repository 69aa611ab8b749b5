# The options of `blixard.cluster` for GitOps and notifications.
{ lib, ... }:
let
  inherit (lib) mkOption types;

  secret =
    example: description:
    mkOption {
      type = types.nullOr types.str;
      default = null;
      inherit example description;
    };
  keys =
    description:
    mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "ssh-ed25519 AAAAC3…" ];
      inherit description;
    };
  withUnit = description: types.either types.ints.positive (types.strMatching "[0-9].*[A-Za-z]" // { inherit description; });

  repository.options = {
    url = mkOption {
      type = types.str;
      example = "git@git.example.org:ops/infra.git";
      description = "The repository, as `ssh://USER@HOST/PATH`, `USER@HOST:PATH` or `https://HOST/PATH`.";
    };
    branch = mkOption {
      type = types.str;
      default = "main";
      description = "The branch whose newest commit is deployed.";
    };
    directory = mkOption {
      type = types.str;
      default = "";
      example = "nix/vms";
      description = "The directory of `flake.nix`, if that is not the repository's root.";
    };
    user = mkOption {
      type = types.str;
      example = "ci";
      description = "The user with whose roles the commits are deployed: one of `users`, or the built-in `admin`.";
    };
    prune = mkOption {
      type = types.bool;
      default = false;
      description = "Whether VMs that a commit removes are deleted, as by `deploy --prune`. Their volumes stay.";
    };
    credentialSecret = secret "admin/deploy-key" "The secret with the private SSH key, or with `USER:TOKEN` for HTTPS.";
    credentialForInputs = mkOption {
      type = types.bool;
      default = false;
      description = "Whether Git inputs on the same server are fetched with that credential. Everyone who can push can then read all that it can.";
    };
    knownHosts = keys "The server's public SSH keys, or the lines that `ssh-keyscan` prints. SSH needs at least one.";
    signers = keys "The public SSH keys of which one must have signed the newest commit. With none, any commit is deployed.";
    intervalMs = mkOption {
      type = withUnit ''duration such as "5m"'';
      default = "1m";
      description = "The time between two polls, from 1 second to 1 day.";
    };
    maxSizeMib = mkOption {
      type = withUnit ''size such as "1GiB"'';
      default = 256;
      description = "The limit for the branch's packed history, and for the files of a commit. At most 2 GiB.";
    };
  };

  receiver.options = {
    urlSecret = mkOption {
      type = types.str;
      example = "admin/ntfy";
      description = "The secret with the webhook's URL.";
    };
    format = mkOption {
      type = types.enum [
        "text"
        "slack"
        "json"
      ];
      default = "text";
      description = "The body of a message: plain text as for ntfy, Slack's format, or JSON for programs.";
    };
    heartbeatUrlSecret = secret "admin/heartbeat" ''
      The secret with the URL of an outside monitor. The leader requests it each minute, while it has a quorum and this
      receiver accepts messages.
    '';
  };
in
{
  options.blixard.cluster = {
    gitops = mkOption {
      type = types.attrsOf (types.submodule repository);
      default = { };
      description = "The Git repositories that the cluster polls and deploys, by name. They do not turn access control on.";
    };
    notifications = mkOption {
      type = types.attrsOf (types.submodule receiver);
      default = { };
      description = "The webhooks that get the cluster's problems and recoveries, by name. They do not turn access control on.";
    };
  };
}
