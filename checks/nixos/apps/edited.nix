{
  imports = [ ./guest.nix ];
  environment.etc.edited.text = "edited";
}
