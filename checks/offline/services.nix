# Adapts a Blixard guest to the nixpkgs stand-in: fewer resources, and busybox scripts in place of its services.
{ config, lib, ... }:
let
  mount = mountPoint: ''
    mkdir -p ${mountPoint}
    mount -t ${config.fileSystems.${mountPoint}.fsType} "$(findfs LABEL=${
      lib.removePrefix "/dev/disk/by-label/" config.fileSystems.${mountPoint}.device
    })" ${mountPoint}
    echo "run" >> ${mountPoint}/runs
    echo; echo "blixard-volume ${mountPoint} was seen by $(wc -l < ${mountPoint}/runs) runs"
  '';
in
{
  # busybox needs far less memory than the services that the profile is sized for.
  blixard.vm.memory = 192;
  blixard.vm.vcpus = 1;
  # Only guests with ports need the cluster network.
  blixard.vm.interfaces = lib.mkIf (config.blixard.vm.ports == { }) (lib.mkDefault [ ]);
  microvm.shares = lib.mkIf (!config.blixard.vm.shareHostStore) [
    {
      tag = "ro-store";
      source = "/nix/store";
      mountPoint = "/nix/.ro-store";
    }
  ];
  standin.init = ''
    ${lib.concatMapStrings mount (lib.sortOn (path: path != "/var") (lib.catAttrs "mountPoint" config.blixard.vm.volumes))}
    ${lib.optionalString (config.systemd.services ? blixard-worker) ''
      # Ends the guest as the profile `worker` does on QEMU's machine `microvm`.
      set -- $(tr '\0' ' ' 2>/dev/null </run/credentials/@system/blixard.arguments)
      (${config.blixard.profiles.worker.script})
      status=$?
      echo "<0>blixard: task exited with status $status." > /dev/kmsg
      if [ $status = 0 ]; then poweroff -f; else echo b > /proc/sysrq-trigger; fi
    ''}
  '';
}
