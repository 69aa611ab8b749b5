let
  # Appends a line at each boot.
  counter = serviceConfig: file: {
    wantedBy = [ "multi-user.target" ];
    script = "echo boot >> ${file}";
    serviceConfig = serviceConfig // {
      Type = "oneshot";
      RemainAfterExit = true;
    };
  };
in
{
  system.stateVersion = "26.05";
  blixard.vm = {
    state = "64MiB";
    update.strategy = "switch";
    stopTimeoutMs = 180000;
    volumes = [
      {
        name = "home";
        sizeMib = 16;
        mountPoint = "/srv/app";
      }
    ];
    secretFiles.token = {
      owner = "app";
      path = "/etc/app's files/token";
    };
    ports.http = {
      port = 80;
      publish = 8080;
    };
    ports.admin = {
      port = 81;
      publish = 8081;
    };
  };

  services.nginx = {
    enable = true;
    virtualHosts.default.locations."/".return = "200 served";
    virtualHosts.admin.listen = [
      {
        addr = "127.0.0.1";
        port = 81;
      }
    ];
  };

  users.groups.app = { };
  users.users.app = {
    isSystemUser = true;
    group = "app";
    home = "/srv/app";
    createHome = true;
  };
  systemd.services.static = counter { User = "app"; } "/srv/app/boots";
  systemd.services.dynamic = counter {
    DynamicUser = true;
    StateDirectory = "dynamic";
  } "/var/lib/dynamic/boots";
}
