# The host and the flake of the scenario `real_podman`.
inputs:
# The host builds the second version itself. The first provides the build's inputs.
import ./guests.nix inputs 1
// import ../host-with-flake.nix inputs {
  microvms = ''import (blixard + "/checks/harness/podman/guests.nix") inputs (import ./version.nix)'';
  modules = [ { services.blixard.ingress.enable = true; } ];
}
