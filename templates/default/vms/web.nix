# To use packages, begin this file with `{ pkgs, ... }:`.
{
  blixard.vm = {
    memory = 768;
    # An update boots beside the running VM, which serves until the new one is healthy.
    update.strategy = "surge";
    # A restart erases the guest's files. For a service with data, replace the strategy with the next line, and set
    # `system.stateVersion`.
    # state = "20GiB";
    # Port 8080 opens on every address of the machine, including public ones.
    ports.http = {
      port = 80;
      publish = 8080;
    };
  };
}
