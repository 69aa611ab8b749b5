# An image in Docker's archive format. Its page lists the versions that have started with its volume.
{
  busybox,
  runCommand,
  name,
}:
let
  shell = script: [
    "/busybox"
    "sh"
    "-c"
    script
  ];
  config = {
    architecture = "amd64";
    os = "linux";
    # The server waits for the first check's end. Otherwise the VM may be healthy before that check has failed.
    config.Cmd = shell ''
      echo ${name} >>/data/index.html
      until test -e /checked; do /busybox sleep 1; done
      /busybox sleep 10
      exec /busybox httpd -f -h /data
    '';
    config.StopSignal = "SIGKILL";
    config.Healthcheck = {
      # The first run fails, as for an application that does not listen yet.
      Test = [ "CMD" ] ++ shell "test -e /checked || { : >/checked; exit 1; }";
      Interval = 30 * 1000 * 1000 * 1000;
      Timeout = 300 * 1000 * 1000 * 1000;
    };
    rootfs = {
      type = "layers";
      diff_ids = [ "sha256:@layer@" ];
    };
  };
  manifest = {
    Config = "config.json";
    RepoTags = [ name ];
    Layers = [ "layer.tar" ];
  };
in
runCommand "image.tar"
  {
    imageConfig = builtins.toJSON config;
    manifests = builtins.toJSON [ manifest ];
  }
  ''
    tar --create --file layer.tar --owner 0 --group 0 --directory ${busybox}/bin busybox
    echo "''${imageConfig/@layer@/$(sha256sum layer.tar | cut -c 1-64)}" >config.json
    echo "$manifests" >manifest.json
    tar --create --file $out layer.tar config.json manifest.json
  ''
