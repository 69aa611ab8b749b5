# Placeholder. Replace it with the machine's file: `cp /etc/nixos/*.nix .`
{
  assertions = [
    {
      assertion = false;
      message = "configuration.nix is the template's placeholder, and would leave the machine without users, SSH and a boot loader; copy the machine's own: cp /etc/nixos/*.nix .";
    }
  ];
}
