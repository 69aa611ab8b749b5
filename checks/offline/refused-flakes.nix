# The cases of `refused.nix` that are policies or whole flakes.
inputs:
let
  inherit (inputs) blixard;
  inherit (import (blixard.templates.default.path + "/flake.nix")) outputs;

  ofCluster = settings: expectedError: {
    value = builtins.toJSON (blixard.lib.mkCluster settings);
    inherit expectedError;
  };
in
{
  # Invalid policies.
  unknown-quota = ofCluster { tenants.shop.quota.memory = 1; } "blixard.cluster.tenants.shop.quota.memory";
  quota-without-unit = ofCluster {
    tenants.shop.quota.diskMib = "500";
  } "blixard.cluster.tenants.shop.quota.diskMib";
  unknown-tenant-role = ofCluster {
    tenants.shop = { };
    users.ci.roles.shop = "admin";
  } "blixard.cluster.users.ci.roles.shop";
  role-in-undeclared-tenant = ofCluster { users.ci.roles.shop = "viewer"; } "tenant shop is not declared";
  renewal-limit-without-unit = ofCluster { tokenRenewalLimitMs = "365"; } "blixard.cluster.tokenRenewalLimitMs";
  declared-admin = ofCluster { users.admin = { }; } "the user admin is built in";

  # Invalid flakes.
  template-without-a-machine = {
    value =
      (outputs {
        inherit blixard;
        inherit (inputs) nixpkgs;
        self = { };
      }).nixosConfigurations.alpha.config.system.build.toplevel.drvPath;
    expectedError = "configuration.nix is the template's";
  };
  error-in-an-inline-guest = {
    value = (blixard.lib.mkMicrovms { } { site.blixard.vm.memory = true; }).site.drvPath;
    expectedError = "In `microvms.site': true";
  };
  module-in-place-of-a-runner = {
    value = (blixard.lib.deployChecks { microvms.web.services.nginx.enable = true; }).x86_64-linux;
    expectedError = "write `microvms = blixard.lib.mkMicrovms";
  };
  checked-policy = {
    value = (blixard.lib.deployChecks { blixard.cluster.users.admin = { }; }).x86_64-linux.policy.drvPath;
    expectedError = "the user admin is built in";
  };
  test-of-a-service-that-never-starts = {
    value =
      (blixard.lib.mkTest {
        microvms = blixard.lib.mkMicrovms { } { web.systemd.services.app.script = "sleep infinity"; };
      } { }).drvPath;
    expectedError = "nothing starts systemd.services.app";
  };
  nothing-to-deploy = {
    value = (blixard.lib.deployApps { }).x86_64-linux.deploy.program;
    expectedError = "deployApps: the flake has neither the output `microvms` nor `blixard.microvmNix`";
  };
}
