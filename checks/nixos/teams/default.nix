# Applies a policy, and deploys with a token from another machine through the TLS listener.
{ blixard, infra, ... }:
let
  hello = {
    imports = [ blixard.vmProfiles.minimal ];
    blixard.vm.tenant = "shop";
  };
  policy = ''
    blixard.cluster = {
      tenants.shop = { quota = { vms = 1; memoryMib = "4GiB"; }; allow.directories = [ "/nix/store" ]; };
      tenants.blog = { };
      tokenRenewalLimitMs = "100d";
      users.ci.roles.shop = "deployer";
      users.alice.roles.shop = "viewer";
      users.bob.roles.blog = "deployer";
      nodes.server.labels.zone = "safe";
    };
  '';
  # `spare` exceeds the quota, so it is never built.
  flake = infra.flakeWith policy ''
    {
      hello = { imports = [ blixard.vmProfiles.minimal ]; blixard.vm.tenant = "shop"; };
      spare = { imports = [ blixard.vmProfiles.minimal ]; blixard.vm.tenant = "shop"; };
    }
  '';
in
{
  nodes.server = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    services.blixard = {
      openFirewall = true;
      settings.api.listen = "[::]:7443";
    };
    virtualisation.additionalPaths = infra.sources ++ infra.runners { inherit hello; };
    environment.etc."infra/flake.nix".source = "${flake}/flake.nix";
  };
  nodes.laptop = {
    imports = [ (import ../laptop.nix { inherit blixard infra; }) ];
    environment.etc."infra/flake.nix".source = "${flake}/flake.nix";
  };
}
