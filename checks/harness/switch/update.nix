# New store paths of Blixard and HAProxy.
blixard:
let
  renew = package: package.overrideAttrs { isUpdated = true; };
in
{
  services.blixard.package = renew blixard.packages.x86_64-linux.blixard;
  nixpkgs.overlays = [ (_: previous: { haproxy = renew previous.haproxy; }) ];
}
