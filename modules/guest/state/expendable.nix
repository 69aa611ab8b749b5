# Paths whose contents a restart may erase. Each is a directory or a file.
{
  # Directories that NixOS modules declare. They are no reason for a volume.
  directories = [
    "/dev"
    "/etc"
    "/nix"
    "/proc"
    "/run"
    "/sys"
    "/tmp"
    "/var/cache"
    "/var/empty"
    "/var/lib/chrony"
    "/var/lib/dhcpcd"
    "/var/lib/lastlog"
    "/var/lib/nftables"
    "/var/lib/systemd"
    "/var/lock"
    "/var/log"
    "/var/run"
    "/var/tmp"
    # Their services download or measure the contents again.
    "/var/lib/GeoIP"
    "/var/lib/dnscrypt-proxy"
    "/var/lib/ntp"
    "/var/lib/private/dnscrypt-proxy"
    "/var/lib/unbound"
  ];

  # Only the agent's search needs these. A missing entry blocks the deployments of a stateless guest.
  writtenAtRuntime = [
    # Activation and the boot.
    "/bin"
    "/lib"
    "/lib64"
    "/sbin"
    "/usr"
    "/var/.updated"
    "/var/lib/nixos"
    # System services.
    "/var/db/dhcpcd"
    "/var/db/nscd"
    "/var/db/sudo"
    "/var/lib/dbus"
    "/var/lib/logrotate"
    "/var/lib/logrotate.status"
    "/var/lib/nfs"
    "/var/lib/nginx"
    "/var/lib/private/systemd"
    "/var/lib/sudo"
    "/var/lib/wtmpdb"
    "/var/spool/nginx"
    # Nix, and the programs that an administrator runs in `blixard vm exec`.
    "/root/.config/htop"
    "/root/.config/procps"
    "/root/.lesshst"
    "/root/.local/share/nano"
    "/root/.local/share/nix"
    "/root/.local/state"
    "/root/.nix-channels"
    "/root/.nix-defexpr"
    "/root/.ssh/known_hosts"
    "/root/.ssh/known_hosts.old"
    "/root/.viminfo"
    "/root/.wget-hsts"
  ];
}
