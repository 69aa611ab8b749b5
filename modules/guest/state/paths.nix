# Comparisons of paths in the guest.
{ lib }:
rec {
  # Removes repeated and trailing slashes.
  normalize = path: "/" + lib.concatStringsSep "/" (lib.remove "" (lib.splitString "/" (toString path)));
  # Whether `path` is `top` or lies below it.
  covers = top: path: lib.hasPrefix "${lib.removeSuffix "/" (normalize top)}/" "${normalize path}/";
  coveredBy = tops: path: lib.any (top: covers top path) tops;
}
