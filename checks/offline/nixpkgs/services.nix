# Does with busybox what NixOS would do in a guest with the options that profiles and tests set: addresses and services.
{ config, lib, ... }:
let
  wired = config.systemd.network.networks."20-wired" or { };
  perform = lib.concatMapStrings (line: line + "\n");
  nginx = config.services.nginx.virtualHosts.default or { };
  # The volume that nginx serves, if its root is a mount point.
  site = if nginx.root or null == null then null else config.fileSystems.${builtins.unsafeDiscardStringContext "${nginx.root}"} or null;
in
{
  standin.init = lib.mkBefore ''
    ${lib.optionalString (config.environment.etc ? version) ''
      echo "version ${config.environment.etc.version.text}"
    ''}
    ${perform (
      map (address: "ip link set eth0 up; ip address add ${address} dev eth0") wired.address or [ ]
    )}
    ${lib.optionalString config.services.nginx.enable ''
      mkdir /www
      echo "it works" > /www/index.html
      echo "${lib.removePrefix "200 " nginx.locations."= /healthz".return or ""}" > /www/healthz
      ${lib.optionalString (site != null) "mount -t ${site.fsType} ${site.device} /www"}
      httpd -h /www
    ''}
    ${lib.optionalString config.services.postgresql.enable ''
      while true; do nc -l -p 5432 < /dev/null > /dev/null; done &
    ''}
  '';
}
