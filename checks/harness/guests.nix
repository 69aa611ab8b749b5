# The guests from the profiles that the scenario `real_nixos` deploys after the README's example.
profiles:
let
  on = host: [
    {
      label = "name";
      operator = "in";
      values = [ host ];
    }
  ];
  # The scenario pings this address, which stands for the internet but is private.
  outside.blixard.vm.network.allowTo = [ "10.77.0.254" ];
in
{
  web = {
    imports = [
      profiles.web
      outside
    ];
    blixard.vm.placement.constraints = on "beta";
    blixard.vm.ports.http = {
      port = 80;
      publish = 8081;
    };
  };
  database = {
    imports = [
      profiles.database
      outside
    ];
    blixard.profiles.database.sizeMib = 256;
    blixard.vm.placement.constraints = on "gamma";
    blixard.vm.secrets = [ "db-password" ];
    blixard.vm.ports.postgresql.port = 5432;
    services.openssh.enable = true;
    # An emulated guest takes minutes to generate the default RSA key.
    services.openssh.hostKeys = [
      {
        type = "ed25519";
        path = "/etc/ssh/ssh_host_ed25519_key";
      }
    ];
  };
  worker =
    { pkgs, ... }:
    {
      imports = [ profiles.worker ];
      environment.systemPackages = [ pkgs.jq ];
      blixard.profiles.worker.script = ''jq --null-input --raw-output '"the answer is \(6 * 7)"' '';
    };
}
