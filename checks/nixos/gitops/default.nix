# Deploys a guest from a repository behind sshd, and reports a refused commit to a webhook.
{ blixard, infra, ... }:
let
  policy = ''
    blixard.cluster = blixard.lib.mkCluster {
      gitops.infra = {
        url = "ssh://git@127.0.0.1:2222/srv/infra.git";
        user = "admin";
        credentialSecret = "admin/key";
        knownHosts = [ (builtins.readFile ./host.pub) ];
        signers = [ (builtins.readFile ./signer.pub) ];
        intervalMs = "5s";
      };
      notifications.ops.urlSecret = "admin/hook";
    };
  '';
in
{
  nodes.machine =
    { pkgs, ... }:
    {
      imports = [
        ../host.nix
        blixard.nixosModules.blixard
      ];
      services.openssh = {
        enable = true;
        ports = [ 2222 ];
        # The PAM modules of checks/harness cannot check an account.
        settings.UsePAM = false;
        extraConfig = "SetEnv PATH=/run/current-system/sw/bin";
      };
      users.users.git = {
        isNormalUser = true;
        hashedPassword = "*";
      };
      environment.systemPackages = [
        pkgs.gitMinimal
        pkgs.socat
      ];
      virtualisation.additionalPaths = infra.sources ++ infra.runners { web = blixard.vmProfiles.minimal; };
      environment.etc."infra/flake.nix".source = "${infra.flakeWith policy "{ web = blixard.vmProfiles.minimal; }"}/flake.nix";
    };
}
