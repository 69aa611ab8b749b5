# Stands in for a guest that uses its host as the router: sends a datagram each second.
#
# Usage: sender.pl TAP ADDRESS ROUTER_MAC DESTINATION
use strict;
use warnings;
use Socket qw(inet_aton);

my ($name, $address, $router, $destination) = @ARGV;
my ($TUNSETIFF, $IFF_TAP_NO_PI, $UDP) = (0x400454ca, 0x1002, 17);

open(my $tap, "+<:raw", "/dev/net/tun") or die "cannot open /dev/net/tun: $!";
my $interface = pack("Z16 s x22", $name, $IFF_TAP_NO_PI);
ioctl($tap, $TUNSETIFF, $interface) or die "cannot attach to $name: $!";

my $header = pack("CCnnnCCna4a4", 0x45, 0, 28, 0, 0, 64, $UDP, 0, inet_aton($address), inet_aton($destination));
my $sum = unpack("%32n*", $header);
$sum = ($sum & 0xffff) + ($sum >> 16) while $sum >> 16;
substr($header, 10, 2) = pack("n", ~$sum & 0xffff);
my $frame = pack("H12 H12 n", $router =~ tr/://dr, "020000000001", 0x0800) . $header . pack("n4", 123, 123, 8, 0);

for (1 .. 600) {
    syswrite($tap, $frame);
    sleep 1;
}
