# The options of the flake output `blixard.cluster`. The server validates the result again (`access/policy.rs` in
# blixard-core), so a flake may also write the plain value.
{ lib, ... }:
let
  inherit (lib) mkOption types;

  described = description: type: type // { inherit description; };
  size = types.either types.ints.unsigned (
    described ''size such as "4GiB"'' (types.strMatching "[0-9].*[A-Za-z]")
  );
  limit =
    type: example: description:
    mkOption {
      type = types.nullOr type;
      default = null;
      description = "${description} `null` is unlimited.";
      inherit example;
    };
  list =
    type: example: description:
    mkOption {
      type = types.listOf type;
      default = [ ];
      inherit example description;
    };
  flag =
    description:
    mkOption {
      type = types.bool;
      default = false;
      inherit description;
    };

  renewalLimit =
    description:
    mkOption {
      type = types.nullOr (
        types.either types.ints.unsigned (described ''duration such as "365d"'' (types.strMatching "[0-9].*[A-Za-z]"))
      );
      default = null;
      example = "365d";
      inherit description;
    };

  rateLimit = {
    perSecond = mkOption {
      type = types.ints.between 1 1000000;
      default = 50;
      description = "Sustained number of API calls per second that each server accepts from one user.";
    };
    burst = mkOption {
      type = types.ints.between 1 1000000;
      default = 500;
      description = "Number of API calls that an idle user can make at once.";
    };
  };

  tenant.options = {
    quota = {
      vms = limit types.ints.unsigned 20 "Maximum number of VMs, including stopped ones.";
      vcpus = limit types.ints.unsigned 32 "Maximum number of vCPUs of all VMs.";
      memoryMib = limit size "64GiB" "Maximum memory of all guests, plus each VM's `overheadMib` above 256 MiB.";
      diskMib = limit size "500GiB" "Maximum size of all local and ephemeral volumes, including kept ones, and of all snapshots.";
    };
    allow = {
      ports = list (types.ints.between 1 65535) [ 443 ] "The ports that VMs may publish, with TCP or UDP.";
      directories = list types.str [ "/srv/media" ] ''
        The host directories that VMs may share, without their subdirectories. `/nix/store` must be listed too, because
        it contains the closures of other tenants.
      '';
      imageDirectories = list types.str [ "/tank/shop" ] "The host directories below which VMs may use images in place.";
      devices = list types.str [ "0000:01:00.0" ] "The PCI devices that VMs may pass through.";
      bridges = list types.str [ "br0" ] "The bridges that the VMs' taps may name.";
      lan = flag "Whether VMs may use the network mode `lan`, macvtaps, and taps that name no bridge.";
      lans = list types.str [ "iot" ] "The LANs that VMs may name in `network.lans`. No `egress` applies there.";
      accounts = list types.str [ "media" ] "The Unix users and groups that a VM's `account` may name.";
      sharedVolumes = list types.str [ "media" ] "The shared volumes that VMs may use.";
      preemption = flag "Whether VMs may set `placement.preempts`, which can stop the VMs of any tenant.";
      domains = list types.str [ "*.shop.example.org" ] "The domains that VMs may have. A wildcard allows every name below it.";
      egress = mkOption {
        type = types.enum [
          "all"
          "internet"
          "none"
        ];
        default = "internet";
        description = "The widest `network.egress` that VMs may have.";
      };
      networks = list types.str [ "192.168.1.10" ] "The addresses and ranges beyond `egress` that `network.allowTo` may name.";
    };
  };

  user.options = {
    admin = flag "Whether the user has every role in every tenant, and manages the cluster.";
    roles = mkOption {
      type = types.attrsOf (
        types.enum [
          "viewer"
          "operator"
          "deployer"
        ]
      );
      default = { };
      example.shop = "deployer";
      description = "The user's role in each tenant. The tenants must be declared.";
    };
    logins = mkOption {
      type = types.nullOr (types.listOf types.str);
      default = null;
      example = [ "root@gamma" ];
      description = ''
        The Unix accounts that act as this user on the daemon's socket: `NAME` on any server, or `NAME@NODE` on one node.
        `null` stands for the user's own name.
      '';
    };
    rateLimit = mkOption {
      type = types.nullOr (types.submodule { options = rateLimit; });
      default = null;
      description = "The user's own rate limit, which replaces `blixard.cluster.rateLimit`.";
    };
    tokenRenewalLimitMs = renewalLimit "Replaces `blixard.cluster.tokenRenewalLimitMs` for this user. `0` allows no renewal.";
  };

  node.options.labels = mkOption {
    type = types.attrsOf types.str;
    default = { };
    example.zone = "dmz";
    description = "The node's labels. Once any node has a key here, every node's own label with that key is ignored.";
  };
in
{
  imports = [
    ./automation.nix
    ./backups.nix
    ./ingress.nix
  ];

  options.blixard.cluster = {
    tenants = mkOption {
      type = types.attrsOf (types.submodule tenant);
      default = { };
      description = "The tenants, by name. A tenant that is not declared has no limits, and only admins can use it.";
    };
    users = mkOption {
      type = types.attrsOf (types.submodule user);
      default = { };
      description = "The users, by name. The user `admin` is built in, and cannot be declared.";
    };
    nodes = mkOption {
      type = types.attrsOf (types.submodule node);
      default = { };
      description = "The nodes whose labels are fixed, by name. A node takes or leaves such a name only with an admin's approval.";
    };
    tokenRenewalLimitMs = renewalLimit ''
      How long after its creation `blixard token renew` can keep an API token valid, at most 5 years. `null` allows no
      renewal.
    '';
    inherit rateLimit;
  };
}
