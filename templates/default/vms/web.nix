{
  blixard.vm = {
    memory = 768;
    # Port 8080 opens on every address of the machine, including public ones.
    ports.http = {
      port = 80;
      publish = 8080;
    };
  };
}
