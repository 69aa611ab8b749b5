# The documentation, with the option pages generated from the modules.
{
  lib,
  runCommand,
  nixosOptionsDoc,
  self,
}:
let
  evaluated =
    modules:
    lib.evalModules {
      modules = modules ++ [
        {
          options._module.args = lib.mkOption { internal = true; };
          config._module = {
            check = false;
            args.pkgs = self.inputs.nixpkgs.legacyPackages.x86_64-linux;
          };
        }
      ];
    };
  page =
    prefix: modules:
    (nixosOptionsDoc {
      options = lib.getAttrFromPath prefix (evaluated modules).options;
      warningsAreErrors = true;
    }).optionsCommonMark;
in
runCommand "blixard-docs" { } ''
  mkdir -p $out/share/doc/blixard
  cp -r ${../docs}/. $out/share/doc/blixard
  chmod -R u+w $out/share/doc/blixard
  cp ${
    page [ "services" "blixard" ] [ ../modules/blixard/options.nix ]
  } $out/share/doc/blixard/reference/options-host.md
  cp ${
    page [ "blixard" "vm" ] [ ../modules/guest/options.nix ]
  } $out/share/doc/blixard/reference/options-guest.md
  cp ${
    page [ "blixard" "profiles" ] (lib.attrValues self.vmProfiles)
  } $out/share/doc/blixard/reference/options-profiles.md
  cp ${
    page [ "blixard" "cluster" ] [ ../modules/cluster/options.nix ]
  } $out/share/doc/blixard/reference/options-cluster.md
''
