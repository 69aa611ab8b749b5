# Placeholder. Replace it with the machine's file: `cp /etc/nixos/*.nix machines/beta/`
{ }
