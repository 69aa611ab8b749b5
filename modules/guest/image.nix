# What the hypervisor opens for a volume. The host serves an RBD volume over NBD, and a failed request pauses the guest.
volume:
if volume.kind == "rbd" then
  "nbd+unix:///${volume.name}?socket=/run/blixard-rbd/nbd.sock,werror=stop,rerror=stop,file.reconnect-delay=2"
else
  volume.image
