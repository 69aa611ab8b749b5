# Lets a machine build without a network, and with Debian's programs.
{ lib, ... }:
{
  documentation.enable = false;
  nix.settings = {
    substituters = lib.mkForce [ ];
    flake-registry = "";
    # runtime.py has the same list.
    sandbox-paths = [
      "/usr/lib=/usr/debian/lib"
      "/usr/libexec=/usr/debian/libexec"
      "/usr/share=/usr/debian/share"
      "/lib64=/usr/debian/lib64"
      "/bin/sh=/usr/debian/sh"
    ];
  };
}
