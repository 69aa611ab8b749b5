# The spec's `agent`: the socket on which the hypervisor offers the agent's channel. A guest has at most one vsock
# device, so the agent shares a device that the user has configured.
{ config, lib }:
let
  inherit (config) microvm;
  # The socket of a vsock device that microvm.nix adds.
  notifySocket = "notify.vsock";

  # cloud-hypervisor accepts both `--vsock=VALUE` and `--vsock VALUE`.
  arguments = lib.concatStringsSep " " microvm.cloud-hypervisor.extraArgs;
  named = builtins.match ".*--vsock[ =]([^ ]*,)?socket=([^ ,]+).*" arguments;

  vsock = socket: {
    transport = "vsock";
    inherit socket;
  };
in
{
  cloud-hypervisor = vsock (if named == null then notifySocket else lib.last named);
  firecracker = vsock (microvm.firecracker.extraConfig.vsock.uds_path or notifySocket);
}
.${microvm.hypervisor} or {
  transport = "serial";
  socket = "agent.sock";
}
