{
  blixard.vm = {
    memory = 768;
    # An update boots beside the running VM, which serves until the new one is healthy.
    update.strategy = "surge";
    # Port 8080 opens on every address of the machine, including public ones.
    ports.http = {
      port = 80;
      publish = 8080;
    };
  };
}
