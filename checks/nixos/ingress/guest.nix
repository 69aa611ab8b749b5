blixard: {
  imports = [
    blixard.vmProfiles.lean
    blixard.vmProfiles.web
  ];
  blixard.vm.ports.http = {
    port = 80;
    domains = [ "Wiki.example.test" ];
    responseHeaders.X-Frame-Options = "DENY";
    allowClients = [ "192.0.2.0/24" ];
    allowClientsOn = [ "/admin" ];
  };
  # A second site, for which the first is the sign-in.
  blixard.vm.ports.private = {
    port = 81;
    domains = [ "wiki.example.test" ];
    paths = [ "/private" ];
    auth = {
      vm = "web";
      path = "/missing";
      except = [ "/private/ping" ];
      allowPreflight = true;
    };
  };
  services.nginx.appendHttpConfig = "server { listen 81; return 200 private; }";
  blixard.vm.network.egress = "none";
  blixard.vm.health.checks = [
    {
      kind = "http";
      port = 80;
      path = "/";
    }
    {
      kind = "http";
      port = 80;
      path = "/missing";
      headers.X-Forwarded-Proto = "https";
      status = 404;
    }
  ];
}
