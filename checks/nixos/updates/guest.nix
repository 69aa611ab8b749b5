blixard: version:
{ pkgs, ... }:
let
  # Stands for the store image where the guest has none: a large file whose end differs between versions.
  image = pkgs.runCommand "test-image" { } "{ seq 2000000; echo ${version}; } > $out";
in
{
  imports = [ blixard.vmProfiles.minimal ];
  environment.etc."version".text = version;
  microvm.preStart = "test -s ${image}";
  blixard.vm.shareHostStore = version == "shared";
}
