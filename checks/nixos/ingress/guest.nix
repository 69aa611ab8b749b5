blixard: {
  imports = [ blixard.vmProfiles.web ];
  blixard.vm.ports.http = {
    port = 80;
    domains = [ "Wiki.example.test" ];
  };
  blixard.vm.network.egress = "none";
  blixard.vm.health.checks = [
    {
      kind = "http";
      port = 80;
      path = "/";
    }
  ];
}
