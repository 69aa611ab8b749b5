# Blixard settings for the guests of the NixOS tests, which are emulated and therefore slow.
{ config, lib, ... }:
{
  blixard.vm.kvm = "unused";
  blixard.vm.health.deadlineMs = 600000;
  # NixOS allows two minutes, which include `initdb`.
  systemd.services = lib.mkIf config.services.postgresql.enable {
    postgresql.serviceConfig.TimeoutSec = lib.mkForce 600;
  };
}
