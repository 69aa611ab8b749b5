# To use packages, begin this file with `{ pkgs, ... }:`.
{
  # Port 8080 opens on every address of every host, including public ones.
  blixard.vm.ports.http = {
    port = 80;
    publish = 8080;
    # Put your own name here, and point its DNS records at alpha and beta.
    domains = [ "web.example.org" ];
  };
  blixard.vm.labels.app = "web";
}
