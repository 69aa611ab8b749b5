# Comparisons of paths in the guest.
{ lib }:
rec {
  # Removes repeated and trailing slashes.
  normalize = path: "/" + lib.concatStringsSep "/" (lib.remove "" (lib.splitString "/" (toString path)));
  # Whether `path` is `top` or lies below it.
  covers = top: path: lib.hasPrefix "${lib.removeSuffix "/" (normalize top)}/" "${normalize path}/";
  coveredBy = tops: path: lib.any (top: covers top path) tops;
  # The paths that are below no other one.
  outermost = paths: lib.filter (path: !coveredBy (lib.remove path paths) path) (lib.unique paths);
  # Users know the directory of a `DynamicUser` service by its link, so this adds the link's target.
  withPrivate = lib.concatMap (
    path:
    [ (normalize path) ]
    ++ map (name: "/var/lib/private/${name}") (lib.defaultTo [ ] (builtins.match "/var/lib/(.+)" (normalize path)))
  );
}
