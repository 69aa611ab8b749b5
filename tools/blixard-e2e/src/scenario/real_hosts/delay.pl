# Passes each frame between the taps `near` and `far` after 300 ms. The kernel of the development machines lacks netem.
use strict;
use warnings;
use IO::Select;
use Time::HiRes qw(time);

my @taps = map {
    open my $tap, '+<:raw', '/dev/net/tun' or die "open: $!";
    # TUNSETIFF, with IFF_TAP and IFF_NO_PI.
    ioctl $tap, 0x400454ca, my $request = pack('Z16 s x22', $_, 0x1002) or die "ioctl: $!";
    $tap;
} qw(near far);
my ($select, @queue) = IO::Select->new(@taps);
while (1) {
    for my $tap ($select->can_read(0.01)) {
        sysread $tap, my $frame, 65536;
        push @queue, [time + 0.3, $taps[$tap == $taps[0]], $frame];
    }
    while (@queue && $queue[0][0] <= time) {
        my (undef, $tap, $frame) = @{ shift @queue };
        syswrite $tap, $frame;
    }
}
