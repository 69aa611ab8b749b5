# To use packages, begin this file with `{ pkgs, ... }:`.
{
  blixard.vm = {
    memory = 768;
    # An update boots beside the running VM, which serves until the new one is healthy. Remove this line for a service
    # with data, which then gets a volume.
    update.strategy = "surge";
    # Port 8080 opens on every address of the machine, including public ones.
    ports.http = {
      port = 80;
      publish = 8080;
    };
  };
}
