# Uses busybox to apply the addresses and services that profiles and tests configure, as NixOS would in a guest.
{ config, lib, ... }:
let
  wired = config.systemd.network.networks."20-wired" or { };
  perform = lib.concatMapStrings (line: line + "\n");
  nginx = config.services.nginx.virtualHosts.default or { };
  # Whether the root of nginx is the guest's first volume.
  servesVolume = lib.take 1 mountPoints == [ nginx.root or "" ];
  mountPoints = lib.remove null (lib.catAttrs "mountPoint" config.microvm.volumes or [ ]);
in
{
  standin.init = lib.mkBefore ''
    ${lib.optionalString (config.environment.etc ? version) ''
      echo "version ${config.environment.etc.version.text}"
    ''}
    ${perform (
      map (address: "ip link set eth0 up; ip address add ${address} dev eth0") wired.address or [ ]
    )}
    ${lib.optionalString (config.systemd.services ? blixard-network) ''
      value() { cat /run/credentials/@system/$1; }
      ip link set lo up
      ip link set eth0 mtu $(value blixard.mtu) up
      ip address add $(value blixard.address)/32 dev eth0
      ip route add $(value blixard.gateway) dev eth0
      ip route add default via $(value blixard.gateway)
      mkdir -p /etc
      echo "nameserver $(value network.dns)" > /etc/resolv.conf
    ''}
    ${lib.optionalString config.services.nginx.enable ''
      mkdir /www
      echo "it works" > /www/index.html
      echo "${lib.removePrefix "200 " nginx.locations."= /healthz".return or ""}" > /www/healthz
      ${lib.optionalString servesVolume "mount -t ext4 /dev/vda /www"}
      httpd -h /www
    ''}
    ${lib.optionalString config.services.postgresql.enable ''
      while true; do nc -l -p 5432 < /dev/null > /dev/null; done &
    ''}
  '';
}
