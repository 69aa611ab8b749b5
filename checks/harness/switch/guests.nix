# Two scripts that stand in for guests. `web` is fenced with the lease, and the volume of `db` puts it into the other slice.
nixpkgs:
let
  pkgs = nixpkgs.legacyPackages.x86_64-linux;
  guest =
    seconds: spec:
    let
      run = pkgs.writeShellScript "run" ''
        echo started >> life
        trap 'sleep ${toString seconds}; echo stopped >> life; exit 0' TERM
        echo $$ > pid
        ${pkgs.perl}/bin/perl ${../../../tools/blixard-e2e/src/tap_guest/server.pl} one &
        wait
      '';
    in
    pkgs.linkFarm "runner" {
      "bin/microvm-run" = run;
      "bin/microvm-shutdown" = pkgs.writeShellScript "shutdown" "kill $(<pid)";
    }
    // {
      blixard = spec // {
        schema = 1;
        canShutdown = true;
        resources.vcpus = 1;
        resources.memoryMib = 32;
        network = { };
        identity = { };
      };
    };
in
{
  web = guest 1 {
    ports.http = {
      port = 80;
      publish = 8080;
      domains = [ "web.example.com" ];
    };
  };
  # It is still shutting down when systemd would restart the other.
  db = guest 5 {
    volumes = [
      {
        name = "data";
        image = "data.img";
        sizeMib = 8;
      }
    ];
  };
}
