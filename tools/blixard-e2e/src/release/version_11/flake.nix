{
  description = "Sleeping runners with the spec keys that release 0.3.0 added";

  outputs =
    _:
    let
      runner =
        spec:
        import ./runner.nix "sleeper" "" "exec sleep infinity" (
          spec
          // {
            placement.constraints = [
              {
                label = "blixard/node";
                operator = "in";
                values = [ "n1" ];
              }
            ];
          }
        );
      stateShare = tag: source: {
        inherit tag source;
        protocol = "virtiofs";
        socket = "${tag}.sock";
        mountPoint = "/${tag}";
        state = true;
      };
      withData =
        name: shares:
        runner {
          shares = [ (stateShare "var" "var") ] ++ shares;
          volumes = [
            {
              name = "disk";
              image = "/tank/images/${name}.img";
              sizeMib = 4;
            }
          ];
          backup = {
            to = "local";
            schedule = null;
            startEmpty = true;
          };
        };
    in
    {
      microvms = {
        files = withData "files" [ (stateShare "media" "/tank/media") ];
        # A sleeping runner must stop for a copy, and `files` must never stop.
        copied = withData "copied" [ ];
        hub = runner {
          identity = { };
          network = {
            ipv6 = true;
            lans.home = { };
          };
        };
      };
    };
}
