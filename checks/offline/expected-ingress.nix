# Facts about domains, outbound limits and the ingress, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib node settingsOf sharedPackages;
  inherit (inputs) blixard;
  is = expected: expr: { inherit expr expected; };

  runner =
    vm:
    (blixard.lib.mkMicrovms { modules = [ sharedPackages ]; } {
      web = {
        imports = [ blixard.vmProfiles.minimal ];
        blixard.vm = lib.recursiveUpdate { ports.http.port = 80; } vm;
      };
    }).web;
  route = {
    domains = [ "wiki.example.org" ];
    allowClients = [ "10.0.0.0/8" ];
    allowClientsOn = [ "/wiki/admin" ];
    paths = [ "/wiki" ];
    redirectFrom = [ "www.example.org" ];
    responseHeaders.X-Frame-Options = "DENY";
    speaks = "h2c";
    auth = {
      vm = "sso";
      port = "http";
      path = "/";
      headers = [ "Remote-User" ];
      except = [ ];
    };
  };
  plain = runner { };
  routed = runner { ports.http = route; };
  limited = runner { network.egress = "none"; };

  enabled = node { ingress.enable = true; };
  behind = node {
    ingress = {
      enable = true;
      behindProxy = "127.0.0.1:8480";
    };
  };
  plainPolicy = blixard.lib.mkCluster {
    tenants.shop = { };
    users.ci = { };
  };
  keysOf = policy: lib.attrNames policy ++ lib.attrNames (policy.tenants.shop.allow // policy.users.ci);
  newKeys = lib.intersectLists [
    "gitops"
    "notifications"
    "ingress"
    "domains"
    "speaks"
    "auth"
    "networks"
    "tokenRenewalLimitMs"
  ];
in
lib.runTests {
  testDomainsKeepTheRunner = is plain.outPath routed.outPath;
  testDomainsReachTheSpec = is (plain.blixard.ports.http // route) routed.blixard.ports.http;
  testGuardedPathsReachTheSpec =
    is [ "/wiki/admin" ]
      (runner { ports.http = lib.recursiveUpdate route { auth.only = [ "/wiki/admin" ]; }; }).blixard.ports.http.auth.only;
  testSignInBesideOtherInterfacesOpensItsPortOnlyOnTheClusterNetwork =
    let
      guest = runner { ports.http = lib.recursiveUpdate route { auth.allowOtherInterfaces = true; }; };
      inherit ((guest.extendModules { modules = [ blixard.vmProfiles.web ]; }).config.networking) firewall;
    in
    is [ [ ] [ 80 ] ] [ firewall.allowedTCPPorts firewall.interfaces.guest0.allowedTCPPorts ];
  testOpenPortBesideOtherInterfacesIsReported =
    let
      guest = runner { ports.http = lib.recursiveUpdate route { auth.allowOtherInterfaces = true; }; };
      inherit (guest.extendModules { modules = [ { networking.firewall.allowedTCPPorts = [ 80 ]; } ]; }) config;
    in
    is true (lib.any (lib.hasInfix "port 80 is open on the guest's other interfaces") config.warnings);
  testAllowPreflightReachesTheSpec =
    is true
      (runner { ports.http = lib.recursiveUpdate route { auth.allowPreflight = true; }; })
      .blixard.ports.http.auth.allowPreflight;
  testEgressReachesTheSpec = is "none" limited.blixard.network.egress;
  testEgressIsTheInternetByDefault = is "internet" plain.blixard.network.egress;
  testUserInterfaceHasAnOutboundLimit =
    let
      interface = {
        kind = "user";
        id = "out";
        mac = "02:00:00:00:07:01";
      };
      inherit ((runner { interfaces = [ interface ]; ports = lib.mkForce { }; }).blixard) network;
    in
    is [ "none" "internet" ] [ network.mode network.egress ];
  testOwnTapTakesAnOutboundLimit =
    let
      interface = {
        kind = "tap";
        id = "vm-web";
        mac = "02:00:00:00:07:01";
      };
      settings = { interfaces = [ interface ]; ports = lib.mkForce { }; network.allowTo = [ "192.168.1.10" ]; };
    in
    is [ "192.168.1.10" ] (runner settings).blixard.network.allowTo;
  testOnlyItsOwnerMakesAHostARouter = is [ false true ] (
    map (host: (settingsOf host).network.forward_all) [
      (node { })
      (node { bridge = { enable = true; nat = true; addresses = [ "10.79.0.1/24" ]; }; })
    ]
  );
  # Older builders and servers refuse these keys.
  testUnusedKeysOfAGuestAreOmitted = is [ ] (
    newKeys (lib.attrNames (plain.blixard.ports.http // plain.blixard.network))
  );
  testUnusedKeysOfAPolicyAreOmitted = is [ ] (newKeys (keysOf plainPolicy));

  testIngressIsOffByDefault = is false (settingsOf (node { }) ? ingress);
  testIngressReachesTheDaemon = is { enable = true; } (settingsOf enabled).ingress;
  testBehindProxyReachesTheDaemon = is "127.0.0.1:8480" (settingsOf behind).ingress.behind_proxy;
  testBehindProxyOpensNoPort = is [ ] behind.config.networking.firewall.allowedTCPPorts;
  testIngressOpensItsPorts = is [ 80 443 ] enabled.config.networking.firewall.allowedTCPPorts;
}
