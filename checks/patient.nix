# Blixard settings for the guests of the NixOS tests, which are emulated and therefore slow.
{
  blixard.vm.kvm = "unused";
  blixard.vm.health.deadlineMs = 600000;
}
