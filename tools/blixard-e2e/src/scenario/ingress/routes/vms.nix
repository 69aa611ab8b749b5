# The VMs of steps.sh, which selects their settings with files beside this one.
{
  outputs =
    _:
    let
      has = name: builtins.pathExists (./. + "/${name}");
      on = node: [
        {
          label = "blixard/node";
          operator = "in";
          values = [ node ];
        }
      ];
      vm =
        page: spec:
        derivation {
          name = "runner";
          system = "x86_64-linux";
          builder = "/bin/sh";
          PATH = "/usr/bin:/bin";
          script = "#!/bin/sh\nexec /usr/bin/perl /usr/local/lib/guest.pl ${page}";
          args = [
            "-ec"
            ''mkdir -p $out/bin; echo "$script" >$out/bin/microvm-run; chmod 755 $out/bin/*''
          ];
        }
        // {
          blixard = {
            schema = 1;
            kvm = "unused";
            resources.vcpus = 1;
            resources.memoryMib = 128;
            identity = { };
            network = { };
            health.activeForMs = 0;
            health.checks = [
              {
                kind = "tcp";
                port = 8000;
              }
            ];
            placement.constraints = on "n1";
          }
          // spec;
        };
      route = port: name: more: { inherit port; } // (if has "auth.nix" then { domains = [ "${name}.example.localhost" ]; } // more else { });
      auth = import ./auth.nix;
    in
    {
      microvms = {
        site = vm "site" {
          ports.http = route 8000 "site" {
            redirectFrom = [ "www.example.localhost" ];
            responseHeaders.X-Text = ''%[src] "$HOME" 'a' # \n${if has "update" then "2" else ""}'';
          };
          ports.grpc = route 8001 "site" {
            paths = [ "/blixard.v1.VmService" ];
            speaks = "h2c";
          };
          ports.tls = route 8002 "site" {
            paths = [ "/api/tls" ];
            speaks = "https";
          };
        };
        api = vm "api" {
          ports.http = route 8000 "site" { paths = [ "/api" ]; };
          ports.same-number-as-the-proxy = {
            port = 8000;
            publish = 8480;
          };
        };
        sso = vm "sso" {
          ports.http = route 4180 "sso" { };
          ports.provider = route 8003 "id" { };
          network.allowFrom = if has "allowed" then [ "shop" ] else [ ];
        };
        wiki = vm (if has "update" then "updated" else "wiki") {
          replicas = 2;
          ports.http = route 8000 "wiki" { inherit auth; };
        };
        far = vm "far" {
          placement.constraints = on "n3";
          ports.http = route 8000 "far" { inherit auth; };
        };
        shop = vm "shop" {
          tenant = "shop";
          ports.http = route 8000 "shop" (if has "shop.nix" then import ./shop.nix else { });
        };
      };
    };
}
